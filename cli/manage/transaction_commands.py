"""Declares the commands of `ottla txn` and their options."""

from typing import Annotated

import typer

from ..help import command_group
from ..options import DEFAULT_SERVERS, DryRun, OutputOption, Servers, Yes, examples
from ..output import Output


def transaction_app() -> typer.Typer:
    """Build the command group `ottla txn`."""
    app = command_group("Show and abort transactions.", examples("ottla txn ls", "ottla txn show bill-1"))
    app.command(
        "ls",
        description="List the transactional ids with their current or last transactions.",
        epilog=examples("ottla txn ls", "ottla txn ls --open"),
    )(_ls)
    app.command(
        "show",
        description="Show a transactional id, and the partitions of its transaction.",
        epilog=examples("ottla txn show bill-1"),
    )(_show)
    app.command(
        "abort",
        description="Abort an open transaction whose producer does not end it. The producer is fenced.",
        epilog=examples("ottla txn abort bill-1", "ottla txn abort orders:3 --producer 4007"),
    )(_abort)
    return app


def _ls(
    is_open: Annotated[
        bool, typer.Option("--open", description="Only transactions that have not ended everywhere.")
    ] = False,
    hanging: Annotated[
        bool,
        typer.Option(
            "--hanging", description="Only those in partitions that no coordinator knows, so that they never end."
        ),
    ] = False,
    servers: Servers = DEFAULT_SERVERS,
    output: OutputOption = Output.table,
) -> None:
    from .transactions import list_all, list_hanging

    if hanging:
        list_hanging(servers, output)
    else:
        list_all(servers, is_open, output)


def _show(
    name: Annotated[str, typer.Argument(metavar="ID", description="The producer's transactional.id.")],
    servers: Servers = DEFAULT_SERVERS,
    output: OutputOption = Output.table,
) -> None:
    from .transactions import show

    show(servers, name, output)


def _abort(
    name: Annotated[
        str,
        typer.Argument(metavar="ID", description="The producer's transactional.id; with --producer, TOPIC:PARTITION."),
    ],
    producer: Annotated[
        int | None,
        typer.Option(
            "--producer", metavar="ID", ge=0, description="Abort this producer's hanging transaction in a partition."
        ),
    ] = None,
    dry_run: DryRun = False,
    servers: Servers = DEFAULT_SERVERS,
    yes: Yes = False,
    output: OutputOption = Output.table,
) -> None:
    from .transactions import abort, abort_hanging

    if producer is None:
        abort(servers, name, dry_run=dry_run, yes=yes, output=output)
    else:
        abort_hanging(servers, name, producer, dry_run=dry_run, yes=yes, output=output)
