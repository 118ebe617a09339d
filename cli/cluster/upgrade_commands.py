"""Declares the commands `ottla upgrade check`, `status` and `finalize`, with their options."""

from typing import Annotated

import typer

from ..help import command_group
from ..options import DEFAULT_SERVERS, ConfigFile, OutputOption, Servers, Yes, examples, node_number
from ..output import Output


def upgrade_app() -> typer.Typer:
    """Build the command group `ottla upgrade`."""
    app = command_group(
        "Do a rolling upgrade of a running cluster.", examples("ottla upgrade check", "ottla upgrade status")
    )
    app.command(
        "check",
        description="With the new release: check that the nodes can be upgraded, and show in which order.",
        epilog=examples("ottla upgrade check", "ottla upgrade check --config /etc/ottla.toml"),
    )(_check)
    app.command(
        "status",
        description="Show the release of each node, and what is missing to finish an upgrade.",
        epilog=examples("ottla upgrade status"),
    )(_status)
    app.command(
        "finalize",
        description="Finish an upgrade: raise the feature level. The cluster cannot be downgraded afterwards.",
        epilog=examples("ottla upgrade finalize", "ottla upgrade finalize --without 4,5"),
    )(_finalize)
    return app


def _finalize(
    without: Annotated[
        str | None,
        typer.Option(metavar="NODE,...", description="Nodes that never come back. They are removed from the cluster."),
    ] = None,
    yes: Yes = False,
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    from .upgrade_check import finalize

    finalize(servers, [node_number(part) for part in without.split(",")] if without else [], yes)


def _check(
    config: ConfigFile = None,
    servers: Servers = DEFAULT_SERVERS,
    output: OutputOption = Output.table,
) -> int:
    from .upgrade_check import show_check

    return show_check(servers, config, output)


def _status(servers: Servers = DEFAULT_SERVERS, output: OutputOption = Output.table) -> None:
    from .upgrade import show_upgrade

    show_upgrade(servers, output)
