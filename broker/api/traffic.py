"""Handles the requests for a node's recent traffic.

Whoever may describe a topic sees its rates, and the clients of their own user. The users, hosts and names of other
clients need ``alter`` for the topic, which its owner has, or ``describe`` for the cluster.
"""

import asyncio
from collections.abc import Iterable, Iterator
from heapq import nlargest

from ottla.protocol.requests import Response
from ottla.protocol.traffic import (
    BUSIEST_MAX,
    ClientUsage,
    PartitionRates,
    PartitionTrafficResponse,
    Rates,
    RoleClients,
    TopicClient,
    TopicClients,
    TopicClientsResponse,
    sum_rates,
    sum_usage,
)
from ottla.raft.metadata.image import Operation, ResourceType
from ottla.raft.metadata.security.decisions import CLUSTER

from ..metrics.client_traffic import ClientTable, Meter, TopicMeters
from ..replication.replica_manager import ReplicaManager
from ..security.access import Caller
from .handlers import Call

TOPICS_AT_ONCE, PARTITIONS_AT_ONCE = 10, 1_000


async def topic_clients(call: Call) -> Response:
    """Return the producers and readers of topics, as far as the sender may see them."""
    manager = call.api.manager
    found = await _collect(_clients_of_topics(call), TOPICS_AT_ONCE)
    meters = manager.meters
    return TopicClientsResponse(tuple(found), manager.clock.now_ms() - int(1000 * (meters.now_s() - meters.started_s)))


async def partition_traffic(call: Call) -> Response:
    """Return the rates of a topic's partitions, or of the busiest ones."""
    meters, topic = call.api.manager.meters, call.request.topic
    names = [topic] if topic else list(meters.topics)
    steps = (each for name in names for each in _partition_rates(name, meters.topics.get(name), meters.now_s()))
    found = await _collect(steps, PARTITIONS_AT_ONCE)
    total = sum_rates([each.rates for each in found])
    if topic:
        return PartitionTrafficResponse(tuple(found), total, len(found))
    allowed = (each if _may(call, "describe", "topic", each.topic) else None for each in found)
    shown = await _collect(allowed, PARTITIONS_AT_ONCE)
    busiest = nlargest(BUSIEST_MAX, shown, key=lambda each: each.rates.bytes_in + each.rates.bytes_out)
    return PartitionTrafficResponse(tuple(busiest), total, len(found), meters.cpu)


async def _collect[T](steps: Iterable[T | None], at_once: int) -> list[T]:
    """Return the results of lazy steps, and let other tasks run after each ``at_once`` of them."""
    found = []
    for number, each in enumerate(steps, 1):
        if each is not None:
            found.append(each)
        if number % at_once == 0:
            await asyncio.sleep(0)
    return found


def _may(call: Call, operation: Operation, resource: ResourceType, name: str) -> bool:
    return not isinstance(call.sender, Caller) or call.sender.may(operation, resource, name)


def _partition_rates(name: str, topic: TopicMeters | None, now_s: float) -> Iterator[PartitionRates | None]:
    """Yield the rates of each partition that has a meter. An idle one gives None, and loses its meters."""
    if topic is None:
        return
    for number in sorted({*topic.written, *topic.read}):
        written, read = topic.written.get(number), topic.read.get(number)
        rates = Rates(*(written.rates(now_s) if written else (0.0, 0.0)), read.rates(now_s)[1] if read else 0.0)
        if rates.bytes_in or rates.bytes_out:
            yield PartitionRates(name, number, rates)
        else:
            topic.written.pop(number, None)
            topic.read.pop(number, None)
            yield None


def _clients_of_topics(call: Call) -> Iterator[TopicClients]:
    manager, sender = call.api.manager, call.sender
    for name in dict.fromkeys(call.request.topics):
        if (topic := manager.meters.topics.get(name)) is None:
            continue
        sees_all = _may(call, "alter", "topic", name) or _may(call, "describe", "cluster", CLUSTER)
        only = None if sees_all or sender is None else sender.principal
        rates = sum_rates([each.rates for each in _partition_rates(name, topic, manager.meters.now_s()) if each])
        tables = topic.producers, topic.readers
        yield TopicClients(name, rates, *(_clients(manager, each, only, call.request.only_active) for each in tables))


def _clients(manager: ReplicaManager, table: ClientTable, only: str | None, only_active: bool) -> RoleClients:
    """Describe the clients of a table. If ``only`` is a principal, the clients of all others are summed."""
    manager.meters.expire(table)
    now_s, now_ms = manager.meters.now_s(), manager.clock.now_ms()

    def usage_of(meter: Meter | None) -> ClientUsage | None:
        if meter is None:
            return None
        first_ms, last_ms = (now_ms - int(1000 * (now_s - each)) for each in (meter.first_s, meter.last_s))
        usage = ClientUsage(meter.records, meter.bytes, *meter.rates(now_s), first_ms, last_ms)
        return usage if usage.bytes_per_s or not only_active else None

    listed, hidden = [], []
    for (principal, client, software, host, port), meter in table.meters.items():
        if (usage := usage_of(meter)) is None:
            continue
        if only in (None, principal):
            listed.append(TopicClient(principal.removeprefix("User:"), client, software, host, port, usage))
        else:
            hidden.append(usage)
    return RoleClients(tuple(listed), usage_of(table.unlisted), sum_usage(hidden) if hidden else None)
