"""Tiered storage on one node, as Kafka's RemoteLogManager. It exists once the node has a store, or the cluster has one.

A partition's ``RemotePointer`` in the metadata image alone defines its *parts*, the store's objects with its records.
``attach`` gives each log its pointer. A periodic pass then starts each partition's due job, one at a time:

    any replica   rebuild   it drops its log and begins at the remote end: a follower that is far behind, or a replica
                            that was elected although its log does not continue the store
                  epochs    it reads the leader epochs of remote records, if a power cut has destroyed their file
    elected       adopt     after a recovery of the quorum, it extends the pointer over newer parts before it leads
    leader        sweep     it reconciles the store's objects with the pointer: after its election, a failed upload
                            or a listing with unknown parts, and a day later
                  expire, upload
                  give up   it schedules the deletion of the parts of a topic whose tiering was turned off

Only the deletion of expired parts runs concurrently with these jobs, so that uploads continue if the store refuses
deletions. All other objects are deleted after a grace period (deletions.py).

Each replica deletes its own segments once they are uploaded (cleaning/log_cleaner.py). Trims do not wait for a job
or for the store. Nor does retention, if it can decide without reading the footer of a part.

Invariants:

* An offset in the store never gets another record: no replica leads whose log does not continue the store.
* Writes and local reads never wait for the store, and the event loop never does.
* An idle partition causes no request, except for one sweep after an election and another a day later.
  A node lists the notes of delayed deletions once a day, and the quorum's leader polls the claims (claims.py).
* A node sends at most one command a second with the updates of all its partitions.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import NamedTuple

import structlog
from msgspec.structs import replace

from ottla.common.backoff import Backoff
from ottla.common.cluster_clock import expiry_ms
from ottla.common.scheduling import in_turns
from ottla.common.tasks import wait_at_most
from ottla.log.environment.page_cache import ReadPending
from ottla.log.errors import LogError
from ottla.log.model import LeaderEpoch, Offset, TopicId, TopicIdPartition
from ottla.log.partition.leader_epochs import decode_epochs
from ottla.log.remote.block_cache import BlockCache
from ottla.log.remote.builder import has_source
from ottla.log.remote.lifecycle import Retention, continues_store, is_far_behind
from ottla.log.remote.part import partition_folder, topic_folder
from ottla.log.remote.reader import RemoteAccess, RemoteLog
from ottla.log.remote_pointer import NO_POINTER, RemotePointer
from ottla.log.segment.producer_snapshot import decode_snapshot
from ottla.objects.store import StoreError
from ottla.protocol.remote_storage import RemoteStoreDescription
from ottla.raft.metadata.commands import (
    MAX_PARTITIONS_AT_ONCE,
    Body,
    PointerUpdate,
    ReportRemoteStore,
    UpdateRemotePointers,
)
from ottla.raft.metadata.image import MetadataImage
from ottla.raft.metadata.results import CommandResult, PartitionsChanged
from ottla.raft.metadata.versioned_map import changed_keys

from ..replication.replica import Replica
from ..replication.replica_manager import ReplicaManager
from ..resources.background_tasks import BackgroundTasks
from ..resources.environment import Environment
from ..settings import Settings
from .claims import StoreClaim
from .deletions import DelayedDeletions
from .leader_jobs import JobContext, LeaderJobs, SweepNeeded, UpdateRefused
from .store_client import FIRST_RETRY_S, StoreClient

log = structlog.get_logger(__name__)

PASS_S, REPLICAS_PER_S = 0.5, 2_000
"""The pause between passes is PASS_S, plus one second for every REPLICAS_PER_S replicas."""
COMMAND_S = 1.0
DELAYED_SWEEP_S = 24 * 3600.0
"""A sweep is repeated after this time, because a write that has timed out may complete much later."""
RETRY_S_MAX = 16.0
JOBS_MAX = {"upload": 2, "rebuild": 8, "epochs": 8, "adopt": 8, "sweep": 8, "expire": 4, "give up": 4, "delete": 2}
RESUME_S = 20.0
CACHE_BYTES_MAX, CACHE_FRACTION, FOOTERS_FRACTION = 128 << 20, 4, 8
"""The cache takes 1/CACHE_FRACTION of the memory budget, up to the maximum. Footers get 1/FOOTERS_FRACTION of that."""


_Slot = tuple[Replica, bool]
"""The key of a running job: its replica, and whether it deletes expired parts. So a deletion runs beside other jobs."""


class _DelayedSweep(NamedTuple):
    """A repeated search of the store, for uploads that timed out but completed after the first search."""

    due_s: float
    first_number: int


class _ExpiredParts(NamedTuple):
    """The parts numbered below ``below_number``, which have expired. They may be deleted from ``due_s`` on."""

    below_number: int
    due_s: float
    purged_ms: int | None = None  # of a trim for good, for which the grace period of a take-over does not apply


@dataclass(slots=True, eq=False)
class _Leadership:
    """The tiered-storage state of a partition that this node leads, for one leader epoch."""

    jobs: LeaderJobs
    # False while the store may have parts that the pointer lacks, as after an election or a failed upload. No upload
    # starts until a sweep has looked for them.
    is_swept: bool = False
    is_resumed: bool = False  # the operator has chosen this log, so the next sweep gives up diverged parts
    sweep_from: int = 0  # uploads that fail from now on have this number or a higher one
    delayed_sweeps: list[_DelayedSweep] = field(default_factory=list)  # at most two, in the order of their times
    expired: _ExpiredParts | None = None
    purged_ms: int | None = None  # of the last trim for good whose parts are deleted
    retained_s: float = -float("inf")  # when retention was last checked
    wanted_start: Offset = field(default=Offset(0))  # the log start offset that was last sent to the quorum
    has_aligned: bool = False  # see ``_align_start``
    waiting_s: float | None = None  # since when records wait for their upload

    def is_sweep_due(self, now_s: float) -> bool:
        """Return whether it is time to search the store for uploaded parts that the metadata does not record."""
        if not self.is_swept or self.is_resumed:
            return True
        return bool(self.delayed_sweeps) and now_s >= self.delayed_sweeps[0].due_s


def _lacks_epochs(replica: Replica) -> bool:
    """Return whether a log has lost the leader epochs of its remote records, and can read them from the store.

    The epochs cannot be read while the log's pointer is so old that it ends before the local segments begin.
    """
    return replica.log.lacks_remote_epochs and replica.log.local_start_offset <= replica.pointer.end_offset


def _align_start(replica: Replica, state: _Leadership) -> None:
    """After tiering was turned off, remove the uploaded records that a follower's disk lacks from the leader's log.

    They would otherwise leave the topic when that follower is elected, perhaps after their parts have been deleted.
    """
    if not replica.pointer.is_detached or replica.log.config.is_tiered:
        return
    latest = max((start for _, start in replica.require_leader().log_starts()), default=Offset(0))
    start, before = min(latest, replica.pointer.end_offset, replica.high_watermark), replica.log.log_start_offset
    if start <= before:
        return
    replica.raise_start(start)
    if not state.has_aligned:  # later, followers may only be ahead with their retention
        state.has_aligned = True
        hint = f"A follower lacks them. In the grace period: ottla remote undelete {replica.name.topic} --as NAME"
        log.warning("remote.records_left", partition=str(replica.name), start=before, end=start, hint=hint)


class RemoteLogManager:
    """Runs tiered storage for all replicas of a node.

    ``execute`` sends a command to the controller, and waits without a timeout until this node's image reflects it.
    ``delete_local`` applies the local retention of a replica.
    """

    def __init__(
        self,
        manager: ReplicaManager,
        environment: Environment,
        settings: Settings,
        *,
        execute: Callable[[Body], Awaitable[CommandResult]],
        catch_up: Callable[[], Awaitable[object]],
        leads_quorum: Callable[[], bool],
        delete_local: Callable[[Replica], Awaitable[None]],
    ) -> None:
        self._manager = manager
        self._execute = execute
        self._delete_local = delete_local
        self._now_s = manager.clock.monotonic
        self._retention_check_s = settings.log_retention_check_interval_ms / 1000
        self._started_s = self._now_s()
        self.store = StoreClient(environment.remote_store, manager, environment.rng)
        self._memory = memory = environment.budgets.memory
        size = min(CACHE_BYTES_MAX, memory.limit // CACHE_FRACTION)
        footers, blocks = (
            BlockCache(capacity, self._now_s, memory.reservation("remote").hold)
            for capacity in (size // FOOTERS_FRACTION, size - size // FOOTERS_FRACTION)
        )
        store = self.store
        self._access = RemoteAccess(
            store.read_for_reader, footers, blocks, store.note_damage, store.list_for_reader, store.leftovers_for_reader
        )
        location = environment.storage.location_of(Path(settings.data))
        self._claim = StoreClaim(manager, store, location, catch_up=catch_up, leads_quorum=leads_quorum)
        self.deletions = DelayedDeletions(
            manager,
            self.store,
            self._claim,
            self._access,
            grace_ms=settings.remote_delete_grace_ms,
            delayed_sweep_s=DELAYED_SWEEP_S,
            execute=execute,
            catch_up=catch_up,
            leads_quorum=leads_quorum,
        )
        run_blocking = environment.run_for_remote or environment.run_for_logs
        part_bytes = settings.remote_part_bytes
        self._context = JobContext(
            manager,
            self.store,
            self.deletions,
            self._access,
            environment.storage,
            environment.rng,
            run_blocking,
            self._commit,
            part_bytes,
        )
        self._tasks = BackgroundTasks(lambda error: manager.on_bug(error))
        self._leaderships: dict[Replica, _Leadership] = {}
        self._elected: dict[Replica, LeaderEpoch] = {}  # elected leaders that may not lead yet: see ``may_lead``
        self._jobs: dict[_Slot, str] = {}
        self._retries: dict[_Slot, tuple[float, Backoff]] = {}
        self._offloaded: dict[Replica, None] = {}  # replicas whose pointers have changed since the last pass
        self._updates: list[tuple[PointerUpdate, asyncio.Future[str]]] = []
        self._has_updates, self._wake = asyncio.Event(), asyncio.Event()

    # --- called by the replica manager -------------------------------------------------------------------------------

    def image_changed(self, before: MetadataImage, image: MetadataImage) -> None:
        """Give each log its ``RemotePointer`` if that has changed between these two metadata images."""
        if before.remote.store_id != image.remote.store_id:
            self.store.recheck()
        old, new = before.remote.pointers, image.remote.pointers
        for topic_id in changed_keys(old, new):
            for number in changed_keys(old.get(topic_id, {}), new.get(topic_id, {})):
                if (replica := self._manager.find(TopicIdPartition(topic_id, number))) is not None:
                    self.attach(replica)

    def attach(self, replica: Replica) -> None:
        """Give a replica's log its ``RemotePointer`` from the newest metadata image."""
        pointer, replica.trim_remote = self._pointer(replica), self.trim
        if pointer is not NO_POINTER and pointer is not replica.pointer:
            remote = RemoteLog(self._access, self._folder(replica), pointer) if pointer.has_records else None
            replica.set_pointer(pointer, remote)
            self._offloaded[replica] = None
            if pointer.is_detached:
                replica.on_deletion(replica)  # which stores the log's new start, and reports it to the leader
            self._wake.set()

    def may_lead(self, replica: Replica, epoch: LeaderEpoch) -> bool:
        """Return whether an elected replica may lead now, because its log verifiably continues the uploaded records.

        If not, the replica waits, and its role is applied again once it may lead.
        """
        pointer = self._pointer(replica)
        if not pointer.is_unverified and continues_store(replica.log, pointer):
            self._elected.pop(replica, None)
            return True
        if self._elected.get(replica) != epoch:
            log.warning("remote.leader_waits", partition=str(replica.name), log_end=replica.log.log_end_offset)
        self._elected[replica] = epoch
        self._wake.set()
        return False

    def trim(self, replica: Replica, offset: Offset) -> None:
        """As a partition's leader, ask the quorum to raise the log start offset. It applies once that is committed."""
        leadership = self._leadership(replica)
        if offset > max(leadership.wanted_start, replica.log.log_start_offset):
            leadership.wanted_start = offset
            self._queue(replace(leadership.jobs.update(), start_offset=offset))

    def _pointer(self, replica: Replica) -> RemotePointer:
        return self._manager.image.remote.pointer(replica.topic_id, replica.partition)

    def _folder(self, replica: Replica) -> str:
        return partition_folder(self._manager.image.cluster_id or "", replica.topic_id, replica.partition)

    def _leadership(self, replica: Replica) -> _Leadership:
        leadership = self._leaderships.get(replica)
        if leadership is None or leadership.jobs.epoch != replica.leader_epoch:
            jobs = LeaderJobs(self._context, replica, replica.leader_epoch, self._folder(replica))
            leadership = self._leaderships[replica] = _Leadership(jobs)
        return leadership

    # --- passes ------------------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Do all background work until cancelled. The node must be registered."""
        try:
            async with asyncio.TaskGroup() as tasks:
                for work in (
                    self.store.run,
                    self._send_updates,
                    self._report_store,
                    self._claim.run,
                    self.deletions.run,
                    self._pass_forever,
                ):
                    tasks.create_task(work())
        finally:
            await self._tasks.stop()
            await self._access.footers.close()
            await self._access.blocks.close()

    async def _pass_forever(self) -> None:
        while True:
            self._wake.clear()
            replicas = self._manager.replicas
            if self._manager.image.remote.store_id and self._manager.active:
                await self._pass()
            await asyncio.sleep(len(replicas) / REPLICAS_PER_S / 20)
            await wait_at_most(PASS_S + len(replicas) / REPLICAS_PER_S, self._wake.wait())

    async def _pass(self) -> None:
        offloaded, self._offloaded = self._offloaded, {}
        for replica in filter(self._exists, offloaded):
            if replica in self._leaderships:
                self._leaderships[replica].retained_s = -float("inf")
            await self._delete_local(replica)
        self._leaderships = {
            replica: state for replica, state in self._leaderships.items() if replica.leader is not None
        }
        self._retries = {slot: retry for slot, retry in self._retries.items() if self._exists(slot[0])}
        self._elected = {replica: epoch for replica, epoch in self._elected.items() if self._is_elected(replica, epoch)}
        # Those that have waited longest come first, so that a busy partition does not keep others from uploading.
        waiting = sorted(self._leaderships, key=lambda replica: self._leaderships[replica].waiting_s or float("inf"))
        async for turn in in_turns({**self._elected, **dict.fromkeys((*waiting, *self._manager.replicas.values()))}):
            for replica in turn:
                if (replica.log.config.is_tiered or replica.pointer is not NO_POINTER) and self._exists(replica):
                    self._check(replica)

    def _exists(self, replica: Replica) -> bool:
        return self._manager.find(TopicIdPartition(replica.topic_id, replica.partition)) is replica

    def _is_elected(self, replica: Replica, epoch: LeaderEpoch) -> bool:
        return self._exists(replica) and self._manager.is_current(replica, epoch)

    def _check(self, replica: Replica) -> None:
        """Start the tiered storage work that is due for a replica, such as an upload or a rebuild of its log."""
        pointer = replica.pointer
        if _lacks_epochs(replica):
            self._start(replica, "epochs", partial(self._read_epochs, replica))
        if replica.leader is not None:
            self._check_leader(replica, self._leadership(replica), pointer)
        elif (epoch := self._elected.get(replica)) is not None and pointer.is_unverified:
            self._start(replica, "adopt", LeaderJobs(self._context, replica, epoch, self._folder(replica)).adopt)
        elif epoch is not None and continues_store(replica.log, pointer):
            self._manager.apply_role(replica)
        elif epoch is not None or (not pointer.is_unverified and is_far_behind(replica.log, pointer)):
            self._start(replica, "rebuild", partial(self._rebuild, replica), needs_store=pointer.has_records)

    def _check_leader(self, replica: Replica, state: _Leadership, pointer: RemotePointer) -> None:
        now_s, local = self._now_s(), replica.log
        self._note_backlog(replica, state, pointer, now_s)
        _align_start(replica, state)
        # As for local logs, the first check is one interval after the start. So the operator of a cluster that was
        # stopped for longer than its retention can still raise it.
        if now_s - max(state.retained_s, self._started_s) >= self._retention_check_s:
            self._retain(replica, state, pointer)
        # A node that starts on a snapshot of its disk begins a new epoch.
        if not state.is_swept and pointer.newest is None and not local.log_end_offset and not replica.leader_epoch:
            state.is_swept = state.jobs.has_swept = True  # there has never been a record
        has_expired = pointer.deleted_number < pointer.kept_number
        is_turned_off = has_expired and (pointer.is_detached or not local.config.is_tiered)
        if is_turned_off:
            state.expired = None
        elif has_expired or pointer.origins:
            state.expired = self._expired_parts(replica, state, pointer)
        if state.is_sweep_due(now_s):
            self._start(replica, "sweep", partial(self._sweep, state))
        elif is_turned_off:
            self._start(replica, "give up", state.jobs.give_up_parts)
        elif state.waiting_s is not None and not _lacks_epochs(replica) and not state.jobs.is_out_of_date:
            self._start(replica, "upload", partial(self._upload, state))
        may_delete = state.jobs.may_delete and self._claim.may_delete
        if state.expired is not None and now_s >= state.expired.due_s and may_delete:
            self._start(replica, "delete", partial(self._delete, state, state.expired))

    def _expired_parts(self, replica: Replica, state: _Leadership, pointer: RemotePointer) -> _ExpiredParts | None:
        """Return the next parts to delete, without those in the trash."""
        entry = self._manager.image.trash.get(replica.topic_id)
        removed = None if entry is None else entry.removed(replica.partition)
        number = pointer.kept_number if removed is None else removed.first_part
        purged_ms = None if entry is None else entry.purged_ms
        # A take-over spares parts even below ``deleted_number``, so each purge needs a deletion.
        if number <= pointer.deleted_number and purged_ms in (None, state.purged_ms):
            return None
        if purged_ms is not None:
            return _ExpiredParts(number, 0, purged_ms)
        return state.expired or _ExpiredParts(number, self._now_s() + replica.log.config.file_delete_delay_ms / 1000)

    def _note_backlog(self, replica: Replica, state: _Leadership, pointer: RemotePointer, now_s: float) -> None:
        """Track in ``state.waiting_s`` since when enough records for an upload have been waiting."""
        local = replica.log
        offset = max(pointer.uploaded_end, local.log_start_offset)
        uploads = local.config.uploads and has_source(local, offset, self._context.part_bytes)
        if not uploads or not self._is_ready(replica, offset):
            state.waiting_s = None
        elif state.waiting_s is None:
            state.waiting_s = now_s

    def _is_ready(self, replica: Replica, offset: Offset) -> bool:
        """Return whether the records from ``offset`` on, committed or not, fill a part or reach a segment's end."""
        local, fork = replica.log, self._manager.fork_of(replica.log)
        end = local.log_end_offset if fork is None else min(fork, local.log_end_offset)
        if any(offset < segment.base_offset <= end for segment in local.segments):
            return True
        try:
            size = replica.loader.attempt(local.bytes_between, offset, end) if offset < end else 0
            return (size or 0) >= self._context.part_bytes
        except ReadPending, LogError, OSError:
            return True  # the upload waits for the disk, or reports the error

    def _retain(self, replica: Replica, state: _Leadership, pointer: RemotePointer) -> None:
        """Apply retention to a log's local and remote records. If a needed job cannot start, the next pass retries."""
        local = replica.log
        if local.config.is_restoring or not (local.config.is_tiered or pointer.has_records):
            return
        if self._manager.image.holds_retention(replica.topic_id, replica.partition):
            return
        try:
            tail_bytes = replica.loader.attempt(local.bytes_from, max(pointer.uploaded_end, local.log_start_offset))
            segments = replica.loader.attempt(local.facts)
        except ReadPending, LogError, OSError:  # readers and the scrubber report errors
            return
        retention = Retention(pointer, local.config, tail_bytes, expiry_ms(self._manager.clock))
        start = retention.start_in_tail(segments, replica.high_watermark)
        if start is not None:
            self.trim(replica, start)
        elif retention.is_oldest_due:
            self._start(replica, "expire", partial(state.jobs.expire, retention, pointer))
            return
        state.retained_s = self._now_s()

    # --- jobs --------------------------------------------------------------------------------------------------------

    def _start(
        self, replica: Replica, kind: str, job: Callable[[], Awaitable[None]], *, needs_store: bool = True
    ) -> None:
        slot = replica, kind == "delete"
        if slot in self._jobs or (needs_store and not self.store.is_healthy):
            return
        is_paused = slot in self._retries and self._now_s() < self._retries[slot][0]
        if not is_paused and sum(running == kind for running in self._jobs.values()) < JOBS_MAX[kind]:
            self._jobs[slot] = kind
            self._tasks.begin(self._run_job(slot, kind, job), f"remote-{kind}-{replica.name}")

    async def _run_job(self, slot: _Slot, kind: str, job: Callable[[], Awaitable[None]]) -> None:
        try:
            await job()
        except (StoreError, LogError) as error:
            write = log.info if isinstance(error, UpdateRefused | SweepNeeded) else log.warning
            write("remote.job_failed", job=kind, partition=str(slot[0].name), problem=str(error))
            backoff = self._retries[slot][1] if slot in self._retries else Backoff(FIRST_RETRY_S, RETRY_S_MAX)
            self._retries[slot] = self._now_s() + backoff.next_s(), backoff
        else:
            if kind != "sweep":  # a sweep follows each failed upload, and must not reset the upload's backoff
                self._retries.pop(slot, None)
        finally:
            del self._jobs[slot]
            self._wake.set()

    async def _upload(self, state: _Leadership) -> None:
        # Cleared first, so that any failure of the upload causes a sweep.
        is_swept, state.is_swept = state.is_swept, False
        # Delayed sweeps are only in this leader's memory, and the next leader sweeps from the pointer's
        # ``swept_number``. So that number must not pass the first part that a delayed sweep must still check.
        swept_max = 0 if not is_swept else state.delayed_sweeps[0].first_number if state.delayed_sweeps else None
        with self._memory.reservation("remote") as reserved:
            reserved.hold(self._context.part_bytes)
            has_uploaded = await state.jobs.upload(swept_max=swept_max)
        if is_swept:
            state.is_swept, state.sweep_from = True, state.jobs.pointer.next_number
        if has_uploaded:
            state.waiting_s = None
        else:
            await asyncio.sleep(PASS_S)  # a transaction is open, or the records are not committed yet

    async def _sweep(self, state: _Leadership) -> None:
        delayed = state.delayed_sweeps
        if state.is_resumed:
            await state.jobs.sweep(0, gives_up_foreign=True)  # a copy may have written among the swept parts
            state.is_resumed = False
            return
        if state.is_swept:
            await state.jobs.sweep(delayed[0].first_number)
            del delayed[0]
            return
        number = max(state.sweep_from, state.jobs.pointer.swept_number)
        await state.jobs.sweep(number)
        # Further failures postpone only the last delayed sweep, so the first one takes place however many there are.
        delayed[1:] = [
            _DelayedSweep(self._now_s() + DELAYED_SWEEP_S, delayed[1].first_number if len(delayed) > 1 else number)
        ]
        state.is_swept = True

    async def _delete(self, state: _Leadership, expired: _ExpiredParts) -> None:
        if not await self._claim.check():
            return
        try:
            await state.jobs.delete_below(expired.below_number, spares_taken=expired.purged_ms is None)
        except SweepNeeded:
            state.is_swept = False
            raise
        state.expired, state.purged_ms = None, expired.purged_ms

    async def _read_epochs(self, replica: Replica) -> None:
        cuts, remote = replica.log.cuts, RemoteLog(self._access, self._folder(replica), replica.pointer)
        footer = await replica.loader.read(remote.newest_footer)
        # The log may have been removed or truncated while the footer was read.
        if self._exists(replica) and replica.log.cuts == cuts:
            replica.log.add_remote_epochs(decode_epochs(footer.epochs))

    async def _rebuild(self, replica: Replica) -> None:
        """Empty a stale or far-behind replica's log, and restart it where the uploaded records end."""
        pointer, epochs, producers = replica.pointer, b"", b""
        if pointer.newest is not None and pointer.has_records:
            footer = await replica.loader.read(RemoteLog(self._access, self._folder(replica), pointer).newest_footer)
            epochs, producers = footer.epochs, footer.producers
        # The conditions are checked again, because the replica may have caught up or begun to lead during the read.
        if not self._exists(replica) or replica.leader is not None or replica.pointer.is_unverified:
            return
        is_stale = replica in self._elected and not continues_store(replica.log, pointer)
        if is_stale or is_far_behind(replica.log, pointer):
            offset = pointer.uploaded_end
            log.info(
                "remote.replica_rebuilt", partition=str(replica.name), log_end=replica.log.log_end_offset, at=offset
            )
            state = (decode_epochs(epochs), decode_snapshot(producers)) if epochs else ((), [])
            self._manager.restart_log(replica, offset, *state)

    # --- the quorum --------------------------------------------------------------------------------------------------

    def _queue(self, update: PointerUpdate) -> "asyncio.Future[str]":
        """Queue a pointer update for the quorum. The future's result is the reason for a refusal, or "" on success."""
        self._updates.append((update, refusal := asyncio.get_running_loop().create_future()))
        self._has_updates.set()
        return refusal

    async def _commit(self, update: PointerUpdate) -> None:
        if reason := await self._queue(update):
            raise UpdateRefused(reason)

    async def _send_updates(self) -> None:
        while True:
            await self._has_updates.wait()
            sent, self._updates = self._updates[:MAX_PARTITIONS_AT_ONCE], self._updates[MAX_PARTITIONS_AT_ONCE:]
            if not self._updates:
                self._has_updates.clear()
            started_s = self._now_s()
            result = await self._execute(UpdateRemotePointers(tuple(update for update, _ in sent)))
            failed = result.failed if isinstance(result, PartitionsChanged) else ()
            reasons = {(failure.topic_id, failure.partition): failure.message for failure in failed}
            default = "" if isinstance(result, PartitionsChanged) else str(result)
            for update, refusal in sent:
                if not refusal.done():
                    refusal.set_result(reasons.get((update.topic_id, update.partition), default))
            await asyncio.sleep(max(0.0, started_s + COMMAND_S - self._now_s()))

    async def _report_store(self) -> None:
        """Report this node's store id to the controller until the cluster has agreed on one, which enables tiering."""
        while not (image := self._manager.image).remote.store_id:
            store_id, reports = self.store.store_id, image.remote.reports
            is_shared = all(
                reports.get(broker) == store_id for broker in image.brokers if broker not in image.successors
            )
            is_due = is_shared or reports.get(self._manager.local) != store_id
            if is_due and self.store.is_healthy:
                await self._execute(ReportRemoteStore(store_id))
            await asyncio.sleep(COMMAND_S)

    # --- diverged partitions -----------------------------------------------------------------------------------------

    def _diverged(self) -> dict[Replica, _Leadership]:
        return {replica: state for replica, state in self._leaderships.items() if replica.leader and state.jobs.foreign}

    def _is_lost(self, topic_id: TopicId) -> bool:
        return topic_folder(self._manager.image.cluster_id or "", topic_id) in self.store.lost_folders

    def _is_unchecked(self, replica: Replica) -> bool:
        """Return whether a tiered replica has no role yet, or leads and has not compared its log with the store."""
        if not replica.log.config.is_tiered or replica.follower is not None:
            return False
        state = self._leaderships.get(replica)
        return state is None or state.jobs.epoch != replica.leader_epoch or not state.jobs.has_swept

    async def resume(self, topic_id: TopicId) -> None:
        """Resume uploads for a topic whose logs have diverged from the remote store. Raises StoreError and LogError.

        The logs that this node leads win: the conflicting parts in the store are marked for deletion.
        """
        led = (
            replica for replica in self._manager.replicas.values() if replica.leader and replica.topic_id == topic_id
        )
        states = {replica: self._leadership(replica) for replica in led}
        for replica, state in states.items():
            state.is_resumed |= bool(state.jobs.foreign) or replica.pointer.has_records
        self._wake.set()
        until_s = self._now_s() + RESUME_S
        while any(replica.leader and self._leadership(replica).is_resumed for replica in states) or any(
            replica.topic_id == topic_id for replica in self._diverged()
        ):
            if self._now_s() > until_s:
                raise StoreError(f"not all partitions have resumed yet. The last error: {self.store.last_error}")
            await asyncio.sleep(PASS_S)
        await self._claim.resume()
        await self.deletions.resume(topic_id)

    # --- metrics -----------------------------------------------------------------------------------------------------

    @property
    def upload_age_s(self) -> float:
        """The longest time that any partition led by this node has been waiting for an upload, or 0."""
        since = [state.waiting_s for replica, state in self._leaderships.items() if replica.leader and state.waiting_s]
        return self._now_s() - min(since) if since else 0.0

    def describe(self) -> RemoteStoreDescription:
        """Return the state of the remote store and this node's uploads, for `ottla doctor` and the console."""
        store, image = self.store, self._manager.image
        return RemoteStoreDescription(
            store.store_id,
            bool(image.remote.store_id),
            store.is_healthy,
            store.last_error,
            self.upload_age_s,
            len(self._elected),
            store.damaged,
            store.failures.current(),
            tuple(
                sorted({(replica.name.topic, state.jobs.is_out_of_date) for replica, state in self._diverged().items()})
            ),
            tuple(sorted(self.deletions.held.items())),
            sum(map(self._is_unchecked, self._manager.replicas.values())),
            tuple(sorted(name for topic_id, name in image.topic_names.items() if self._is_lost(topic_id)))
            if store.lost_folders
            else (),
            self._claim.is_shared,
        )

    def gauges(self) -> Iterable[tuple[str, str, float]]:
        store, footers, blocks = self.store, self._access.footers, self._access.blocks
        led_bytes = sum(replica.pointer.size_bytes for replica in self._leaderships if replica.leader is not None)
        yield "ottla_remote_available", "Whether the remote store has the cluster's id and responds", store.is_healthy
        yield "ottla_remote_upload_age_seconds", "Age of the oldest waiting upload", self.upload_age_s
        yield "ottla_remote_bytes", "Remote bytes of the partitions that this node leads", led_bytes
        yield "ottla_remote_uploaded_bytes", "Bytes written to the remote store", store.uploaded_bytes
        yield "ottla_remote_downloaded_bytes", "Bytes read from the remote store", store.downloaded_bytes
        yield "ottla_remote_cache_bytes", "Cached blocks and footers", footers.size_bytes + blocks.size_bytes
        yield "ottla_remote_errors", "Requests to the remote store that have failed", store.errors
        yield (
            "ottla_remote_damaged_reads",
            "Reads of the remote store that found no object, or wrong bytes",
            store.damaged,
        )
        yield "ottla_remote_waiting_leaders", "Elected replicas that wait for the remote store", len(self._elected)
        yield "ottla_remote_lost_topics", "Topics whose parts a restored topic has taken over", len(store.lost_folders)
        yield (
            "ottla_remote_diverged_partitions",
            "Partitions with parts in the store that do not fit their logs",
            len(self._diverged()),
        )
        yield (
            "ottla_remote_held_deletions",
            "Topics whose delayed deletions wait for the operator",
            len(self.deletions.held),
        )
        for kind, count in store.requests.items():
            yield f"ottla_remote_{kind}_requests", f"Requests of the kind {kind} to the remote store", count
