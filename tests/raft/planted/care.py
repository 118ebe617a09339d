"""Bugs in quorum roles, recoveries, clusters of two releases, backups and damaged logs."""

from functools import partial
from typing import Any
from unittest import mock

from ottla.backup.create import RetentionHold
from ottla.broker.replication.damaged_replicas import DamagedReplicas
from ottla.log.model import TopicPartition
from ottla.raft.consensus.snapshot_manager import SnapshotManager
from ottla.raft.consensus.transport import RaftTransport
from ottla.raft.membership import unsafe_recovery
from ottla.raft.metadata import broker_decisions, recovered_image, state_machine, topic_decisions
from ottla.raft.metadata.decision import refuse
from tests.simulation.planted.base import put, put_at
from tests.simulation.planted.recovery import RECOVERY

from ..mixed_releases import live_beside_first_release
from ..recovered_metadata import live_through_recovery
from ..whole_nodes import live_through_restore, live_with_damage, live_with_old_generation, live_with_quorum_roles
from .base import Bug

_FOLLOW = RaftTransport.follow


def _peers_only_grow(transport: Any, peers: Any) -> None:
    """Add new peers, and forget none."""
    _FOLLOW(transport, {**transport._peers, **peers})


def _known_peer_keeps_address(transport: Any, peers: Any) -> None:
    """Compare the peers by their ids alone."""
    _FOLLOW(transport, {node_id: transport._peers.get(node_id, peer) for node_id, peer in peers.items()})


async def _leave_and_tidy(snapshot_manager: Any, *, leave: Any = SnapshotManager.leave, **how: Any) -> None:
    """Remove the log of a node that has become an observer, and with it the term and the vote."""
    await leave(snapshot_manager, **how)
    for name in ("wal", "snapshots"):
        snapshot_manager._storage.remove_tree(snapshot_manager._directory / name)
    snapshot_manager._storage.remove(snapshot_manager._directory / "wal.made")


def _other_words(context: Any, body: Any) -> Any:
    """Improve the wording of one refusal."""
    decision = broker_decisions.unfence(context, body)
    if "is draining" in getattr(decision.result, "message", ""):
        return refuse("INVALID_REQUEST", f"node {body.broker_id} is stopping; start it again")
    return decision


def _refused_like_any_command(context: Any, command: Any, *, decide: Any = state_machine._decide_body) -> Any:
    """Refuse a command of a later level where all others are decided, so that its result is stored."""
    if _LEVEL_OF(command.body) > context.image.feature_level:
        return refuse("INVALID_REQUEST", state_machine.UNKNOWN_COMMAND)
    return decide(context, command)


_LEVEL_OF = state_machine.level_of


async def _records_first(
    keeping: Any, ms: int, partitions: Any, renewed: Any, *, choose: Any = RetentionHold._try_to_choose
) -> Any:
    """Ask for the ends of the topics before those of the groups' offsets."""
    return await choose(keeping, ms, partitions[::-1], renewed)


async def _set_aside_at_once(
    replicas: Any, key: Any, error: Any, epoch: Any, *, bring_back: Any = DamagedReplicas._bring_back
) -> None:
    """Set a damaged log aside without asking whether another replica leads."""
    manager = replicas._manager
    if key not in replicas._set_aside and manager.local in manager.image.partition(*key).offline:
        name = TopicPartition(manager.image.topic_by_id(key.topic_id).name, key.partition)
        await manager.run_blocking(lambda: manager.logs.quarantine_log(name, key.topic_id, error))
        replicas._set_aside.add(key)
    await bring_back(replicas, key, error, epoch)


_voter_manager, _recovery = partial(Bug, live_with_quorum_roles), partial(Bug, live_through_recovery)
_ONCE = "After a recovery no {} is given out twice"

CARE = {
    "removed_voter_dialled": _voter_manager(
        put(RaftTransport, "follow", _peers_only_grow), "A removed voter is dialled no more"
    ),
    "old_address_dialled": _voter_manager(
        put(RaftTransport, "follow", _known_peer_keeps_address), "A voter's new address replaces its old one"
    ),
    "observer_forgets_its_vote": _voter_manager(
        put(SnapshotManager, "leave", _leave_and_tidy), "A removed voter that returns has its old term and vote"
    ),
    "indexes_reused": _recovery(RECOVERY["indexes_reused"].plant, _ONCE.format("index or broker epoch")),
    "terms_reused": _recovery(put(unsafe_recovery, "TERM_LEAP", 0), _ONCE.format("term")),
    "leader_epochs_reused": _recovery(RECOVERY["leader_epochs_reused"].plant, _ONCE.format("epoch of a partition")),
    "added_partition_begins_at_zero": _recovery(
        put(topic_decisions, "first_epoch", lambda image: 0), _ONCE.format("epoch of an added partition")
    ),
    "node_ids_reused": _recovery(put(recovered_image, "NODE_IDS_LEAP", 0), _ONCE.format("node id")),
    "producer_ids_reused": _recovery(put(recovered_image, "PRODUCER_IDS_LEAP", 0), _ONCE.format("producer id")),
    "generation_not_checked": Bug(live_with_old_generation, *RECOVERY["generation_not_checked"][:2]),
    "old_nodes_stay": Bug(live_with_old_generation, *RECOVERY["old_nodes_stay"][:2]),
    "named_before_written": _recovery(*RECOVERY["named_before_written"][:2]),
    "old_in_sync_sets": _recovery(*RECOVERY["old_in_sync_sets"][:2]),
    "refusal_reworded": Bug(
        live_beside_first_release,
        put(state_machine, "unfence", _other_words),
        "Two releases refuse a command in the same words, so that their digests agree",
    ),
    "early_command_remembered": Bug(
        live_beside_first_release,
        lambda: mock.patch.multiple(state_machine, level_of=lambda body: 1, _decide_body=_refused_like_any_command),
        "A command of a later level leaves no trace, as in a release that does not know it",
    ),
    "records_copied_before_offsets": Bug(
        live_through_restore,
        put(RetentionHold, "_try_to_choose", _records_first),
        "No restored group has an offset beyond its restored records",
    ),
    "restored_batches_keep_epochs": Bug(
        live_through_restore,
        put_at("ottla.broker.replication.replica.in_epoch", lambda data, epoch: bytearray(data)),
        "No batch of a restored partition has a later epoch than the partition",
    ),
    "last_copy_set_aside": Bug(
        live_with_damage,
        put(DamagedReplicas, "_bring_back", _set_aside_at_once),
        "A damaged copy is fetched anew only while another one is in sync",
    ),
}
