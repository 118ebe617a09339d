"""`ottla node drain`, `undrain`, `decommission` and `replace`: take nodes out of service, and bring them back."""

import asyncio
from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from ottla.broker.diagnosis.membership import responses_of, voters_of
from ottla.broker.diagnosis.stopping import second_node_warning
from ottla.client.administration.rebalancing import (
    DoesNotFit,
    Move,
    machines_of,
    racks_of,
    replicas_of,
    target_of,
    vacate,
)
from ottla.client.administration.requests import wait_for_live_brokers
from ottla.client.errors import OttlaError
from ottla.common.command_errors import NotFound
from ottla.common.messages import counted, eprint, some_of
from ottla.log.model import BrokerId, TopicPartitionKey

from ..options import confirm
from ..output import Output, show_rows
from ..sdk import describe_cluster, missing_permission, require_permission, with_client
from .partitions import report, until_moved, validate_moves
from .rebalance import COLUMNS, row_of

if TYPE_CHECKING:
    from ottla.client.admin import ClusterDescription
    from ottla.client.client import Client


# --- The commands -----------------------------------------------------------------------------------------------------

FENCE_WAIT_S = 30.0
VOTE_WAIT_S = 15.0
POLL_S = 0.1
NAMES_MAX = 5


class SelectedNodes(NamedTuple):
    """The node, or all nodes of the machine, that a command names."""

    name: str  # for messages: n2, or the machine's name
    nodes: tuple[int, ...]
    cluster: "ClusterDescription"


class DecommissionPlan(NamedTuple):
    """The plan for moving all replicas off the chosen nodes."""

    chosen: SelectedNodes
    moves: "list[Move]"
    under_way: "list[TopicPartitionKey]"  # partitions that are moving away already
    leaderless: list[str]  # partitions there that cannot be copied now
    adopted: "dict[TopicPartitionKey, list[int]]"  # automatic moves away, which the drain would cancel, with targets


def drain(servers: str, where: str, dry_run: bool) -> None:
    """Move the leaderships off a node, or off all nodes of a machine, until `ottla node undrain`."""

    async def work(client: "Client") -> None:
        name, nodes, cluster = await _choose(client, where)
        topics = await client.admin.list_topics()
        if (refusal := await missing_permission(client, "describe", "topic")) is not None:
            eprint(f"Warning: only some partitions are checked: {refusal.args[0]}")
        if warning := second_node_warning(name, nodes, cluster, topics):
            eprint(f"Warning: {warning}")
        if dry_run:
            await _validate_drain(client, nodes)
            states = [state for topic in topics for state in topic.partitions if state.leader in nodes]
            others = racks_of(node.endpoint for node in cluster.nodes).keys() - {*nodes}
            leads = sum(not others.isdisjoint(state.isr) for state in states)
            eprint(f"Would drain {name}: {counted(leads, 'partition')} would be led by others.")
            return
        for node in nodes:
            await client.admin.drain_node(node)
        await wait_for_live_brokers(client.cluster)
        left = [
            f"{topic.name}-{state.partition}"
            for topic in await client.admin.list_topics()
            for state in topic.partitions
            if state.leader in nodes
        ]
        eprint(f"{name} is drained. To end this: ottla node undrain {where}")
        if left:
            eprint(f"It still leads {', '.join(left)}, because no other replica is in sync. One takes over when it is.")
        if cluster.quorum_leader in nodes:
            eprint(f"{name} also leads the metadata quorum. Another node takes over when it stops.")

    with_client(servers, work)


async def _validate_drain(client: "Client", nodes: tuple[int, ...]) -> None:
    for node in nodes:
        await client.admin.drain_node(node, validate_only=True)


def undrain(servers: str, where: str, dry_run: bool) -> None:
    """Let a drained node, or all nodes of a machine, lead partitions again."""

    async def work(client: "Client") -> None:
        name, nodes, _ = await _choose(client, where)
        for node in nodes:
            await client.admin.undrain_node(node, validate_only=dry_run)
        if dry_run:
            eprint(f"Would undrain {name}.")
            return
        await wait_for_live_brokers(client.cluster)
        eprint(f"{name} may lead again. In ten seconds it leads the partitions of which it is the preferred leader.")

    with_client(servers, work)


def decommission(
    servers: str, where: str, *, watch: bool, dry_run: bool, yes: bool, output: Output, by: int | None = None
) -> None:
    """Drain a node, or all nodes of a machine, and move all replicas to others.

    Stopped nodes without replicas leave the cluster. The node ``by`` gets the replicas, if it is given. Raises
    OttlaError if the other nodes are too few.
    """
    plan = with_client(servers, lambda client: _plan(client, where, by))
    name, nodes, cluster = plan.chosen
    if plan.moves:
        show_rows([row_of(move) for move in plan.moves], COLUMNS, output)
    if plan.leaderless:
        eprint(_leaderless_warning(plan.leaderless))
    moving = len({*(move.topic_partition for move in plan.moves), *plan.under_way})
    stays = next(filter(None, (removal_blocker(cluster, node, name) for node in nodes)), None)
    leaves = stays is None and (watch or not moving)
    if dry_run:
        with_client(servers, lambda client: _validate(client, plan))
        then = f" The cluster would forget {name}." if leaves else ""
        eprint(f"{counted(moving, 'replica')} would leave {name}.{then} Nothing changed.")
        return
    question = f"Move {counted(moving, 'replica')} away from {name}, and let it lead no partitions?"
    if leaves:
        question += f" The cluster then forgets {name}, and its data directory can never join again."
    confirm(question, yes)
    with_client(servers, lambda client: _carry_out(client, plan, where, by, watch))
    if leaves:
        for node in nodes:
            with_client(servers, partial(_retire, node=node))
        eprint(f"{name} is removed from the cluster.")
        return
    if watch:
        eprint(f"{name} has no replicas any more. You can stop it.")
    eprint(stays or f"When they are moved, repeat this command to remove {name} from the cluster.")


def _leaderless_warning(names: list[str]) -> str:
    return (
        f"Warning: {some_of(names, NAMES_MAX)} {'has' if len(names) == 1 else 'have'} no leader, so nothing "
        "can be copied and the move waits. Start the nodes of the replicas, or after a recovery wait 30 s.\n"
        "If their disks are lost, give up the records while the move waits: ottla partition elect TOPIC --unclean"
    )


def removal_blocker(cluster: "ClusterDescription", node: int, name: str = "") -> str | None:
    """Return a message if a node cannot leave the cluster yet, because it still runs.

    Its replicas are not considered. ``name`` stands for the node in the message, such as the name of its machine.
    """
    name = name or f"n{node}"
    if node in dict(responses_of(cluster)):
        return f"When {name} is stopped, repeat this command to remove it from the cluster."
    return None


async def _retire(client: "Client", node: int) -> None:
    """Wait up to FENCE_WAIT_S until a stopped node is fenced, and then remove it from the cluster."""
    for _ in range(round(FENCE_WAIT_S / POLL_S)):
        nodes = (await describe_cluster(client)).nodes
        if all(known.endpoint.fenced for known in nodes if known.endpoint.broker_id == node):
            break
        await asyncio.sleep(POLL_S)
    await client.admin.retire_node(node)
    await _until_vote_is_replaced(client, node)


async def _until_vote_is_replaced(client: "Client", node: int) -> None:
    """Wait until the quorum has an odd number of voters and ``node`` is none of them. Warns after VOTE_WAIT_S.

    Until then it is unsafe to stop another node.
    """
    for _ in range(round(VOTE_WAIT_S / POLL_S)):
        voters = voters_of(await describe_cluster(client))
        if node not in voters and len(voters) % 2:
            return
        await asyncio.sleep(POLL_S)
    eprint(f"Warning: the quorum may not have replaced the vote of n{node}. Before you stop a node: ottla quorum ls")


async def _plan(client: "Client", where: str, by: int | None) -> DecommissionPlan:
    chosen = await _choose(client, where)
    name, nodes, cluster = chosen
    endpoints = [known.endpoint for known in cluster.nodes]
    racks = racks_of(endpoint for endpoint in endpoints if endpoint.broker_id not in nodes)
    if by is not None:
        await _choose(client, str(by))
        if by not in racks:
            raise _no_successor(name, by, is_same=by in nodes)
    await require_permission(client, "describe", "topic")
    topics = await client.admin.list_topics(current=True)
    partitions = replicas_of(topics)
    try:
        leaving = [BrokerId(node) for node in nodes]
        moves = vacate(partitions, racks, leaving, None if by is None else BrokerId(by), machines_of(endpoints))
    except DoesNotFit as reason:
        raise OttlaError(
            f"{name} cannot be decommissioned: {reason}.",
            code="OTTLA-DOES-NOT-FIT",
            hint="Add a node, or lower the replication of these topics with ottla partition move.",
        ) from reason
    held = [(topic.name, state) for topic in topics for state in topic.partitions if {*state.replicas} & {*nodes}]
    under_way = [(topic, state.partition) for topic, state in held if {*state.removing} & {*nodes}]
    leaderless = [f"{topic}-{state.partition}" for topic, state in held if state.leader is None]
    adopted: dict[TopicPartitionKey, list[int]] = {
        (topic, state.partition): list(target_of(state))
        for topic, state in held
        if state.move and {*state.removing} & {*nodes}
    }
    return DecommissionPlan(chosen, moves, under_way, leaderless, adopted)


def _no_successor(name: str, by: int, *, is_same: bool) -> OttlaError:
    cause = "it is the same node" if is_same else "it is drained, or does not run"
    hint = "" if is_same else f"Start it, or bring it back: ottla node undrain {by}"
    return OttlaError(f"n{by} cannot take over from {name}: {cause}.", code="OTTLA-NODE-AWAY", hint=hint)


async def _validate(client: "Client", plan: DecommissionPlan) -> None:
    await _validate_drain(client, plan.chosen.nodes)
    await validate_moves(client, {move.topic_partition: list(move.after) for move in plan.moves})


async def _carry_out(client: "Client", plan: DecommissionPlan, where: str, by: int | None, watch: bool) -> None:
    for node in plan.chosen.nodes:
        await client.admin.drain_node(node)
    plan = await _plan(client, where, by)  # until the drain, automatic moves may have brought further replicas
    if not plan.moves and not plan.under_way:
        eprint(f"{plan.chosen.name} is drained, and has no replicas.")
        return
    assignments = plan.adopted | {move.topic_partition: list(move.after) for move in plan.moves}
    if assignments:
        report(await client.admin.move_partitions(assignments, pin=False))
    if watch:
        await until_moved(client, {**dict.fromkeys(plan.under_way), **assignments})
    else:
        eprint("The replicas move in the background. To watch them: ottla partition ls --reassigning")


def nodes_at_host(name: str, addresses: "Mapping[BrokerId, tuple[str, int]]") -> "list[BrokerId]":
    """Return the nodes at the host ``name``, with or without its domain. Returns [] if several addresses match."""
    nodes = [node for node, (host, _) in addresses.items() if name in (host, host.partition(".")[0])]
    return nodes if len({addresses[node] for node in nodes}) == 1 else []


async def _choose(client: "Client", where: str) -> SelectedNodes:
    """Find the node with this number, or the nodes with this machine name or host name. Raises NotFound."""
    cluster = await describe_cluster(client)
    endpoints = [known.endpoint for known in cluster.nodes]
    if where.isdigit():
        nodes, name, kind = [e.broker_id for e in endpoints if e.broker_id == int(where)], f"n{where}", "node"
    else:
        nodes, name, kind = [e.broker_id for e in endpoints if e.machine == where], where, "node or machine"
        nodes = nodes or nodes_at_host(where, {e.broker_id: (e.host, e.port) for e in endpoints})
    if not nodes:
        raise NotFound(f"there is no {kind} {where}", hint="List all nodes: ottla node ls")
    return SelectedNodes(name, tuple(nodes), cluster)
