"""The options of `ottla group`."""

from typing import Annotated

import typer

from ottla.common.command_errors import UsageProblem

from ..help import command_group
from ..options import DEFAULT_SERVERS, DryRun, OutputOption, Servers, Watch, Yes, examples
from ..output import Output

Group = Annotated[str, typer.Argument(metavar="GROUP", description="Name of the consumer group.")]


def group_app() -> typer.Typer:
    """Build the command group `ottla group`."""
    app = command_group(
        "Show consumer groups, and change their offsets.", examples("ottla group ls", "ottla group show billing")
    )
    app.command("ls", description="List all consumer groups.", epilog=examples("ottla group ls"))(_ls)
    app.command(
        "show",
        description="Show the members, committed offsets and lag of a group.",
        epilog=examples("ottla group show billing", "ottla group show billing --watch"),
    )(_show)
    app.command(
        "seek",
        description="Change the committed offsets of a group without members.",
        epilog=examples(
            "ottla group seek billing --to @-1h --dry-run",
            "ottla group seek billing --to orders:0:5 --to orders:1:7",
        ),
    )(_seek)
    app.command(
        "forget",
        description="Delete the committed offsets of a group for topics that it does not read any more.",
        epilog=examples("ottla group forget billing orders", "ottla group forget billing orders:0"),
    )(_forget)
    app.command(
        "rm",
        description="Delete a group without members, and its committed offsets.",
        epilog=examples("ottla group rm billing"),
    )(_rm)
    return app


def _ls(servers: Servers = DEFAULT_SERVERS, output: OutputOption = Output.table) -> None:
    from .groups import list_all

    list_all(servers, output)


def _show(
    name: Group, watch: Watch = False, servers: Servers = DEFAULT_SERVERS, output: OutputOption = Output.table
) -> None:
    from .groups import show

    show(servers, name, watch, output)


def _seek(
    name: Group,
    to: Annotated[
        list[str] | None,
        typer.Option(
            "--to",
            metavar="start|end|@TIME|TOPIC:PARTITION:OFFSET",
            description="Next record to read. TOPIC:PARTITION:OFFSET may be repeated.",
        ),
    ] = None,
    undo: Annotated[
        bool, typer.Option("--undo", description="Return to the offsets before the last reset or removal.")
    ] = False,
    topics: Annotated[
        list[str] | None,
        typer.Option(
            "-t", "--topic", description="Change only this topic; may be repeated. Default: all with committed offsets"
        ),
    ] = None,
    dry_run: DryRun = False,
    servers: Servers = DEFAULT_SERVERS,
    yes: Yes = False,
    output: OutputOption = Output.table,
) -> None:
    from .groups import seek, undo_seek

    if undo and (to or topics):
        raise UsageProblem("--undo does not work with --to or -t.", hint="It restores all that the last reset changed.")
    if undo:
        undo_seek(servers, name, dry_run=dry_run, yes=yes, output=output)
        return
    if not to:
        raise UsageProblem("missing option '--to'.", hint="Give the new offsets with --to, or use --undo.")
    seek(servers, name, to, topics or [], dry_run=dry_run, yes=yes, output=output)


def _forget(
    name: Group,
    what: Annotated[
        list[str],
        typer.Argument(
            metavar="TOPIC[:PARTITION]...", description="Topics or partitions that no member reads any more."
        ),
    ],
    dry_run: DryRun = False,
    servers: Servers = DEFAULT_SERVERS,
    yes: Yes = False,
    output: OutputOption = Output.table,
) -> None:
    from .groups import forget

    forget(servers, name, what, dry_run=dry_run, yes=yes, output=output)


def _rm(
    name: Group,
    dry_run: DryRun = False,
    servers: Servers = DEFAULT_SERVERS,
    yes: Yes = False,
    output: OutputOption = Output.table,
) -> None:
    from .groups import remove

    remove(servers, name, dry_run=dry_run, yes=yes, output=output)
