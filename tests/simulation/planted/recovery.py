"""Bugs in the recovery of a quorum that lost its majority. tests/simulation/recovery.py finds them."""

from typing import Any

from msgspec.structs import replace

from ottla.raft.membership import generations, unsafe_recovery
from ottla.raft.metadata import recovered_image
from ottla.raft.peers.identity import Generation

from .base import Bug, put, put_at, together

_BEGIN = unsafe_recovery.begin_generation


def _names_itself_first(directory: Any, old: Any, endpoint: Any, successor: Any, tag: str) -> Any:
    """The identity names the new log before it exists."""
    identity = directory.identity
    directory.save(replace(identity, generation=Generation(identity.generation.number + 1, tag)))
    directory.identity = identity
    return _BEGIN(directory, old, endpoint, successor, tag)


def _keeps_in_sync(partition: Any, *, change: Any = recovered_image._without_leader) -> Any:
    """The replicas of the old in-sync set may be elected."""
    return replace(change(partition), elr=partition.isr, last_known_leader=partition.leader)


RECOVERY = {
    "generation_not_checked": Bug(
        together(
            put(Generation, "name_of", lambda generation, cluster_id: cluster_id),
            put(generations, "NOTIFY_S", 1e6),  # harmless by itself; these notifications would hide the bug
        ),
        "Nodes of another generation are neither heard nor counted",
        "etcd #13848",
    ),
    "old_nodes_stay": Bug(
        put(generations.KnownQuorum, "learn", lambda known, reported: None),
        "A node of an older generation follows the newer one",
        "etcd #20055",
    ),
    "indexes_reused": Bug(
        put(unsafe_recovery, "INDEX_LEAP", 0),
        "After a recovery no index or broker epoch is given out twice",
        "etcd, --bump-revision",
    ),
    "leader_epochs_reused": Bug(
        put(recovered_image, "EPOCHS_LEAP", 0),
        "After a recovery no leader epoch is given out twice",
        "KIP-101",
    ),
    "named_before_written": Bug(
        together(
            put(unsafe_recovery, "begin_generation", _names_itself_first),
            put_at("ottla.broker.server.unsafe_recovery.begin_generation", _names_itself_first),
        ),
        "An interrupted recovery is done or not done",
        "etcd #20055",
    ),
    "old_in_sync_sets": Bug(
        put(recovered_image, "_without_leader", _keeps_in_sync),
        "In-sync sets of an older image elect nobody",
        "KIP-966",
    ),
}
