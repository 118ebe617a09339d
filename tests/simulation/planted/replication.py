"""Bugs in replication: in the replicas' records, the high watermark and the epochs."""

from typing import Any

from ottla.broker.replication.replica import Replica, read_data
from ottla.broker.replication.replica_manager import ReplicaManager
from ottla.broker.replication.replica_roles import InSyncReplicas, PartitionFollower, PartitionLeader
from ottla.broker.replication.replica_session import ReplicaSession
from ottla.log.config import LogConfig
from ottla.log.model import Offset

from .base import Bug, put, put_at, together


def _ack_early(leader: PartitionLeader) -> bool:
    risen = leader.log_end > leader.high_watermark
    leader.high_watermark = leader.log_end
    return risen


def _below_min_insync(leader: PartitionLeader) -> bool:
    ends = [leader.followers[replica].log_end for replica in leader.isr.maximal if replica != leader.local]
    candidate = min((end for end in ends if end is not None), default=leader.log_end)
    if None in ends or candidate <= leader.high_watermark:
        return False
    leader.high_watermark = candidate
    return True


def _any_acks(leader: PartitionLeader) -> bool:
    return True


def _to_log_end(replica: Replica, asked: Any, max_bytes: int, limit: Offset, *more: Any) -> Any:
    return read_data(replica, asked, max_bytes, replica.log.log_end_offset, *more)


def _to_high_watermark(replica: Replica, state: Any, *, follow: Any = Replica.follow) -> None:
    follow(replica, state)
    if replica.high_watermark < replica.log.log_end_offset:
        replica.log.truncate_to(replica.high_watermark)


_continue: Any = getattr(ReplicaSession, "_continue", None)  # compiled nodes import this too, and lack C methods


def _fetch_counts_after_append(session: ReplicaSession, entry: Any, *position: Any) -> None:
    _continue(session, entry, *position)
    entry.replica.follower_fetched(session.follower, entry.leader.log_end, session.clock)


def _committed_as_asked(isr: InSyncReplicas, members: Any, *, ask: Any = InSyncReplicas.propose) -> None:
    ask(isr, members)
    isr.committed = members


def _caught_up(leader: PartitionLeader, replica: Any) -> bool:
    follower = leader.followers[replica]
    return follower.live and follower.log_end is not None


def _whoever_asks(replica: Replica, epoch: Any) -> PartitionLeader:
    return replica.require_leader()


def _leads_on(
    manager: ReplicaManager,
    replica: Replica,
    topic: Any,
    state: Any,
    config: Any,
    *,
    apply: Any = ReplicaManager._apply_state,
) -> None:
    if replica.leader is None or state.leader in (None, manager.local):
        apply(manager, replica, topic, state, config)


def _unbounded_high_watermark(
    replica: Replica, batches: Any, committed: Any, *more: Any, replicate: Any = Replica.replicate
) -> None:
    replicate(replica, batches, committed, *more)
    replica._high_watermark = committed


REPLICATION = {
    "ack_before_sync": Bug(
        together(
            put(Replica, "held", lambda replica: replica.log.log_end_offset),
            put(Replica, "is_durable", property(lambda replica: True)),
        ),
        "Under flush=ack a record counts once it is durable",
        "Kafka flush.messages=1",
    ),
    "unsynced_by_default": Bug(
        put(LogConfig, "flushes_before_ack", property(lambda config: False)),
        "With default settings, an acknowledged record survives a power cut of all nodes",
        "Jepsen on NATS",
    ),
    "ack_early": Bug(
        put(PartitionLeader, "_advance", _ack_early), "An acknowledged record is on every in-sync replica", "KIP-497"
    ),
    "below_min_insync": Bug(
        together(
            put(PartitionLeader, "_advance", _below_min_insync),
            put(PartitionLeader, "enough_replicas", _any_acks),
        ),
        "Nothing is committed, nor an acks=all write taken, below min.insync.replicas",
        "KIP-966",
    ),
    "read_past_high_watermark": Bug(
        put_at("ottla.broker.replication.replica.read_data", _to_log_end),
        "A consumer sees only records below the high watermark",
        "Kafka design, replication",
    ),
    "no_maximal_isr": Bug(
        put(InSyncReplicas, "maximal", property(lambda isr: isr.committed)),
        "A replica proposed for the ISR counts as a member until the answer is known",
        "KIP-497",
    ),
    "isr_counted_before_committed": Bug(
        put(InSyncReplicas, "propose", _committed_as_asked),
        "An ISR change counts once the quorum has committed it",
        "KIP-497",
    ),
    "isr_joins_behind": Bug(
        put(PartitionLeader, "_has_caught_up", _caught_up),
        "A replica joins the ISR only at or above the high watermark and the start of the leader's epoch",
        "KIP-279, KIP-497",
    ),
    "truncate_to_high_watermark": Bug(
        put(Replica, "follow", _to_high_watermark),
        "A follower truncates by epochs, never to its high watermark",
        "KIP-101",
    ),
    "no_divergence_check": Bug(
        put_at("ottla.broker.replication.replica_session.check_position", lambda replica, asked: None),
        "A leader compares a follower's epochs, not only its offsets",
        "KIP-320",
    ),
    "sent_is_held": Bug(
        put(ReplicaSession, "_continue", _fetch_counts_after_append),
        "A follower's fetch offset acknowledges records; sending them does not",
        "Kafka design, replication",
    ),
    "truncate_to_zero_epoch": Bug(
        put(PartitionFollower, "_common_end", staticmethod(lambda result, log_end, _: Offset(log_end))),
        "A diverging follower truncates to the largest common epoch",
        "KIP-279",
    ),
    "acks_survive_epochs": Bug(
        put(Replica, "_fail_waiters", lambda replica: None),
        "An acknowledgement belongs to one leader epoch",
        "KIP-101",
    ),
    "no_epoch_fencing": Bug(
        together(
            put_at("ottla.broker.replication.replica_session.check_epoch", _whoever_asks),
            put_at("ottla.broker.replication.replica.check_epoch", _whoever_asks),
        ),
        "A fetch of another leader epoch is refused",
        "KIP-320",
    ),
    "deposed_leads_on": Bug(
        put(ReplicaManager, "_apply_state", _leads_on),
        "A leader stops leading when a newer epoch names another one",
        "KIP-101",
    ),
    "lease_not_rechecked": Bug(
        put(ReplicaManager, "is_current", lambda manager, replica, epoch: True),
        "A leader acknowledges only while the newest image names its epoch",
        "etcd #20418",
    ),
    "high_watermark_unbounded": Bug(
        put(Replica, "replicate", _unbounded_high_watermark),
        "The high watermark never passes the end of the log, not even after a truncation",
        "Kafka design, replication",
    ),
    "latest_before_epoch_start": Bug(
        put(PartitionLeader, "latest_is_known", property(lambda leader: True)),
        "A new leader reports no latest offset before it knows all records committed before it",
        "KIP-207",
    ),
}
