"""The subcommands of `ottla node`, with their options and help texts."""

from typing import Annotated

import typer

from ..help import command_group
from ..options import (
    DEFAULT_SERVERS,
    DryRun,
    NodeNumber,
    OutputOption,
    Servers,
    WatchMoves,
    Yes,
    examples,
    node_number,
    node_or_machine,
)
from ..output import Output

Nodes = Annotated[
    str,
    typer.Argument(
        metavar="NODE|MACHINE",
        parser=node_or_machine,
        description="Number of the node, 2 or n2, its host or pod name, or name of a machine with several nodes.",
    ),
]


def node_app() -> typer.Typer:
    """Build the command group `ottla node`."""
    app = command_group("List nodes, and take them out of service.", examples("ottla node ls", "ottla node drain 2"))
    app.command("ls", description="List all nodes.", epilog=examples("ottla node ls"))(_ls)
    app.command(
        "drain",
        description="Move partition leadership off a node until undrain, also across restarts.",
        epilog=examples("ottla node drain 2"),
    )(_drain)
    app.command(
        "undrain",
        description="Let a drained node lead partitions again.",
        epilog=examples("ottla node undrain 2"),
    )(_undrain)
    app.command(
        "decommission",
        description=(
            "Drain a node and move all its replicas to other nodes. If it is stopped, remove it from the cluster."
        ),
        epilog=examples("ottla node decommission 3 --dry-run", "ottla node decommission 3 --watch"),
    )(_decommission)
    app.command(
        "replace",
        description=(
            "Move all replicas of a node to another one. If the old node is stopped, remove it from the cluster."
        ),
        epilog=examples("ottla node replace 2 --by 5 --watch"),
    )(_replace)
    return app


def _ls(servers: Servers = DEFAULT_SERVERS, output: OutputOption = Output.table) -> None:
    from ..cluster.status import list_nodes

    list_nodes(servers, output)


def _drain(nodes: Nodes, dry_run: DryRun = False, servers: Servers = DEFAULT_SERVERS) -> None:
    from .nodes import drain

    drain(servers, nodes, dry_run)


def _undrain(nodes: Nodes, dry_run: DryRun = False, servers: Servers = DEFAULT_SERVERS) -> None:
    from .nodes import undrain

    undrain(servers, nodes, dry_run)


def _decommission(
    nodes: Nodes,
    watch: WatchMoves = False,
    dry_run: DryRun = False,
    yes: Yes = False,
    servers: Servers = DEFAULT_SERVERS,
    output: OutputOption = Output.table,
) -> None:
    from .nodes import decommission

    decommission(servers, nodes, watch=watch, dry_run=dry_run, yes=yes, output=output)


def _replace(
    node: NodeNumber,
    by: Annotated[int, typer.Option(metavar="NODE", parser=node_number, description="The node that takes over.")],
    watch: WatchMoves = False,
    dry_run: DryRun = False,
    yes: Yes = False,
    servers: Servers = DEFAULT_SERVERS,
    output: OutputOption = Output.table,
) -> None:
    from .nodes import decommission

    decommission(servers, str(node), watch=watch, dry_run=dry_run, yes=yes, output=output, by=by)
