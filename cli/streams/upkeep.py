"""`ottla streams dead`, `reset` and `plan`: what is done with an application between its runs."""

from typing import TYPE_CHECKING

from ottla.streams.upkeep.dead_letters import StepDeadLetter, retry, waiting_letters
from ottla.streams.upkeep.plan import REFUSALS, PlannedChange, plan as plan_release
from ottla.streams.upkeep.reset import reset as reset_application

from ..options import confirm
from ..output import Output, counted, show_rows, talk
from ..problems import EXIT_DONE, EXIT_FAILED, NotFound, UsageProblem
from ..records.places import parse_place
from ..sdk import with_client
from .program import load_app

if TYPE_CHECKING:
    from ottla.client import Client

COLUMNS = ("step", "record", "error", "attempts")


def dead(program: str, servers: str, step: str | None, *, again: bool, output: Output) -> int:
    """Show the dead letters that were not retried, or send them through their steps again. Returns the exit code."""
    app = load_app(program)

    async def look(client: "Client") -> list[StepDeadLetter]:
        return [letter for letter in await waiting_letters(client, app) if step in (None, letter.step)]

    if not again:
        show_rows([_dead_letter_row(letter) for letter in with_client(servers, look)], COLUMNS, output)
        return EXIT_DONE
    if step is not None and f"\n{step}\n" not in str(app.graph).replace("  ", ""):
        raise NotFound(f"{app.name} has no step {step}", hint=f"See all steps: ottla streams show {program}")
    done = with_client(servers, lambda client: retry(client, app, step))
    talk(f"{counted(done.handled, 'record')} handled, {done.failed} failed again.")
    return EXIT_FAILED if done.failed else EXIT_DONE


def _dead_letter_row(letter: StepDeadLetter) -> dict[str, object]:
    topic, partition, offset = letter.record[:3]
    place = f"{topic}:{partition}:{offset}"
    return {"step": letter.step, "record": place, "error": letter.error, "attempts": letter.attempts}


def reset(program: str, servers: str, to: str, *, dry_run: bool, yes: bool) -> None:
    """Let an application begin anew. Raises UsageProblem."""
    app, place = load_app(program), parse_place(to, "--to")
    if isinstance(place, int):
        raise UsageProblem("an offset is not the same in all partitions", hint="Use --to start, end or @TIME.")
    target = place if isinstance(place, str) else to
    own = with_client(servers, lambda client: reset_application(client, app, target, validate_only=True))
    names = ", ".join(own) or "no topics"
    if dry_run:
        talk(f"Would delete {names}, and let {app.name} read its inputs from {to}.")
        return
    confirm(f"Delete {names}, and let {app.name} read its inputs from {to}?", yes)
    with_client(servers, lambda client: reset_application(client, app, target))
    talk(f"Reset {app.name}. Its outputs are still there, and new ones come behind them.")


def plan(program: str, servers: str, output: Output) -> int:
    """Show what a release changes. Returns the exit code, which is not 0 if it cannot run."""
    app = load_app(program)
    changes = with_client(servers, lambda client: plan_release(client, app))
    show_rows([change._asdict() for change in changes], PlannedChange._fields, output)
    return EXIT_FAILED if any(change.change in REFUSALS for change in changes) else EXIT_DONE
