"""A shard for the tests of groups, whose records are stored as bytes and can be replayed, compacted or not."""

from dataclasses import dataclass, field
from typing import Any

from msgspec.structs import replace

from ottla.broker.coordinator.group.decision import GroupLimits, GroupResult
from ottla.broker.coordinator.group.records import decode_record, encode_key, encode_value
from ottla.broker.coordinator.group.shard import GroupCoordinatorShard
from ottla.broker.errors import ApiError
from ottla.log.batch.markers import Marker
from ottla.log.model import ProducerEpoch, ProducerId, TopicId, TopicIdPartition
from ottla.protocol.committed_offsets import OffsetCommitRequest, OffsetDeleteRequest, OffsetFetchRequest
from ottla.protocol.consumer_groups import (
    ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse,
    TopicPartitions,
)
from ottla.protocol.jobs import OpenQueueRequest
from ottla.protocol.share_groups import AlterShareOffsetsRequest, DeleteShareOffsetsRequest, ShareGroupHeartbeatRequest
from ottla.protocol.streams_groups import StreamsGroupHeartbeatRequest
from ottla.protocol.topic_patterns import matching

GROUP = "g"


def topic_id(name: str) -> TopicId:
    return TopicId((name * 22)[:21] + "A")


@dataclass
class World:
    """One shard and its log. Everything appended is committed at once."""

    limits: GroupLimits = field(default_factory=lambda: GroupLimits(initial_delay_s=0.0))
    topics: dict[str, tuple[TopicId, int]] = field(default_factory=dict)
    now_s: float = 1_000.0

    def __post_init__(self) -> None:
        self.log: list[tuple[bytes, bytes | None, Any]] = []  # key, value and producer; those of a marker are empty
        self.written_ms: list[int] = []  # of each record there
        self.responses: dict[object, object] = {}
        self.shard = self._new()
        self._ids = 0

    def _new(self) -> GroupCoordinatorShard:
        return GroupCoordinatorShard(
            self.limits, lambda name: self.topics.get(name), lambda pattern: matching(pattern, self.topics)
        )

    @property
    def now_ms(self) -> int:
        return int(self.now_s * 1000)

    # --- requests and events ------------------------------------------------------------------------------------------

    def carry_out(self, outcome: GroupResult) -> None:
        for record in outcome.records:
            value = None if record.value is None else encode_value(record.value)
            self.log.append((encode_key(record.key), value, record.producer))
            self.written_ms.append(self.now_ms)
            self.shard.replay(record, self.now_ms)
        for waiter, response in outcome.replies + (outcome.accept() if outcome.accept is not None else []):
            assert waiter not in self.responses, f"{waiter} is answered twice"
            self.responses[waiter] = response

    def end_transaction(self, producer: int, *, commits: bool) -> None:
        marker = Marker(ProducerId(producer), ProducerEpoch(0), commits, 0)
        self.log.append((b"", None, marker))
        self.written_ms.append(self.now_ms)
        self.shard.replay(marker, self.now_ms)

    def ask(self, request, waiter: object | None = None):
        """Return the answer, or the error of a refusal, or None while the request waits."""
        self._ids += 1
        waiter = f"waiter-{self._ids}" if waiter is None else waiter
        new_id = f"member-{self._ids}"
        try:
            self.carry_out(self._decide(request, waiter, new_id))
        except ApiError as refused:
            return refused.error
        return self.responses.get(waiter)

    def _decide(self, request, waiter: object, new_id: str) -> GroupResult:
        match request:
            case OffsetCommitRequest():
                return self.shard.commit(request, waiter, self.now_s, self.now_ms)
            case OffsetFetchRequest():
                return self.shard.fetch(request, waiter)
            case OffsetDeleteRequest():
                return self.shard.delete_offsets(request, waiter)
            case ConsumerGroupHeartbeatRequest():
                return self.shard.handle_consumer(request, waiter, new_id, self.now_s)
            case ShareGroupHeartbeatRequest():
                return self.shard.share.heartbeat(request, waiter, self.now_s, self.now_ms)
            case OpenQueueRequest():
                return self.shard.share.open_queue(request, waiter, self.now_ms)
            case AlterShareOffsetsRequest() | DeleteShareOffsetsRequest():
                return self.shard.share.change_offsets(request, waiter, self.now_ms)
            case StreamsGroupHeartbeatRequest():
                return self.shard.handle_streams(request, waiter, self.now_s)
            case _:
                return self.shard.handle_classic(request, waiter, new_id, self.now_s, self.now_ms)

    def wait(self, seconds: float) -> None:
        """Let time pass, with the deadlines in their order."""
        until_s = self.now_s + seconds
        while (next_s := self.shard.timers.next_s) is not None and next_s <= until_s:
            self.now_s = max(self.now_s, next_s)
            for key in self.shard.timers.expired(self.now_s):
                self.carry_out(self.shard.expire(key, self.now_s, self.now_ms))
        self.now_s = until_s

    def sweep(self, group_id: str) -> None:
        self.carry_out(GroupResult(self.shard.sweep(group_id, self.now_ms)))

    def topics_changed(self) -> None:
        self.shard.topics_version += 1

    def failover(self, *, compact: bool = False) -> None:
        """Let another broker replay the log. ``compact`` removes old records, and needs one without transactions."""
        log = [(*each, at_ms) for each, at_ms in zip(self.log, self.written_ms, strict=True)]
        if compact:
            last = {key: at for at, (key, *_) in enumerate(log)}
            log = [each for at, each in enumerate(log) if last[each[0]] == at and each[1] is not None]
        self.shard = self._new()
        for key, value, producer, at_ms in log:
            if isinstance(producer, Marker):
                self.shard.replay(producer, at_ms)
                continue
            record = decode_record(key, value)
            assert record is not None
            self.shard.replay(replace(record, producer=producer), at_ms)
        self.shard.loaded(self.now_s, self.now_ms)


@dataclass
class Reader:
    """A member of the consumer protocol that behaves like a client. ``owned`` are the partitions that it reads."""

    world: World
    member_id: str
    topics: tuple[str, ...] = ("t",)
    instance_id: str | None = None
    epoch: int = 0
    owned: frozenset[TopicIdPartition] = frozenset()
    full: bool = True

    def request(self) -> ConsumerGroupHeartbeatRequest:
        full = self.full or self.epoch == 0
        return ConsumerGroupHeartbeatRequest(
            GROUP,
            self.member_id,
            self.epoch,
            instance_id=self.instance_id,
            rebalance_timeout_ms=10_000 if full else None,
            subscribed_topic_names=self.topics if full else None,
            topic_partitions=as_topics(self.owned),
        )

    def beat(self, *, lost: bool = False):
        """Send a heartbeat. With ``lost``, its answer never comes."""
        response = self.world.ask(self.request())
        if lost:
            self.full = True
            return response
        return self.take(response)

    def take(self, response):
        if isinstance(response, ConsumerGroupHeartbeatResponse):
            self.epoch, self.full = response.member_epoch, False
            if response.assignment is not None:
                self.owned = frozenset(
                    TopicIdPartition(topic.topic_id, n) for topic in response.assignment for n in topic.partitions
                )
        else:
            self.epoch, self.owned, self.full = 0, frozenset(), True
        return response

    def leave(self, epoch: int = -1):
        response = self.world.ask(ConsumerGroupHeartbeatRequest(GROUP, self.member_id, epoch, self.instance_id))
        self.epoch, self.owned, self.full = 0, frozenset(), True
        return response


def as_topics(partitions: frozenset[TopicIdPartition]) -> tuple[TopicPartitions, ...]:
    topics: dict[TopicId, list[int]] = {}
    for found, number in sorted(partitions):
        topics.setdefault(found, []).append(number)
    return tuple(TopicPartitions(found, tuple(numbers)) for found, numbers in topics.items())
