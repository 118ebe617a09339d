"""The interfaces through which a node uses disk, clock, randomness, network and threads. Tests replace them."""

import asyncio
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import TYPE_CHECKING, TypeVar

from ottla.common.cluster_clock import ClusterClock
from ottla.common.randomness import RandomSource
from ottla.common.scheduling import RunBlocking, Submit
from ottla.common.system import lower_priority, schedule_as_batch
from ottla.log.environment.storage import Storage
from ottla.raft.peers.session import PeerSession, PeerTls

from ..tls.certificates import Certificates
from .file_budget import Budgets
from .sync_threads import SyncThreads

if TYPE_CHECKING:
    from ottla.objects.store import RemoteStore


@dataclass(frozen=True, slots=True)
class Environment:
    """One node's disk, clock, random source, HTTP session and thread pools."""

    storage: Storage
    clock: ClusterClock
    rng: RandomSource
    session: PeerSession
    run_for_raft: RunBlocking  # one call at a time: only for the Raft log
    run_for_logs: RunBlocking
    run_for_schemas: RunBlocking
    budgets: Budgets
    set_log_level: Callable[[str], None] = lambda level: None  # sets it for the whole process
    certificates: Certificates | None = None  # None: this node cannot use TLS
    peer_tls: PeerTls | None = None
    run_for_reads: RunBlocking | None = None  # None: reads of logs block
    remote_store: "RemoteStore | None" = None
    run_for_remote: RunBlocking | None = None  # reads the segments that are uploaded; None: ``run_for_logs``
    cpu_s: Callable[[], float] = lambda: 0.0  # the CPU time that the process has used
    run_for_history: RunBlocking | None = None  # one call at a time; None: ``run_for_logs``
    run_for_syncs: RunBlocking | None = None  # those that a topic's flush settings demand; None: ``run_for_logs``
    commit_threads: tuple[Submit, Submit] | None = None  # for segments, and for journals; None: ``run_for_syncs``


# --- Thread pools -----------------------------------------------------------------------------------------------------
# Blocking disk work runs there, so that it does not stall the event loop.

T = TypeVar("T")

LOG_WORKERS = 2
SYNC_WORKERS = 8
"""Threads of each pool for syncs that a topic demands. On a slow disk, the periodic syncs keep the log pool busy."""
READ_WORKERS = 2
"""Threads that load what readers miss in the page cache. With a pool of their own, reads and syncs never delay each
other."""
SCHEMA_WORKERS = 2
UPLOAD_WORKERS = 2


class Executors:
    """A node's threads for blocking work: one each for the Raft log and the history, and pools for the rest."""

    def __init__(self, sync_threads: Callable[[int, str], SyncThreads] = SyncThreads) -> None:
        self._raft = ThreadPoolExecutor(1, "raft-wal")
        self._logs = ThreadPoolExecutor(LOG_WORKERS, "log")
        self._flushes = ThreadPoolExecutor(SYNC_WORKERS, "flush")
        # The journals have threads of their own, so that small writes do not wait behind large ones.
        self.segments, self.journals = sync_threads(SYNC_WORKERS, "sync"), sync_threads(SYNC_WORKERS, "journal")
        self._reads = ThreadPoolExecutor(READ_WORKERS, "read", initializer=lower_priority)
        self._schemas = ThreadPoolExecutor(SCHEMA_WORKERS, "schemas")
        self._uploads = ThreadPoolExecutor(UPLOAD_WORKERS, "upload", initializer=schedule_as_batch)
        self._history = ThreadPoolExecutor(1, "history")

    def run_for_raft(self, call: Callable[[], T]) -> Awaitable[T]:
        return asyncio.get_running_loop().run_in_executor(self._raft, call)

    def run_for_logs(self, call: Callable[[], T]) -> Awaitable[T]:
        return asyncio.get_running_loop().run_in_executor(self._logs, call)

    def run_for_syncs(self, call: Callable[[], T]) -> Awaitable[T]:
        return asyncio.get_running_loop().run_in_executor(self._flushes, call)

    def run_for_reads(self, call: Callable[[], T]) -> Awaitable[T]:
        return asyncio.get_running_loop().run_in_executor(self._reads, call)

    def run_for_schemas(self, call: Callable[[], T]) -> Awaitable[T]:
        """Run ``call`` in one of the registry's threads, where it delays no disk work."""
        return asyncio.get_running_loop().run_in_executor(self._schemas, call)

    def run_for_uploads(self, call: Callable[[], T]) -> Awaitable[T]:
        """Run ``call`` in one of the threads that read segments for the remote store."""
        return asyncio.get_running_loop().run_in_executor(self._uploads, call)

    def run_for_history(self, call: Callable[[], T]) -> Awaitable[T]:
        return asyncio.get_running_loop().run_in_executor(self._history, call)

    def stop(self) -> None:
        """Wait for the running calls, then end all threads. Blocks."""
        self._history.shutdown(wait=True, cancel_futures=True)
        self._schemas.shutdown(wait=True, cancel_futures=True)
        self._uploads.shutdown(wait=True, cancel_futures=True)
        self._reads.shutdown(wait=True, cancel_futures=True)
        self._flushes.shutdown(wait=True, cancel_futures=True)
        self.segments.shutdown()
        self.journals.shutdown()
        self._logs.shutdown(wait=True)
        self._raft.shutdown(wait=True)
