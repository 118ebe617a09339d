"""Examples of the records of share groups, which Kafka's coordinator can read too."""

from ottla.broker.coordinator.group.records import GroupKey, GroupRecord, MemberKey, TargetMemberValue, TargetValue
from ottla.broker.coordinator.group.share.records import (
    CURRENT,
    GROUP,
    MEMBER,
    PROGRESS,
    TARGET,
    TARGET_MEMBER,
    ProgressValue,
    ShareCurrentValue,
    ShareGroupValue,
    ShareMemberValue,
    TopicProgress,
)
from ottla.broker.coordinator.share.interface import SinceTimestamp
from ottla.log.model import Offset, TopicIdPartition

from .worlds import topic_id

JOBS, MAILS, OLD = (topic_id(name) for name in "jmo")
SOME = frozenset({TopicIdPartition(JOBS, 1), TopicIdPartition(JOBS, 300), TopicIdPartition(MAILS, 0)})
SHARE_RECORDS = [
    GroupRecord(MemberKey(MEMBER, "g", "m"), ShareMemberValue()),
    GroupRecord(MemberKey(MEMBER, "g", "m"), ShareMemberValue("r", "c", "/10.0.0.1", ("jobs", "mails"))),
    GroupRecord(MemberKey(MEMBER, "g", "m"), None),
    GroupRecord(GroupKey(GROUP, "g"), ShareGroupValue(5, -77)),
    GroupRecord(GroupKey(GROUP, "g"), None),
    GroupRecord(GroupKey(TARGET, "g"), TargetValue(5)),
    GroupRecord(MemberKey(TARGET_MEMBER, "g", "m"), TargetMemberValue(SOME)),
    GroupRecord(MemberKey(CURRENT, "g", "m"), ShareCurrentValue(5, 4, SOME)),
    GroupRecord(
        GroupKey(PROGRESS, "g"),
        ProgressValue(
            {
                JOBS: TopicProgress(
                    "jobs", (7, 7, 8, 7), {1: SinceTimestamp(1_766_000_000_000), 2: Offset(500), 3: "latest"}
                ),
                MAILS: TopicProgress("mails", (9, 9), {0: "earliest", 1: "earliest"}),
                OLD: TopicProgress("old", (1, 2, 3), deleting=True),
            }
        ),
    ),
    GroupRecord(GroupKey(PROGRESS, "g"), ProgressValue()),
    GroupRecord(GroupKey(PROGRESS, "g"), None),
]
