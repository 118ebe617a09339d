"""Sends the requests of backups and mirrors to a cluster's nodes, with helpers that limit size and concurrency."""

import asyncio
from collections.abc import Callable, Collection, Iterable, Iterator
from typing import TypeVar

from ottla.client.client import Client
from ottla.client.cluster.connection import ConnectionLost
from ottla.client.errors import OttlaError, RequestFailed, error_for
from ottla.common.clock import Clock
from ottla.common.messages import eprint
from ottla.common.randomness import new_id
from ottla.log.model import BrokerId, Offset, TopicIdPartition
from ottla.protocol.backups import (
    BackupRequest,
    BackupResponse,
    DescribedLog,
    DescribeLogsRequest,
    DescribeLogsResponse,
    MetadataRead,
    ReadMetadataRequest,
)
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.group_admin import ListGroupsRequest, ListGroupsResponse
from ottla.protocol.message import PIECE, pieces
from ottla.protocol.metadata import TopicMetadata
from ottla.protocol.mirrors import MirrorRequest, MirrorResponse
from ottla.protocol.requests import ErrorResponse
from ottla.raft.metadata.image import MetadataImage

from .contents import image_in

TIMEOUT_S = 30.0
LEADER_TIMEOUT_S = 60.0
"""How long to wait for a partition's leader."""
LEADER_REPORT_S = 3.0
"""A longer wait for a leader is reported."""
PAUSE_S = 0.1
TRANSACTIONS = "__transaction_state"

ResponseT = TypeVar("ResponseT", bound=BackupResponse | MirrorResponse | ListGroupsResponse)


def within_limits[T](items: Iterable[T], *limits: tuple[Callable[[T], int], int]) -> Iterator[list[T]]:
    """Split items into consecutive lists that stay within all ``limits``.

    Each limit pairs a function that measures an item with the highest sum per list. An oversized item is yielded alone.
    """
    some: list[T] = []
    totals = [0] * len(limits)
    for item in items:
        amounts = [measure(item) for measure, _ in limits]
        totals = [total + amount for total, amount in zip(totals, amounts, strict=True)]
        if some and any(total > limit for total, (_, limit) in zip(totals, limits, strict=True)):
            yield some
            some, totals = [], amounts
        some.append(item)
    if some:
        yield some


class Nodes:
    """Sends requests to the nodes of the client's cluster, and caches its topics to find the partitions' leaders."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self.topics: dict[str, TopicMetadata] = {}  # by topic id, as ``refresh`` found them

    async def refresh(self) -> None:
        """Get the newest list of topics, with the leaders of their partitions."""
        await self._client.cluster.refresh()
        topics = await self._client.admin.list_topics(current=True)
        self.topics = {topic.topic_id: topic for topic in topics if topic.topic_id is not None}

    async def read_metadata(self) -> tuple[bytes, MetadataImage]:
        """Fetch the cluster's current metadata. Returns the snapshot's bytes and its image. Raises OttlaError."""
        snapshot = (await self.send_to_any(ReadMetadataRequest(), MetadataRead)).snapshot
        assert self._client.cluster.latest is not None
        return snapshot, image_in(snapshot, self._client.cluster.latest.cluster_id)

    @property
    def clock(self) -> Clock:
        return self._client.cluster.clock

    def new_id(self) -> str:
        return new_id(self._client.cluster.rng)

    @property
    def all(self) -> list[BrokerId]:
        return [broker.broker_id for broker in self._client.cluster.brokers.values() if not broker.fenced]

    async def ask(
        self,
        node: BrokerId,
        request: BackupRequest | MirrorRequest | ListGroupsRequest,
        kind: type[ResponseT],
        *,
        throttle_s: float = 0.0,
    ) -> tuple[ResponseT, memoryview]:
        """Send a request to a node, and return its response and the record batches attached to it. Raises OttlaError.

        ``throttle_s`` is added to the timeout, because a rate limit may delay the request.
        """
        connection = await self._client.cluster.connection(node, "fetch")
        message, body = await connection.request(request, timeout_s=TIMEOUT_S + throttle_s)
        if isinstance(message, ErrorResponse):
            raise error_for(message.error, message.message, message.info)
        if not isinstance(message, kind):
            raise RequestFailed(ErrorCode.UNKNOWN_SERVER_ERROR, f"n{node} sent an unexpected response.")
        return message, body

    async def send_to_any(
        self, request: BackupRequest | MirrorRequest | ListGroupsRequest, kind: type[ResponseT]
    ) -> ResponseT:
        """Return the response of any node. Raises OttlaError."""
        message = (await self._client.cluster.ask_any(request, attempt_s=TIMEOUT_S)).response
        if isinstance(message, ErrorResponse):
            raise error_for(message.error, message.message, message.info)
        assert isinstance(message, kind)
        return message

    async def send_to_all(
        self, request: BackupRequest | MirrorRequest | ListGroupsRequest, kind: type[ResponseT]
    ) -> dict[BrokerId, ResponseT]:
        """Return the responses of all active nodes. Raises OttlaError if one does not respond."""
        nodes = self.all
        responses = await asyncio.gather(*(self.ask(node, request, kind) for node in nodes))
        return {node: message for node, (message, _) in zip(nodes, responses, strict=True)}

    def transaction_coordinators(self) -> list[tuple[int | None, int]]:
        """Return the leaders of the partitions that store the state of transactions, with their epochs."""
        topics = (topic for topic in self.topics.values() if topic.name == TRANSACTIONS)
        return [(partition.leader, partition.leader_epoch) for topic in topics for partition in topic.partitions]

    def leader(self, topic_partition: TopicIdPartition) -> BrokerId | None:
        topic = self.topics.get(topic_partition.topic_id)
        if topic is None or topic_partition.partition >= len(topic.partitions):
            return None
        return topic.partitions[topic_partition.partition].leader

    async def describe_logs(
        self, topic_partitions: Collection[TopicIdPartition]
    ) -> dict[TopicIdPartition, DescribedLog]:
        """Ask the leaders for the offset ranges of these partitions. Deleted topics are left out. Raises OttlaError."""
        until_s = self.clock.monotonic() + LEADER_TIMEOUT_S
        report_s = self.clock.monotonic() + LEADER_REPORT_S
        found: dict[TopicIdPartition, DescribedLog] = {}
        missing = set(topic_partitions)
        while True:
            problem = self._without_leader(missing)
            for log in await self._describe_once(missing):
                topic_partition = TopicIdPartition(log.topic_id, log.partition)
                if log.error is ErrorCode.NONE:
                    found[topic_partition] = log
                    missing.discard(topic_partition)
                elif not log.error.retriable:
                    raise error_for(log.error, log.message)
                problem = log.message or problem
            if not missing:
                return found
            if self.clock.monotonic() >= report_s:
                eprint(f"Waiting up to {LEADER_TIMEOUT_S:.0f} s, because {problem.rstrip('.')}. See: ottla doctor")
                report_s = float("inf")
            if self.clock.monotonic() > until_s:
                raise OttlaError(f"{problem}.", code="OTTLA-LEADER-NOT-AVAILABLE", hint="See: ottla doctor")
            await asyncio.sleep(PAUSE_S)
            await self.refresh()
            missing = {topic_partition for topic_partition in missing if topic_partition.topic_id in self.topics}

    async def until_all_begin_at(self, topic_partition: TopicIdPartition, start: Offset) -> None:
        """Wait until all replicas of an empty log start at ``start``. Skips compact-only topics. Raises OttlaError.

        A follower that learned the new start offset only after later appends would get some batches twice.
        """
        try:
            await self._client.admin.delete_records(
                self.topics[topic_partition.topic_id].name, {topic_partition.partition: start}
            )
        except RequestFailed as error:
            if error.error is not ErrorCode.POLICY_VIOLATION:  # compacted topics do not delete records
                raise

    async def behind(self, topic_partitions: Collection[TopicIdPartition]) -> dict[TopicIdPartition, list[BrokerId]]:
        """Return, for each partition, the nodes whose replicas lag or are outside the ISR, unless they are degraded."""
        topics = [
            self.topics[topic_id] for topic_id in {topic_partition.topic_id for topic_partition in topic_partitions}
        ]
        states = await self._client.admin.replica_states(topics)
        assert self._client.cluster.latest is not None
        degraded = {each.broker_id for each in self._client.cluster.latest.brokers if each.degraded}
        return {
            topic_partition: [
                replica.broker
                for replica in states[self.topics[topic_partition.topic_id].name, topic_partition.partition]
                if (replica.lag != 0 if replica.in_sync else replica.broker not in degraded)
            ]
            for topic_partition in topic_partitions
        }

    def _without_leader(self, topic_partitions: Iterable[TopicIdPartition]) -> str:
        found = (
            (self.topics.get(topic_partition.topic_id), topic_partition)
            for topic_partition in topic_partitions
            if self.leader(topic_partition) is None
        )
        names = sorted(
            f"{topic.name}-{topic_partition.partition}" for topic, topic_partition in found if topic is not None
        )
        return f"these partitions have no leader: {', '.join(names[:5])}" if names else "a leader does not answer"

    async def _describe_once(self, topic_partitions: Iterable[TopicIdPartition]) -> list[DescribedLog]:
        by_leader: dict[BrokerId, list[TopicIdPartition]] = {}
        for topic_partition in topic_partitions:
            if (leader := self.leader(topic_partition)) is not None:
                by_leader.setdefault(leader, []).append(topic_partition)
        requests = (self._describe(leader, some) for leader, led in by_leader.items() for some in pieces(led, PIECE))
        return [log for logs in await asyncio.gather(*requests) for log in logs]

    async def _describe(
        self, leader: BrokerId, topic_partitions: tuple[TopicIdPartition, ...]
    ) -> tuple[DescribedLog, ...]:
        request = DescribeLogsRequest(topic_partitions, is_local=True)
        try:
            return (await self.ask(leader, request, DescribeLogsResponse))[0].logs
        except ConnectionLost as lost:
            return tuple(
                DescribedLog(*topic_partition, ErrorCode.BROKER_NOT_AVAILABLE, str(lost))
                for topic_partition in topic_partitions
            )
