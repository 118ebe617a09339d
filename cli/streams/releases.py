"""The commands for a changed application: `ottla streams plan`, `rebuild` and `reset`."""

import hashlib
import sys
from pathlib import Path

from ottla.client.administration.losses import deletion_loss
from ottla.client.client import Client
from ottla.common.command_errors import UsageProblem
from ottla.common.messages import counted, eprint
from ottla.streams.tools.plan import FAILURES, plan as plan_release
from ottla.streams.tools.rebuild import Rebuild
from ottla.streams.tools.rebuild_preview import RebuildPreview, preview_rebuild
from ottla.streams.tools.reset import reset as reset_application
from ottla.streams.versions.deployment import describe_ranges

from ..options import confirm
from ..output import Output, show_rows
from ..problems import EXIT_DONE, EXIT_FAILED
from ..records.positions import parse_position
from ..sdk import with_client
from .run import load_app

PLAN_COLUMNS = ("what", "name", "change", "outcome", "advice")


def plan(program: str, servers: str, output: Output, *, accepts: bool = False) -> int:
    """Show what this version of an application would change. Returns the exit code."""
    app = load_app(program)
    changes = with_client(servers, lambda client: plan_release(client, app, accepts=accepts))
    rows = [change._asdict() | {"missing": [each._asdict() for each in change.missing]} for change in changes]
    commands = []
    for row in rows if output is Output.table else ():  # a cell would wrap the commands, so they follow the table
        row["advice"], *lines = str(row["advice"]).split("\n")
        commands += lines
    show_rows(rows, PLAN_COLUMNS, output)
    if commands:
        print("", *commands, sep="\n")
    return EXIT_FAILED if any(change.change in FAILURES for change in changes) else EXIT_DONE


def rebuild(
    program: str, servers: str, stores: list[str], data: str, *, skips_failed: bool, dry_run: bool, yes: bool
) -> None:
    """Say what a rebuild does, and run it."""
    before = set(sys.modules)
    app = load_app(program)
    version = _version_of(sorted(sys.modules.keys() - before))
    preview = with_client(servers, lambda client: preview_rebuild(client, app, stores))
    _show(preview)
    if dry_run or not preview.stores:
        return
    names, shown = ", ".join(preview.stores), [""]

    def report(text: str) -> None:
        if text != shown[0]:
            shown[0] = text
            eprint(text)

    confirm(f"Replace the contents of {names}?", yes)
    with_client(
        servers,
        lambda client: Rebuild(
            client, app, preview.stores, Path(data), version, report, skips_failed=skips_failed
        ).run(),
    )
    eprint(f"Rebuilt {names}. Start the workers of this version.")


def _version_of(modules: list[str]) -> str:
    """Return a digest of the code that a program has loaded."""
    found = hashlib.sha256()
    for name in modules:
        file = getattr(sys.modules[name], "__file__", None)
        if isinstance(file, str) and file.endswith(".py") and Path(file).is_file():
            found.update(Path(file).read_bytes())
    return found.hexdigest()


def _show(preview: RebuildPreview) -> None:
    for name, reason in preview.stores.items():
        eprint(f"Store {name}: {reason}")
    if preview.stores:
        eprint(f"These steps run again, without outputs: {'; '.join(preview.steps)}.")
        eprint(f"They read {describe_ranges(preview.inputs) or 'no records'}.")
        missing = describe_ranges(preview.missing)
        eprint(f"This input is missing, because it was deleted: {missing}." if missing else "No input was deleted.")
    else:
        eprint("No store is rebuilt. After changing a function, name its store with --store.")
    for note in preview.notes:
        eprint(note)


def reset(
    program: str, servers: str, to: str, inputs: list[str], accepted: list[str], *, dry_run: bool, yes: bool
) -> None:
    """Reset an application, so that it reprocesses its inputs. Raises UsageProblem."""
    app, position = load_app(program), parse_position(to, "--to")
    if isinstance(position, int):
        raise UsageProblem("an offset is not the same in all partitions", hint="Use --to start, end or @TIME.")
    target = position if isinstance(position, str) else to
    found = with_client(servers, lambda client: reset_application(client, app, target, inputs, validate_only=True))
    if found.lost:
        eprint(f"These inputs have lost records, which the new stores will lack: {', '.join(found.lost)}.")
    if refused := [topic for topic in found.lost if topic not in accepted]:
        raise UsageProblem(
            f"the reset would lose the state from the deleted records of {', '.join(refused)}",
            hint=f"To give that state up, add {' '.join(f'--accept-loss {topic}' for topic in refused)}",
        )
    if found.whole:
        eprint(f"These tables are read from their start, since other stores need all rows: {', '.join(found.whole)}.")
    if found.kept:
        eprint(f"These tables are kept, since their inputs have lost records: {', '.join(found.kept)}.")
    if found.dismissed:
        eprint(f"The reset dismisses {counted(found.dismissed, 'dead letter')} of records that are processed again.")
    if found.waiting:
        eprint(f"It keeps {counted(found.waiting, 'dead letter')} of records that may not be processed again.")
    action = f"{', '.join(found.deleted) or 'no topics'}, and let {app.name} read {', '.join(inputs) or 'its inputs'}"
    if dry_run:
        eprint(f"Would delete {action} from {to}.")
        return

    async def count(client: Client) -> list[str]:
        topics = await client.admin.list_topics()
        return await deletion_loss(client.cluster, [each for each in topics if each.name in found.deleted])

    confirm(
        f"Delete {action} from {to}? Tables get their earlier rows again. Other state from earlier records, and state "
        "from those that the inputs no longer have, is lost. Outputs are written again.",
        yes,
        [] if yes else with_client(servers, count),
    )
    with_client(servers, lambda client: reset_application(client, app, target, inputs))
    eprint(f"Reset {app.name}. Its outputs are still there, and new ones are appended.")
