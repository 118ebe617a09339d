"""The figures of a coordinator's groups for the metrics."""

from types import SimpleNamespace

from ottla.broker.coordinator.group.classic_state import ClassicGroup, ClassicMember
from ottla.broker.coordinator.group.coordinator import GroupProgress, progress_in_pieces
from ottla.broker.coordinator.group.decision import GroupLimits
from ottla.broker.coordinator.group.group_table import GroupTable
from ottla.broker.coordinator.group.records import CommittedOffset, GroupRecord, OffsetCommitKey
from ottla.broker.coordinator.group.streams.records import TasksByRole
from ottla.broker.coordinator.group.streams.state import StreamsGroupState
from ottla.log.model import Offset, TopicId, TopicPartition
from ottla.protocol.subscriptions import encode_assignment

from .worlds import topic_id

TOPICS = {"t": (topic_id("t"), 3)}


def table(*groups: str, topic: str = "t", of: TopicId | None = TOPICS["t"][0]) -> GroupTable:
    """Return a table of groups without members that have committed the offset 7 in two partitions."""
    made = GroupTable(GroupLimits(), TOPICS.get)
    for group in groups:
        for partition in (0, 1):
            value = CommittedOffset(Offset(7), None, "", 0, of)
            made.replay(GroupRecord(OffsetCommitKey(group, topic, partition), value), 0)
    return made


def progress_of(tables: list[GroupTable], groups_max: int, offsets_max: int) -> list[GroupProgress]:
    return [group for piece in progress_in_pieces(tables, groups_max, offsets_max, offsets_max) for group in piece]


def test_the_first_groups_by_name_are_listed_whatever_partition_stores_them() -> None:
    tables = [table("d", "a"), table("c", "b")]
    assert [group.group_id for group in progress_of(tables, 3, 100)] == ["a", "b", "c"]
    assert [group.group_id for group in progress_of(tables, 3, 5)] == ["a", "b"], "each has two offsets"
    assert progress_of(tables[:1], 1, 100) == [GroupProgress("a", 0, {("t", 0): Offset(7), ("t", 1): Offset(7)})]


def test_offsets_of_deleted_topics_do_not_count() -> None:
    for gone in (table("g", topic="gone"), table("g", of=topic_id("u"))):
        assert progress_of([gone], 1, 100) == [GroupProgress("g", 0, {})]
    assert progress_of([table("g", of=None)], 1, 100)[0].committed


def test_only_assignments_of_consumers_are_decoded() -> None:
    made, group = table(), ClassicGroup("g")
    made.groups["g"], group.protocol_type = group, "consumer"
    for name, assignment in (("a", encode_assignment([TopicPartition("t", 2)])), ("b", b"\xff"), ("c", b"")):
        group.members[name] = ClassicMember(name, None, "", 1, 1, (), assignment)
    assert progress_of([made], 1, 100) == [GroupProgress("g", 3, {}, frozenset({("t", 2)}))]
    assert progress_of([made], 1, 0) == [], "assigned partitions count against the limit"
    group.protocol_type = "connect"
    assert progress_of([made], 1, 100) == [GroupProgress("g", 3, {})]


def test_members_of_a_streams_group_have_the_source_partitions_of_their_active_tasks() -> None:
    made, group = table(), StreamsGroupState("g")
    made.groups["g"] = group
    group.topology = SimpleNamespace(subtopologies=[SimpleNamespace(subtopology_id="0", sources=("t",))])
    tasks = TasksByRole(active=frozenset({("0", 1)}), standby=frozenset({("0", 2)}))
    group.members["a"] = SimpleNamespace(current=SimpleNamespace(assigned=tasks))
    assert progress_of([made], 1, 100) == [GroupProgress("g", 1, {}, frozenset({("t", 1)}))]
