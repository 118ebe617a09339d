"""Which partitions count for a group, and who has them."""

from types import SimpleNamespace

from ottla.broker.coordinator.group.classic_state import ClassicGroup, ClassicMember
from ottla.broker.coordinator.group.decision import GroupLimits
from ottla.broker.coordinator.group.group_table import GroupTable
from ottla.broker.coordinator.group.records import CommittedOffset, GroupRecord, OffsetCommitKey
from ottla.broker.coordinator.group.streams.records import TasksByRole
from ottla.broker.coordinator.group.streams.state import StreamsGroupState
from ottla.broker.progress.positions import reader_of
from ottla.log.model import Offset, TopicId, TopicPartition
from ottla.protocol.subscriptions import encode_assignment
from tests.broker.coordinator.group.worlds import topic_id

TOPICS = {"t": (topic_id("t"), 3)}


def table(*groups: str, topic: str = "t", of: TopicId | None = TOPICS["t"][0]) -> GroupTable:
    """Return a table of groups without members that have committed the offset 7 in two partitions."""
    made = GroupTable(GroupLimits(), TOPICS.get)
    for group in groups:
        for partition in (0, 1):
            value = CommittedOffset(Offset(7), None, "", 0, of)
            made.replay(GroupRecord(OffsetCommitKey(group, topic, partition), value), 0)
    return made


def positions(made):
    *_, reader = reader_of(made, "g", {}.get)
    return [(each.partition, each.offset, each.owner and each.owner.member) for each in reader.positions]


def test_a_group_without_a_subscription_has_only_its_committed_partitions():
    assert positions(table("g")) == [(0, 7, None), (1, 7, None)]


def test_a_stopped_group_keeps_the_partitions_in_which_it_has_not_committed():
    made, group = table("g"), ClassicGroup("g")
    made.groups["g"], group.protocol_type = group, "consumer"
    assert positions(made) == [(0, 7, None), (1, 7, None), (2, None, None)]


def test_offsets_of_deleted_topics_do_not_count():
    assert positions(table("g", topic="gone")) == positions(table("g", of=topic_id("u"))) == []
    assert positions(table("g", of=None))


def test_only_assignments_of_consumers_are_decoded():
    made, group = table(), ClassicGroup("g")
    made.groups["g"], group.protocol_type = group, "consumer"
    assigned = encode_assignment([TopicPartition("t", 2), TopicPartition("t", 3), TopicPartition("gone", 0)])
    for name, assignment in (("a", assigned), ("b", b"\xff"), ("c", b"")):
        group.members[name] = ClassicMember(name, None, "", 1, 1, (), assignment)
    assert positions(made) == [(0, None, None), (1, None, None), (2, None, "a")]
    group.protocol_type = "connect"
    assert positions(made) == []


def test_members_of_a_streams_group_have_the_source_partitions_of_their_active_tasks():
    made, group = table(), StreamsGroupState("g")
    made.groups["g"] = group
    group.topology = SimpleNamespace(subtopologies=[SimpleNamespace(subtopology_id="0", sources=("t",))])
    tasks = TasksByRole(active=frozenset({("0", 1)}), standby=frozenset({("0", 2)}))
    about = SimpleNamespace(instance_id=None, client_id="c", client_host="h")
    group.members["a"] = SimpleNamespace(current=SimpleNamespace(assigned=tasks), subscription=about)
    assert positions(made) == [(0, None, None), (1, None, "a"), (2, None, None)]
