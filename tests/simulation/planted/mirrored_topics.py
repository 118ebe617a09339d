"""Bugs in the nodes' handling of mirrored topics."""

from typing import Any

from msgspec.structs import replace

from ottla.broker.replication.log_configs import log_config
from ottla.broker.replication.mirror_truncations import MirrorTruncations
from ottla.broker.replication.replica import Replica
from ottla.broker.replication.replica_manager import ReplicaManager
from ottla.broker.replication.replica_roles import PartitionLeader
from ottla.log.partition.partition_log import PartitionLog
from ottla.raft.metadata.image import MetadataImage

from .base import Bug, put, put_at

_TRUNCATIONS_OF, _IS_DUE = MetadataImage.truncations_of, MirrorTruncations.is_due


def _any_marker(replica: Replica, marker: Any, *, raises_epoch: bool) -> Any:
    leader = replica.require_leader()
    end = replica.log.append_marker(marker, leader.leader_epoch, raises_epoch=raises_epoch)
    replica._note_growth(leader)
    return end


def _with_retention(image: Any, topic: Any, broker: Any) -> Any:
    plain = replace(topic, configs=topic.configs | {"mirror.writer": ""})
    return replace(log_config(image, plain, broker), mirror_writer=topic.mirror_writer)


def _only_if_it_had_a_role(self: MirrorTruncations, replica: Replica) -> bool:
    return replica.leader_epoch >= 0 and _IS_DUE(self, replica)


def _by_mark_alone(self: MirrorTruncations, replica: Replica) -> Any:
    truncations = self._manager.image.truncations_of(replica.topic_id, replica.partition)
    return [each for each in truncations if each.leader_epoch > replica.truncated_epoch]


async def _no_checkpoint(self: MirrorTruncations) -> None:
    pass


_TOPICS, _TRUNCATIONS = "broker/replication/replica.py", "broker/replication/mirror_truncations.py"
MIRRORED_TOPICS = {
    "mirror_takes_markers": Bug(put(Replica, "append_marker", _any_marker), "A mirrored log takes no marker", _TOPICS),
    "mirror_expires": Bug(
        put_at("ottla.broker.replication.replica_manager.log_config", _with_retention),
        "A mirrored log has no retention of its own",
        _TOPICS,
    ),
    "compacts_above_fork": Bug(
        put(ReplicaManager, "fork_of", lambda *_: None), "A record above the fork replaces no older one", _TOPICS
    ),
    "uploads_above_fork": Bug(
        put(ReplicaManager, "fork_of", lambda *_: None), "A record above the fork is not uploaded", _TOPICS
    ),
    "empty_start_acked_early": Bug(
        put(PartitionLeader, "all_start_at", lambda *_: True),
        "The start of an empty log is confirmed when the in-sync replicas have it",
        "broker/api/mirror_append.py",
    ),
    "empty_follower_stays_ahead": Bug(
        put_at("ottla.broker.replication.replica_fetcher._is_empty_ahead", lambda *_: False),
        "An empty follower goes back to its leader's start",
        "broker/replication/replica_fetcher.py",
    ),
    "fenced_mirror_commits": Bug(
        put_at("ottla.broker.api.groups.writer_error", lambda *_: None),
        "Only a topic's present writer changes the progress of groups",
        "broker/api/groups.py",
    ),
    "only_last_truncation": Bug(
        put(MetadataImage, "truncations_of", lambda *arguments: _TRUNCATIONS_OF(*arguments)[-1:]),
        "A replica applies every truncation that it has missed",
        _TRUNCATIONS,
    ),
    "absent_replica_not_truncated": Bug(
        put(MirrorTruncations, "is_due", _only_if_it_had_a_role),
        "A replica that was away is truncated before its first role",
        _TRUNCATIONS,
    ),
    "truncation_keeps_checkpoints": Bug(
        put(MirrorTruncations, "_checkpoint", _no_checkpoint),
        "The checkpoints are written before a truncated replica takes a role",
        _TRUNCATIONS,
    ),
    "truncation_repeated": Bug(
        put(PartitionLog, "marked_truncation", lambda _: -1), "A truncation is applied once", _TRUNCATIONS
    ),
    "truncation_of_later_epochs": Bug(
        put(MirrorTruncations, "_unapplied", _by_mark_alone),
        "A truncation removes no record of its own epoch or a later one",
        _TRUNCATIONS,
    ),
}
