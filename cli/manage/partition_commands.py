"""The options of `ottla partition` and `ottla rebalance`."""

from typing import Annotated

import typer

from ottla.common.command_errors import UsageProblem

from ..help import command_group
from ..options import (
    DEFAULT_SERVERS,
    DryRun,
    OutputOption,
    PartitionNumbers,
    Servers,
    Topic,
    Watch,
    WatchMoves,
    Yes,
    examples,
    node_number,
)
from ..output import Output


def partition_app() -> typer.Typer:
    """Build the command group `ottla partition`."""
    app = command_group(
        "Show and move partitions, and elect their leaders.",
        examples("ottla partition ls", "ottla partition move orders -p 0 --to 2,3,1"),
    )
    app.command(
        "ls",
        description="List partitions with their leaders, replicas and moves.",
        epilog=examples("ottla partition ls", "ottla partition ls --reassigning --watch"),
    )(_ls)
    app.command(
        "show",
        description="Show the replicas of a partition, and how far behind each is.",
        epilog=examples("ottla partition show orders -p 0"),
    )(_show)
    app.command(
        "move",
        description=(
            "Move partitions to other nodes or to another disk of a node, add replicas, cancel a move, or unpin."
        ),
        epilog=examples(
            "ottla partition move orders -p 0 --to 2,3,1",
            "ottla partition move orders --replicas 3",
        ),
    )(_move)
    app.command(
        "elect",
        description="Run a preferred leader election.",
        epilog=examples("ottla partition elect orders"),
    )(_elect)
    return app


def _ls(
    topic: Annotated[str | None, typer.Argument(metavar="[TOPIC]", description="List only this topic.")] = None,
    reassigning: Annotated[
        bool, typer.Option("--reassigning", description="List only partitions that are being moved.")
    ] = False,
    watch: Watch = False,
    servers: Servers = DEFAULT_SERVERS,
    output: OutputOption = Output.table,
) -> None:
    from .partitions import list_partitions

    list_partitions(servers, topic, reassigning, watch, output)


def _show(
    topic: Topic,
    partition: Annotated[int, typer.Option("-p", "--partition", ge=0, description="Number of the partition.")] = 0,
    servers: Servers = DEFAULT_SERVERS,
    output: OutputOption = Output.table,
) -> None:
    from .partitions import show_partition

    show_partition(servers, topic, partition, output)


def _move(
    topic: Topic,
    partitions: PartitionNumbers = None,
    to: Annotated[
        str | None,
        typer.Option(
            "--to",
            metavar="NODE,...",
            description="Nodes of the new replicas, the preferred leader first. Pins the partitions.",
        ),
    ] = None,
    replicas: Annotated[
        int | None,
        typer.Option(
            "--replicas", metavar="COUNT", ge=1, description="Add replicas on evenly chosen nodes, up to this number."
        ),
    ] = None,
    unpin: Annotated[
        bool, typer.Option("--unpin", description="Let the cluster move the partitions by itself again.")
    ] = False,
    node: Annotated[
        int | None,
        typer.Option(
            "--node", metavar="NODE", parser=node_number, description="With --dir or --cancel: the replica's node."
        ),
    ] = None,
    directory: Annotated[
        str | None,
        typer.Option("--dir", metavar="PATH", description="New directory of the replica, one of the node's log.dirs."),
    ] = None,
    cancel: Annotated[
        bool,
        typer.Option("--cancel", description="Cancel the move to other nodes; with --node, that to another directory."),
    ] = False,
    watch: Annotated[bool, typer.Option("-w", "--watch", description="Wait until the move is done.")] = False,
    dry_run: DryRun = False,
    servers: Servers = DEFAULT_SERVERS,
    output: OutputOption = Output.table,
) -> None:
    from .directory_moves import check_options, move_to_directory
    from .partitions import add_replicas, move_partitions, unpin_partitions

    numbers = partitions or []
    has_target = cancel or to is not None or node is not None or directory is not None
    if has_target + unpin + (replicas is not None) > 1:
        raise UsageProblem("--replicas and --unpin exclude each other, and --to, --node, --dir and --cancel")
    if unpin:
        unpin_partitions(servers, topic, numbers, dry_run=dry_run, output=output)
        return
    if replicas is not None:
        add_replicas(servers, topic, numbers, replicas, watch=watch, dry_run=dry_run, output=output)
        return
    if node is None and directory is None:
        move_partitions(servers, topic, numbers, to, cancel=cancel, watch=watch, dry_run=dry_run, output=output)
        return
    node = check_options(node, directory, to, cancel)
    move_to_directory(servers, topic, numbers, node, directory, watch=watch, dry_run=dry_run, output=output)


def _elect(
    topic: Topic,
    partitions: PartitionNumbers = None,
    unclean: Annotated[
        bool,
        typer.Option(
            "--unclean",
            description=(
                "Unclean election: any live replica may lead an offline partition. ACKNOWLEDGED RECORDS MAY BE LOST."
            ),
        ),
    ] = False,
    leader: Annotated[
        int | None,
        typer.Option(
            "--to", metavar="NODE", parser=node_number, description="With --unclean: the node that is to lead."
        ),
    ] = None,
    dry_run: DryRun = False,
    yes: Yes = False,
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    from .partitions import elect

    elect(servers, topic, partitions or [], unclean=unclean, leader=leader, dry_run=dry_run, yes=yes)


def rebalance_command(
    watch: WatchMoves = False,
    include_pinned: Annotated[
        bool, typer.Option("--include-pinned", description="Also move pinned partitions. They stay pinned.")
    ] = False,
    dry_run: DryRun = False,
    yes: Yes = False,
    servers: Servers = DEFAULT_SERVERS,
    output: OutputOption = Output.table,
) -> None:
    """`ottla rebalance`: spread replicas and leaders evenly over nodes and racks."""
    from .rebalance import rebalance

    rebalance(servers, watch=watch, dry_run=dry_run, yes=yes, output=output, with_pinned=include_pinned)
