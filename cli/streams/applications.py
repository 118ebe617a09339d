"""The commands that inspect and maintain applications: `ottla streams ls`, `top` and `dead`."""

from typing import TYPE_CHECKING, Any

import msgspec

from ottla.client import OttlaError
from ottla.client.late_records import LateRecords, late_records
from ottla.common.command_errors import NotFound, UsageProblem, check_complete
from ottla.common.messages import counted, eprint, visible
from ottla.streams.registry.entries import STANDBY
from ottla.streams.registry.reader import Application, application, applications
from ottla.streams.tools.dead_letters import StepDeadLetter, dismiss, retry, waiting_dead_letters

from ..cluster.status import updates
from ..incomplete import leaderless_partitions
from ..options import confirm
from ..output import Output, figure_cell, show_document, show_rows, show_table, time_cell
from ..problems import EXIT_DONE, EXIT_FAILED
from ..progress import lag_fields, print_progress, progress_json
from ..sdk import with_client
from .run import load_app

if TYPE_CHECKING:
    from ottla.client import Client
    from ottla.client.administration.group_descriptions import GroupList
    from ottla.streams import App


LIST_COLUMNS = ("application", "workers", "tasks", "lag", "state")
TASK_COLUMNS = ("worker", "host", "topic", "partition", "state", "lag")
SPARE_COLUMNS = ("host",)


def list_all(servers: str, output: Output) -> None:
    """Print a row for each application. Raises OttlaError afterwards if the list may be incomplete."""

    async def find(client: "Client") -> "tuple[list[Application], GroupList, list[str]]":
        found = await applications(client)
        return found, await client.admin.list_groups(), await leaderless_partitions(client, "__consumer_offsets")

    found, groups, leaderless = with_client(servers, find)
    show_rows([_row(each, output) for each in found], LIST_COLUMNS, output)
    for each in found:
        if each.failure is not None and output is Output.table:
            eprint(f"{each.name} has failed: {each.failure.error}")
    check_complete(groups.unanswered, "applications", leaderless)


def _row(found: Application, output: Output) -> dict[str, Any]:
    tasks = sum(task.state != STANDBY for worker in found.workers for task in worker.tasks)
    row = {"application": found.name, "workers": len(found.workers), "tasks": tasks, **_state(found)}
    return row | {"lag": figure_cell(found.lag)} if output is Output.table else row


def _state(found: Application) -> dict[str, Any]:
    return {**lag_fields(found.progress), "state": found.state, "failure": msgspec.to_builtins(found.failure)}


def top(servers: str, name: str, watch: bool, output: Output) -> None:
    """Print a row for each task of an application. With ``watch``, repeat this every second. Raises NotFound."""

    async def describe(client: "Client") -> tuple[Application, list[LateRecords]]:
        try:
            return await application(client, name), await late_records(client.cluster, name)
        except OttlaError as error:
            if error.code in ("OTTLA-NOT-FOUND", "OTTLA-GROUP-ID-NOT-FOUND"):
                raise NotFound(str(error.args[0]), hint="List all applications: ottla streams ls") from error
            raise

    for found, late in updates(lambda: with_client(servers, describe), watch):
        _show(found, late, output)


def _show(found: Application, late: list[LateRecords], output: Output) -> None:
    if output is not Output.table:
        workers = [msgspec.to_builtins(worker) for worker in found.workers]
        show_document(
            {
                "application": found.name,
                **_state(found),
                "progress": progress_json(found.progress),
                "workers": workers,
                "late_records": [each._asdict() for each in late],
            },
            output,
        )
        return
    print(f"{visible(found.name)}  lag {figure_cell(found.lag)}  {counted(len(found.workers), 'worker')}")
    if found.failure is not None:
        print(visible(f"It failed at {time_cell(found.failure.time_ms)}: {found.failure.error}"))
    print_progress(found.progress)
    for each in late:
        print(visible(each.describe()))
    rows = [
        {"worker": worker.address or worker.worker, "host": worker.host, **msgspec.to_builtins(task)}
        for worker in found.workers
        for task in worker.tasks
    ]
    if rows:
        show_table(rows, TASK_COLUMNS, SPARE_COLUMNS)


# --- dead letters -----------------------------------------------------------------------------------------------------

COLUMNS = ("step", "record", "error", "attempts")


def dead(
    program: str,
    servers: str,
    step: str | None,
    records: list[str],
    *,
    again: bool,
    gives_up: bool,
    yes: bool,
    output: Output,
) -> int:
    """Show, retry or dismiss the dead letters that wait. Returns the exit code."""
    if again and gives_up:
        raise UsageProblem("--retry and --dismiss exclude each other", hint="Retry first, and then dismiss the rest.")
    app = load_app(program)
    if again and not records:
        return _retry(program, app, servers, step, records)
    waiting = with_client(servers, lambda client: waiting_dead_letters(client, app))
    chosen = [each for each in waiting if each.matches(step, records)]
    if absent := set(records) - {each.location for each in chosen}:
        raise NotFound(f"no such dead letter waits: {min(absent)}", hint=f"List them: ottla streams dead {program}")
    if again:
        return _retry(program, app, servers, step, records)
    show_rows([*map(_dead_letter_row, chosen)], COLUMNS, output)
    if gives_up:
        if chosen:
            confirm(f"Dismiss {counted(len(chosen), 'dead letter')} of {app.name}, without a retry?", yes)
        count = with_client(servers, lambda client: dismiss(client, app, chosen))
        eprint(f"Dismissed {counted(count, 'dead letter')}.")
    return EXIT_DONE


def _retry(program: str, app: "App", servers: str, step: str | None, records: list[str]) -> int:
    if step is not None and step not in map(str.lstrip, str(app.graph).splitlines()):
        hint = f"Its dead letters can be given up with --dismiss. See all steps: ottla streams show {program}"
        raise NotFound(f"{app.name} has no step {step}", hint=hint)
    done = with_client(servers, lambda client: retry(client, app, step, records))
    eprint(f"{counted(done.handled, 'record')} handled, {done.failed} failed again.")
    return EXIT_FAILED if done.failed else EXIT_DONE


def _dead_letter_row(dead_letter: StepDeadLetter) -> dict[str, object]:
    return {
        "step": dead_letter.step,
        "record": dead_letter.location,
        "error": dead_letter.error,
        "attempts": dead_letter.attempts,
    }
