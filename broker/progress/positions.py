"""Reads from a coordinator's state which partitions a group reads, its position in each, and who has them. No I/O."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Set
from contextlib import suppress
from types import MappingProxyType
from typing import NamedTuple

from ottla.common.dead_letters import records_retries
from ottla.log.model import Offset, TopicId, TopicPartitionKey
from ottla.protocol.progress import Kind
from ottla.protocol.share_groups import DescribeShareOffsetsRequest
from ottla.protocol.subscriptions import decode_assignment_by_topic

from ..coordinator.group.classic_state import CONSUMERS, ClassicGroup
from ..coordinator.group.consumer_state import ConsumerGroupState
from ..coordinator.group.group_table import GroupTable
from ..coordinator.group.offsets import is_of_current_topic, never_expires
from ..coordinator.group.records import CommittedOffset
from ..coordinator.group.share.offsets import requested_partitions
from ..coordinator.group.share.state import ShareGroupState
from ..coordinator.group.streams.describe import partitions_of
from ..coordinator.group.streams.state import StreamsGroupState

TopicName = Callable[[TopicId], str | None]


class Owner(NamedTuple):
    """The member that has a partition. ``client`` is its instance id if it is static, and otherwise its client id."""

    member: str
    client: str
    host: str


class Position(NamedTuple):
    """Where a group is in a partition. ``offset`` is None without a commit, and in a queue until its state is read.

    ``finished`` counts a queue's finished jobs above ``offset``, and ``made_ms`` is when its state was created.
    """

    topic: str
    partition: int
    topic_id: TopicId
    offset: Offset | None
    committed_ms: int | None
    owner: Owner | None
    finished: int = 0
    made_ms: int = 0


class CrashLoop(NamedTuple):
    """Consumers of these topics have kept restarting since this time."""

    topics: tuple[str, ...]
    since_ms: int


class Reader(NamedTuple):
    """A group with its positions. If it ``subscribes``, it reads only through members; others assign themselves."""

    group: str
    kind: Kind
    members: int
    subscribes: bool
    positions: list[Position]
    paused: frozenset[str] = frozenset()
    unsubscribed: frozenset[str] = frozenset()  # topics with offsets that none of its present members reads
    left_ms: int = 0  # when its last member left
    offsets_expire_ms: Mapping[str, int] = MappingProxyType({})  # by topic, if it has no members
    has_moved: Callable[[Position], bool] = lambda position: False  # since the positions were read
    crashing_ms: Mapping[str, int] = MappingProxyType({})  # by topic without any commit, when a crash loop began


def reader_of(
    table: GroupTable, group_id: str, name_of: TopicName, loop: CrashLoop | None = None, inputs: Iterable[str] = ()
) -> Iterator[Reader | None]:
    """Yield None after each short step, and then the group. The table may change between the steps.

    A group that subscribes reads all partitions of its topics. So those without a commit count even while nobody has
    them, or its lag would fall when its consumer stops. So do all partitions of ``inputs``, the topics of an
    application without workers.
    """
    group = table.groups.get(group_id)
    members = 0 if group is None else len(group.members)
    if isinstance(group, ShareGroupState):
        yield _queue(table, group)
        return
    stored = dict(table.offsets.of(group_id) if group_id in table else table.offsets.resumable(group_id))
    owners: dict[TopicPartitionKey, Owner] = {}
    for owner, topic, numbers in _assignments(table, group, name_of):
        owners.update(((topic, number), owner) for number in numbers)
        yield None
    subscribes = group is not None and (not isinstance(group, ClassicGroup) or group.protocol_type == CONSUMERS)
    committed: dict[TopicPartitionKey, CommittedOffset] = {}
    for key, value in stored.items():
        if value.offset >= 0 and is_of_current_topic(key, value, table.find_topic):
            committed[key] = value
        yield None
    crashing_ms = _before_first_commit(loop, committed)
    numbers_of = _by_topic((*crashing_ms, *inputs), (*committed, *owners))
    kind, positions = _kind(table, group_id, numbers_of), []
    is_whole = subscribes or kind == "retries"  # dead letters wait also where none was retried yet
    for topic in sorted(numbers_of):
        topic_id, count = table.find_topic(topic) or (TopicId(""), 0)
        for number in range(count) if is_whole else sorted(n for n in numbers_of[topic] if 0 <= n < count):
            found = committed.get((topic, number))
            offset, time_ms = (None, None) if found is None else (found.offset, found.timestamp_ms)
            positions.append(Position(topic, number, topic_id, offset, time_ms, owners.get((topic, number))))
            yield None

    def has_moved(position: Position) -> bool:
        now = table.offsets.stored(group_id, (position.topic, position.partition))
        return now is not None and now.offset > (position.offset or 0)

    reader = Reader(group_id, kind, members, subscribes, positions, has_moved=has_moved)
    reader = reader._replace(crashing_ms=crashing_ms)
    yield _with_subscription(table, reader, numbers_of.keys()) if members else _with_expiry(table, reader, committed)


def _by_topic(topics: Iterable[str], partitions: Iterable[TopicPartitionKey]) -> dict[str, set[int]]:
    numbers_of = {topic: set[int]() for topic in topics}
    for topic, number in partitions:
        numbers_of.setdefault(topic, set()).add(number)
    return numbers_of


def _before_first_commit(loop: CrashLoop | None, committed: Iterable[TopicPartitionKey]) -> dict[str, int]:
    if loop is None:
        return {}
    return dict.fromkeys(set(loop.topics) - {topic for topic, _ in committed}, loop.since_ms)


def _with_subscription(table: GroupTable, reader: Reader, topics: Set[str]) -> Reader:
    read = table.read_topics(table.groups.get(reader.group))  # empty if the last member has just left
    return reader._replace(unsubscribed=frozenset(topics - read)) if read else reader


def _with_expiry(table: GroupTable, reader: Reader, committed: Mapping[TopicPartitionKey, CommittedOffset]) -> Reader:
    group, oldest_ms = table.groups.get(reader.group), dict[str, int]()
    if isinstance(group, ShareGroupState) or reader.group not in table:  # it has been replaced, or has expired
        return reader
    for (topic, _), value in committed.items():
        oldest_ms[topic] = min(value.timestamp_ms, oldest_ms.get(topic, value.timestamp_ms))
    expire_ms = {
        topic: table.expires_ms(reader.group, time_ms)
        for topic, time_ms in oldest_ms.items()
        if not never_expires(reader.group, topic, table.is_application)
    }
    return reader._replace(left_ms=0 if group is None else group.empty_since_ms, offsets_expire_ms=expire_ms)


def _queue(table: GroupTable, group: ShareGroupState) -> Reader:
    name = group.group_id
    ids = requested_partitions(group, DescribeShareOffsetsRequest(name), table.find_topic)
    positions = [Position(*key, topic_id, None, None, None) for key, topic_id in ids.items() if topic_id]
    paused = frozenset(table.configs_of(name).get("share.paused.topics", "").split(","))
    return Reader(name, "queue", len(group.members), subscribes=False, positions=positions, paused=paused)


def _kind(table: GroupTable, group_id: str, topics: Mapping[str, object]) -> Kind:
    if isinstance(table.groups.get(group_id), StreamsGroupState) or table.is_application(group_id):
        return "streams"
    if topics and all(records_retries(group_id, topic) for topic in topics):
        return "retries"
    return "connector" if group_id.startswith("connect-") else "group"


def _assignments(table: GroupTable, group: object, name_of: TopicName) -> Iterator[tuple[Owner, str, Iterator[int]]]:
    """Yield each member with each of its topics, and its partition numbers there."""
    if isinstance(group, ClassicGroup) and group.protocol_type == CONSUMERS:
        for member in list(group.members.values()):
            owner = Owner(member.member_id, member.instance_id or member.client_id, member.client_host)
            with suppress(ValueError):  # the group's leader may send any bytes
                for topic, numbers in decode_assignment_by_topic(member.assignment):
                    yield owner, topic, iter(numbers)
    elif isinstance(group, ConsumerGroupState):
        for member_id, consumer in list(group.members.items()):
            sent = consumer.subscription
            owner = Owner(member_id, sent.instance_id or sent.client_id, sent.client_host)
            for topic_id, held in consumer.held.topics.items():
                if (name := name_of(topic_id)) is not None:
                    yield owner, name, iter(held)
    elif isinstance(group, StreamsGroupState) and (topology := group.topology) is not None:
        for member_id, worker in list(group.members.items()):
            about = worker.subscription
            owner = Owner(member_id, about.instance_id or about.client_id, about.client_host)
            for each in partitions_of(worker.current.assigned.active, topology, table.find_topic):
                yield owner, each.topic, iter(each.partitions)
