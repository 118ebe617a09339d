"""Actions of an operator on a loaded cluster with faults: moves, elections, drains, decommissions.

Every command goes through the SDK, as the command line's do, and may fail: there may be no quorum.
"""

from random import Random

import ottla.client as ottla
from ottla.client.admin import Admin
from ottla.client.administration.rebalancing import DoesNotFit, plan, vacate
from ottla.log.model import BrokerId
from ottla.protocol.metadata import TopicMetadata

KINDS = ("move", "move", "move", "cancel", "elect", "drain", "undrain", "decommission", "rebalance")


async def administer(servers: list[str], rng: Random) -> str | None:
    """Do one thing that an operator may do. Returns its name, or None if it failed."""
    kind = rng.choice(KINDS)
    try:
        async with ottla.connect(servers) as client:
            return kind if await _do(client.admin, kind, rng) else None
    except ottla.OttlaError:
        return None


async def undrain_all(servers: list[str]) -> bool:
    """Return whether every node may lead again."""
    try:
        async with ottla.connect(servers) as client:
            for node in (await client.admin.describe_cluster()).nodes:
                if node.endpoint.drained:
                    await client.admin.undrain_node(node.endpoint.broker_id)
    except ottla.OttlaError:
        return False
    return True


async def _do(admin: Admin, kind: str, rng: Random) -> bool:
    topics = [topic for topic in await admin.list_topics() if topic.partitions]
    endpoints = [node.endpoint for node in (await admin.describe_cluster()).nodes]
    brokers = [endpoint.broker_id for endpoint in endpoints]
    if not topics or not brokers:
        return False
    topic = rng.choice(topics)
    state = rng.choice(topic.partitions)
    place = (topic.name, state.partition)
    node = rng.choice(brokers)
    match kind:
        case "move":
            target = rng.sample(brokers, min(len(brokers), rng.choice((2, 3, 3, 3))))
            return (await admin.move_partitions({place: target})).changed > 0
        case "cancel":
            moving = [(t.name, s.partition) for t in topics for s in t.partitions if s.adding or s.removing]
            return bool(moving) and (await admin.move_partitions(dict.fromkeys(moving))).changed > 0
        case "elect":
            return (
                await admin.elect_leaders([(t.name, s.partition) for t in topics for s in t.partitions])
            ).changed > 0
        case "drain":
            await admin.drain_node(node)
        case "undrain":
            await admin.undrain_node(node)
        case "decommission":
            await admin.drain_node(node)
            rest = {broker: None for broker in brokers if broker != node}
            try:
                moves = vacate(_layout(topics), rest, BrokerId(node))
            except DoesNotFit:
                return True
            await admin.move_partitions({move.topic_partition: move.after for move in moves})
        case "rebalance":
            there = dict.fromkeys(brokers)
            moves = plan(_layout(topics), there)
            return (await admin.move_partitions({move.topic_partition: move.after for move in moves})).changed > 0
    return True


def _layout(topics: list[TopicMetadata]) -> dict[tuple[str, int], tuple[BrokerId, ...]]:
    return {
        (topic.name, state.partition): tuple(broker for broker in state.replicas if broker not in state.removing)
        for topic in topics
        for state in topic.partitions
    }
