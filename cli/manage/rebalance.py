"""`ottla rebalance`: spreads replicas and leaders evenly over nodes and racks."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from ottla.broker.diagnosis.advice import outlier_remedy
from ottla.broker.diagnosis.membership import replaced_nodes
from ottla.client.administration.rebalancing import Move, machines_of, plan, racks_of, replicas_of
from ottla.client.errors import OttlaError
from ottla.common.messages import counted, eprint
from ottla.protocol.error_codes import ErrorCode

from ..options import confirm
from ..output import Output, show_rows
from ..sdk import describe_cluster, require_permission, with_client
from .partitions import report, until_moved, validate_moves

if TYPE_CHECKING:
    from ottla.client.client import Client

COLUMNS = ("topic", "partition", "before", "after", "copies")


def rebalance(
    servers: str, *, watch: bool, dry_run: bool, yes: bool, output: Output, with_pinned: bool = False
) -> None:
    """Print a plan that spreads replicas and leaders evenly, ask for confirmation, and start its moves."""

    async def fetch_plan(client: "Client") -> "list[Move]":
        cluster = await describe_cluster(client)
        await require_permission(client, "describe", "topic")
        topics = await client.admin.list_topics(current=True)
        endpoints = [node.endpoint for node in cluster.nodes]
        partitions, racks = replicas_of(topics), racks_of(endpoints)
        away = sorted({broker for replicas in partitions.values() for broker in replicas if broker not in racks})
        if outlier := next((cluster.outliers[number] for number in away if number in cluster.outliers), None):
            raise OttlaError(outlier.describe(), code="OTTLA-NODE-OUTLIER", hint=outlier_remedy(outlier))
        if away:
            raise OttlaError(
                f"n{away[0]} has replicas, but is drained or does not run.",
                code="OTTLA-NODE-AWAY",
                hint=f"Start it, or use ottla node undrain {away[0]}, or ottla node decommission {away[0]}.",
            )
        pinned = [(each.name, state.partition) for each in topics for state in each.partitions if state.pinned]
        if pinned and not with_pinned:
            eprint(f"Leaving out {counted(len(pinned), 'pinned partition')}. To move them too: --include-pinned")
        moves = plan(partitions, racks, machines_of(endpoints), () if with_pinned else pinned)
        _check_successors(moves, replaced_nodes(cluster))
        return moves

    moves = with_client(servers, fetch_plan)
    if not moves:
        if output is not Output.table:
            show_rows([], COLUMNS, output)
        eprint("Replicas and leaders are spread evenly. Nothing to move.")
        return
    show_rows([row_of(move) for move in moves], COLUMNS, output)
    copies = sum(len(move.adds) for move in moves)
    summary = f"{counted(len(moves), 'partition')} to change, {counted(copies, 'replica')} to copy"
    if dry_run:
        assignments = {move.topic_partition: move.after for move in moves}
        with_client(servers, lambda client: validate_moves(client, assignments))
        eprint(f"{summary}. Nothing changed.")
        return
    confirm(f"{summary}. Continue?", yes)
    with_client(servers, lambda client: execute_moves(client, moves, watch=watch))


def _check_successors(moves: "Sequence[Move]", replaced: Mapping[int, int]) -> None:
    """Raise OttlaError if a move puts all replicas of a partition on nodes that replace lost ones.

    The lost node's disk may only be unmounted. If it came back, it would displace the successor and its replicas.
    """
    predecessors = {new: old for old, new in replaced.items()}
    for move in moves:
        if move.adds and predecessors.keys() >= {*move.after}:
            new = move.after[0]
            old, name = predecessors[new], "{}-{}".format(*move.topic_partition)
            raise OttlaError(
                f"n{new} would get the one replica of {name}, but it runs in place of n{old}, whose disk could return.",
                code="OTTLA-NODE-AWAY",
                hint=f"Check that the disk of n{new} is mounted. If it is a new disk: ottla node decommission {old}",
            )


async def execute_moves(client: "Client", moves: "Sequence[Move]", *, watch: bool) -> None:
    """Start the moves, and elect the preferred leaders of the partitions that need no new replica.

    With ``watch``, wait for the moves to end, and then elect the preferred leaders of the other partitions too.
    """
    assignments = {move.topic_partition: list(move.after) for move in moves}
    report(await client.admin.move_partitions(assignments, pin=False))
    in_place = [move.topic_partition for move in moves if not move.adds]
    elected = await client.admin.elect_leaders(in_place)
    if watch:
        await until_moved(client, assignments)
        elected = await client.admin.elect_leaders(list(assignments))
    else:
        eprint("The replicas move in the background. To watch them: ottla partition ls --reassigning")
    failed = tuple(each for each in elected.failed if each.error is not ErrorCode.ELECTION_NOT_NEEDED)
    report(replace(elected, failed=failed))


def row_of(move: "Move") -> dict[str, Any]:
    """Return a planned move as a row of the table."""
    return {
        "topic": move.topic_partition[0],
        "partition": move.topic_partition[1],
        "before": list(move.before),
        "after": list(move.after),
        "copies": list(move.adds),
    }
