"""Bugs to plant, each with a run of the matrix that must catch it."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any

from ottla.broker.keys.key_index import KeyIndex
from ottla.broker.replication.damaged_replicas import DamagedReplicas
from ottla.broker.replication.replica_manager import ReplicaManager
from ottla.log.directory.manager import LogManager
from ottla.log.partition.index_check import IndexCheck
from ottla.log.segment.txn_index import TxnIndex

from ..planted.base import put, put_at
from .cells import Run


def _first_segment_is_start(manager: Any, replica: Any) -> None:
    replica.log.missing_from = None


def _index_is_believed(index: Any) -> bool:
    if not index._storage.exists(index.path):
        index.reset()
    return True


def _three_for_a_disk(replicas: Any, name: Any, *, may: Any = DamagedReplicas._may_set_aside) -> bool:
    return sum(map(len, replicas._found.values())) < 3 and may(replicas, name)


def _only_ends_are_noted(check: Any, batch: Any) -> None:
    check._read_to = batch.next_offset


PLANTED: dict[str, tuple[Callable[[], AbstractContextManager[Any]], Run]] = {
    "first_segment_is_log_start": (
        put(ReplicaManager, "_check_start", _first_segment_is_start),
        Run("clean", "logs/P/N.* first", "delete"),
    ),
    "txn_index_believed": (
        put(TxnIndex, "is_valid", _index_is_believed),
        Run("clean", "logs/P/N.txnindex middle", "empty"),
    ),
    "segment_is_a_gap": (
        put_at("ottla.log.partition.recovery._Recovery._gap_before", lambda recovery, number: None),
        Run("clean", "logs/P/N.log middle", "delete"),
    ),
    "indexes_not_scrubbed": (
        put(IndexCheck, "note", _only_ends_are_noted),
        Run("clean", "logs/P/N.timeindex first", "cut-between"),
    ),
    "three_copies_for_a_disk": (
        put(DamagedReplicas, "_may_set_aside", _three_for_a_disk),
        Run("clean", "logs/P/N.log middle", "flip"),
    ),
    "lost_log_starts_ignored": (
        put(LogManager, "lacks_log_starts", False),
        Run("last", "logs/log-start-offset-checkpoint", "delete"),
    ),
    "key_runs_have_gaps": (
        put(KeyIndex, "_matching", lambda index, runs: sorted(runs, key=lambda run: run.extent.start)),
        Run("clean", "logs/P/ID.N.keys first", "delete"),
    ),
    "damaged_raft_log_stays": (
        put_at("ottla.broker.node.check_quorum_files", lambda directory, formed: None),
        Run("clean", "raft/wal/N.wal last", "flip"),
    ),
}
