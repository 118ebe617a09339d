"""The quorum's decisions about the writers, origins and truncations of mirrored topics."""

from msgspec.structs import replace

from ottla.protocol.mirrors import MIRROR_WRITER, OriginChange, TopicOrigin, Truncation
from ottla.raft.metadata.commands import (
    AlterConfigs,
    AlterOrigins,
    CreateTopic,
    DeleteTopic,
    LongConfigChange,
    OpenLevel,
    SetLevel,
    TruncateMirrored,
)
from ottla.raft.metadata.image import LogTruncation
from ottla.raft.metadata.image_codec import decode_image, encode_image
from ottla.raft.metadata.mirror_decisions import TRUNCATIONS_KEPT
from ottla.raft.metadata.results import Done, OriginsChanged

from ..metadata_cluster import TOPIC, Cluster, code, topic_id

ORIGIN, PLAIN = TopicOrigin("source", "topic", (10, 20)), topic_id(2)


def at_level(level: int) -> Cluster:
    cluster = Cluster()
    cluster.start(1, 2, 3)
    for each in range(2, level + 1):
        cluster(SetLevel(each))
        cluster(OpenLevel(each))
    return cluster


def mirroring() -> Cluster:
    cluster = at_level(5)
    cluster(CreateTopic("t", TOPIC, 2, 3, configs={MIRROR_WRITER: "m"}, level=5))
    cluster(CreateTopic("plain", PLAIN, 1, 3, level=5))
    assert cluster(AlterOrigins((OriginChange(TOPIC, "m", "m", ORIGIN),))) == OriginsChanged(())
    return cluster


def truncate(cluster: Cluster, offset: int, *, is_reset: bool = False) -> list[tuple[int, int]]:
    assert cluster(TruncateMirrored("m", (Truncation(TOPIC, 0, offset, is_reset),))) == Done()
    return [(each.leader_epoch, each.offset) for each in cluster.image.truncations_of(TOPIC, 0)]


def test_an_older_level_knows_neither_command() -> None:
    cluster = at_level(4)
    assert code(cluster(AlterOrigins(()))) == code(cluster(TruncateMirrored("m", ()))) == "INVALID_REQUEST"


def test_only_the_expected_writer_changes_a_topic_and_may_repeat_that() -> None:
    cluster, later = mirroring(), replace(ORIGIN, forks=(11, 21))
    changes = (
        OriginChange(topic_id(9), "", "", ORIGIN),
        OriginChange(TOPIC, "m", "", later),
        OriginChange(PLAIN, "", "", ORIGIN),
    )
    assert cluster(AlterOrigins(changes)) == cluster(AlterOrigins(changes)) == OriginsChanged((0,))
    assert cluster(AlterOrigins((OriginChange(TOPIC, "m", "m", ORIGIN),))) == OriginsChanged((0,))
    assert cluster.image.origins == {TOPIC: later, PLAIN: ORIGIN}
    assert cluster.image.topics["t"].configs == {}


def test_replacing_all_configs_keeps_the_writer_unless_it_is_named() -> None:
    cluster = mirroring()
    cluster(AlterConfigs(TOPIC, "", (LongConfigChange("retention.ms", "set", "5"),), replace=True, level=5))
    assert cluster.image.topics["t"].configs == {"retention.ms": "5", MIRROR_WRITER: "m"}
    cluster(AlterConfigs(TOPIC, "", (LongConfigChange(MIRROR_WRITER, "delete"),), level=5))
    assert cluster.image.topics["t"].configs == {"retention.ms": "5"}


def test_invalid_changes_are_refused_as_a_whole() -> None:
    cluster, good = mirroring(), OriginChange(PLAIN, "", "m", None)
    cluster(CreateTopic("__schemas", topic_id(3), 1, 3, level=5))
    assert code(cluster(AlterOrigins((good, OriginChange(TOPIC, "m", "a b", None))))) == "INVALID_CONFIG"
    assert code(cluster(AlterOrigins((good, good)))) == "INVALID_REQUEST"
    assert code(cluster(AlterOrigins((good, OriginChange(topic_id(3), "", "m", None))))) == "INVALID_TOPIC_EXCEPTION"
    assert cluster.image.topics["plain"].configs == {}


def test_origins_and_truncations_are_in_snapshots_and_digests_until_their_topic_is_deleted() -> None:
    cluster = mirroring()
    truncate(cluster, 15)
    image = cluster.image
    assert decode_image(encode_image(image)) == image
    images = image, replace(image, origins={}), replace(image, truncations={})
    assert len({each.digest() for each in images}) == 3
    assert all(decode_image(encode_image(each)).digest() == each.digest() for each in images)
    cluster(DeleteTopic(TOPIC))
    assert (cluster.image.origins, cluster.image.truncations) == ({}, {})


def test_only_its_writer_truncates_a_topic_and_only_a_mirrored_one() -> None:
    cluster, own = mirroring(), Truncation(TOPIC, 0, 5)
    before = cluster.image.topics
    assert code(cluster(TruncateMirrored("other", (own,)))) == "POLICY_VIOLATION"
    assert code(cluster(TruncateMirrored("", (Truncation(PLAIN, 0, 5),)))) == "POLICY_VIOLATION"
    assert code(cluster(TruncateMirrored("m", (own, Truncation(PLAIN, 0, 5))))) == "POLICY_VIOLATION"
    assert code(cluster(TruncateMirrored("m", (own, Truncation(TOPIC, 2, 5))))) == "UNKNOWN_TOPIC_OR_PARTITION"
    assert code(cluster(TruncateMirrored("m", (own, own)))) == "INVALID_REQUEST"
    assert (cluster.image.topics, cluster.image.truncations) == (before, {})


def test_the_truncation_of_an_unknown_partition_or_topic_is_refused() -> None:
    cluster = mirroring()
    assert code(cluster(TruncateMirrored("m", (Truncation(TOPIC, 7, 5),)))) == "UNKNOWN_TOPIC_OR_PARTITION"
    refusal = cluster(TruncateMirrored("m", (Truncation("x" * 200, 0, 5),)))
    assert (code(refusal), refusal.message) == ("UNKNOWN_TOPIC_ID", f"there is no topic with id '{'x' * 100}'")


def test_a_truncation_begins_an_epoch_and_lowers_the_fork_offset() -> None:
    cluster = mirroring()
    leader = cluster.partition().leader
    truncate(cluster, 5)
    assert (cluster.partition().leader, cluster.partition().leader_epoch) == (leader, 1)
    assert cluster.image.truncations == {TOPIC: {0: (LogTruncation(1, 5),)}}
    assert cluster.image.origins[TOPIC].forks == (5, 20)


def test_a_truncation_replaces_only_those_to_higher_offsets() -> None:
    cluster = mirroring()
    truncate(cluster, 5)
    assert truncate(cluster, 9) == [(1, 5), (2, 9)]
    assert truncate(cluster, 7) == [(1, 5), (3, 7)]
    assert truncate(cluster, 7, is_reset=True) == [(4, 0)]
    assert [len(truncate(cluster, offset)) for offset in range(1, 20)][-1] == TRUNCATIONS_KEPT
