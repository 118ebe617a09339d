"""Examples of the records of streams groups, which Kafka's coordinator can read too."""

from ottla.broker.coordinator.group.records import GroupKey, GroupRecord, MemberKey, TargetValue
from ottla.broker.coordinator.group.streams.records import (
    CURRENT,
    GROUP,
    MEMBER,
    TARGET,
    TARGET_MEMBER,
    TOPOLOGY,
    UNREVOKED,
    StreamsCurrentValue,
    StreamsGroupValue,
    StreamsMemberValue,
    StreamsTargetValue,
    TaskId,
    TasksByRole,
    TopologyValue,
)
from ottla.protocol.streams_groups import CopartitionGroup, StreamsTopic, Subtopology, Topology

ONE, TWO, THREE = TaskId("0", 1), TaskId("0", 2), TaskId("1", 300)
SINK = StreamsTopic("app-sums-repartition", 3, -1, (("cleanup.policy", "delete"), ("retention.ms", "-1")))
TOPICS = Topology(
    7,
    (
        Subtopology("0", ("lines", "more"), (SINK.name,), copartition_groups=(CopartitionGroup((0, 1)),)),
        Subtopology("1", (), (), (SINK,), (StreamsTopic("app-sums-changelog"),), (CopartitionGroup((), (0,)),)),
    ),
)
STREAMS_RECORDS = [
    GroupRecord(GroupKey(GROUP, "g"), StreamsGroupValue(2)),
    GroupRecord(GroupKey(GROUP, "g"), StreamsGroupValue(5, -77, 7, (("num.standby.replicas", "1"),))),
    GroupRecord(GroupKey(GROUP, "g"), None),
    GroupRecord(MemberKey(MEMBER, "g", "m"), StreamsMemberValue(process_id="p")),
    GroupRecord(
        MemberKey(MEMBER, "g", "m"),
        StreamsMemberValue("i", "r", "c", "/10.0.0.1", 60_000, 7, "p", ("host", 65_000), (("zone", "a"), ("x", ""))),
    ),
    GroupRecord(GroupKey(TARGET, "g"), TargetValue(5)),
    GroupRecord(
        MemberKey(TARGET_MEMBER, "g", "m"), StreamsTargetValue(TasksByRole(frozenset({ONE, THREE}), frozenset({TWO})))
    ),
    GroupRecord(
        MemberKey(CURRENT, "g", "m"),
        StreamsCurrentValue(
            5,
            4,
            UNREVOKED,
            TasksByRole(frozenset({ONE}), frozenset({THREE})),
            TasksByRole(frozenset({TWO}), frozenset(), frozenset({THREE})),
            {ONE: 3, TWO: 4},
        ),
    ),
    GroupRecord(GroupKey(TOPOLOGY, "g"), TopologyValue(TOPICS)),
]
