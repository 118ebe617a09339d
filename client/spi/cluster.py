"""SDK internals for Streams and Connect: a group consumer's offsets and backlog, heartbeats, and permissions."""

from ottla.protocol.addresses import Address
from ottla.protocol.subscriptions import MemberSubscription

from ..administration.group_admin import group_if_any, set_commits
from ..administration.permissions import Need, check_permission, require_all
from ..administration.requests import grow_copy
from ..cluster.connect_options import DEFAULT_SERVERS, default_servers
from ..cluster.grants import grants_hint, refused_need
from ..cluster.metadata import matching
from ..cluster.moves import Move, OnMove
from ..cluster.succession import ClusterReplaced
from ..consume.offsets import offset_at_time, partition_offset, partition_starts
from ..consume.options import check_rack
from ..group.assignors import Assignment, CooperativeStickyAssignor, TopicPartition
from ..group.commits import commits_of, fetch_group_commits, partitions_with_offsets
from ..group_consumer import (
    check_tombstones,
    commit_with_metadata,
    decide_commits,
    delay_fetches,
    end_at_move,
    fetch_commits,
    fetch_topic_commits,
    finished_offsets,
    hand_records_on,
    has_backlog,
    has_unfinished,
    is_at_end,
    last_commit,
    leader_epoch_before,
    past_markers,
    resume_expired_offsets,
    stable_offsets,
    topic_id_of,
    uncommitted_offsets,
)
from .heartbeats import send_heartbeat

__all__ = [
    "group_if_any",
    "DEFAULT_SERVERS",
    "default_servers",
    "Address",
    "Assignment",
    "ClusterReplaced",
    "CooperativeStickyAssignor",
    "MemberSubscription",
    "refused_need",
    "grants_hint",
    "Move",
    "OnMove",
    "Need",
    "TopicPartition",
    "check_permission",
    "check_rack",
    "check_tombstones",
    "commit_with_metadata",
    "commits_of",
    "decide_commits",
    "delay_fetches",
    "end_at_move",
    "fetch_commits",
    "fetch_group_commits",
    "fetch_topic_commits",
    "finished_offsets",
    "grow_copy",
    "hand_records_on",
    "has_backlog",
    "has_unfinished",
    "is_at_end",
    "last_commit",
    "leader_epoch_before",
    "matching",
    "offset_at_time",
    "partition_offset",
    "partition_starts",
    "partitions_with_offsets",
    "past_markers",
    "require_all",
    "resume_expired_offsets",
    "send_heartbeat",
    "set_commits",
    "stable_offsets",
    "topic_id_of",
    "uncommitted_offsets",
]
