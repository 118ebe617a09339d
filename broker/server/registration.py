"""Registers the node with the quorum at each start, and records on disk what its next start must know."""

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path

import msgspec
import structlog

from ottla.common.failpoints import failpoint
from ottla.common.scheduling import RunBlocking, next_tick
from ottla.log.directory.manager import release_ballast
from ottla.log.environment.storage import Storage
from ottla.log.errors import LogError, StorageFailed
from ottla.log.model import BrokerEpoch, DirectoryId, TopicIdPartition
from ottla.log.partition.data_directory import NO_SPACE
from ottla.log.partition.partition_log import PartitionLog
from ottla.protocol.admin import MAX_PARTITION_ENTRIES
from ottla.raft.metadata.broker_decisions import DECOMMISSIONED
from ottla.raft.metadata.commands import (
    MAX_COMMAND_BYTES,
    MAX_DAMAGED,
    MAX_INTACT,
    Election,
    ElectLeaders,
    RegisterBroker,
    RegisterBroker4,
    RegisterBroker5,
)
from ottla.raft.metadata.feature_levels import UNSYNCED_REPLICAS_LEVEL, level_to_use
from ottla.raft.metadata.image import Listener
from ottla.raft.metadata.replica_ranges import ranges_of
from ottla.raft.metadata.results import PartitionsChanged, Refused, Registered
from ottla.raft.peers.handshake import PeerIdentity

from ..peers.controller_channel import ControllerUnavailable
from ..settings import Settings
from .components import Components
from .startup import (
    FULL_PAUSE_S,
    NodeStopped,
    RunRecord,
    power_was_lost,
    read_run_record,
    was_unclean,
    write_run_record,
)

log = structlog.get_logger(__name__)

"""Pause between attempts to write while the disk is full."""
ENVELOPE_BYTES = 1024
"""Room in a command for what surrounds a registration."""


class RunRegistration:
    """Registers a starting node with the quorum. Call ``recover``, then ``register``, which sets ``broker_epoch``."""

    def __init__(
        self,
        components: Components,
        local: PeerIdentity,
        settings: Settings,
        storage: Storage,
        run_blocking: RunBlocking,
    ) -> None:
        self._components = components
        self._local = local
        self._settings = settings
        self._storage = storage
        self._path = Path(settings.data)
        self._run_blocking = run_blocking
        self._record: RunRecord | None = None
        self._returned: list[TopicIdPartition] = []
        self._without_journal: set[Path] = set()
        self.broker_epoch: BrokerEpoch | None = None
        self.on_directory_failed: Callable[[], None] = lambda: None  # called once the node is registered

    @failpoint("node.recover")
    async def recover(self) -> bool:
        """Open all logs. Returns True if the last stop was unclean, or if the stored log start offsets are lost."""
        logs = self._components.logs
        clean_epoch = await self._run_blocking(logs.read_clean_shutdown)  # it reads a file of each partition
        self._record = read_run_record(self._storage, self._path)
        unclean = was_unclean(self._record, clean_epoch, self._storage.boot_id())
        if unclean:
            log.warning("node.unclean_stop", last_epoch=self._record.broker_epoch if self._record else None)
        logs.set_power_was_lost(power_was_lost(self._record, self._storage.boot_id()))
        for path, problem in logs.broken.items():
            log.error("directory.offline", path=str(path), problem=problem)
        await self._components.manager.open_all(self._components.machine.image)
        for problem in logs.damaged_files:
            log.error("file.damaged", problem=problem, hint="The node writes the file anew.")
        for manager in logs.managers:
            if manager.has_lost_entries and (unclean or manager.was_absent):
                hint = "Its partitions may lack acknowledged records. If one has no leader now, see: ottla doctor"
                log.error("directory.journal_damaged", path=str(manager.path), hint=hint)
                self._without_journal.add(manager.path)
            if manager.lacks_log_starts:
                log.error("directory.log_starts_lost", path=str(manager.path))
                unclean = True  # so its replicas learn from their leaders which records were deleted
        for name in sorted(logs.lost_tails):
            hint = "It may lack its last records. If it has no leader now, see: ottla doctor"
            if logs.lost:
                hint += f". If it was moved out of {' or '.join(logs.lost)}, move it back, and add that to log.dirs"
            log.error("log.tail_lost", partition=str(name), hint=hint)
        for manager in logs.returned:
            hint = "records that were written to this path while the disk was not mounted are below its mount point"
            log.warning("directory.returned", path=str(manager.path), hint=hint)
        for manager in filter(logs.on_probation, logs.managers):
            hint = "check that its disk is mounted; for a day, new partitions go to other directories if possible"
            log.warning("directory.replaced", path=str(manager.path), hint=hint)
        for lost in logs.quarantined:
            log.error(
                "partition.quarantined",
                partition=str(lost.topic_partition),
                moved_to=lost.path.name,
                problem=lost.reason,
            )
        return unclean

    @failpoint("node.register")
    async def register(self, port: int, listeners: Iterable[Listener], unclean: bool) -> None:
        """Register with the quorum, and take the replicas' roles under the new broker epoch.

        The registration reports damaged and offline logs. Raises NodeStopped if the quorum refuses it.
        """
        components = self._components
        registration = self._registration(port, listeners, unclean)
        self._returned = self._sole_returned_replicas()
        result, index = await components.channel.register(registration)
        if result == Refused("POLICY_VIOLATION", DECOMMISSIONED):
            raise _decommissioned()
        if not isinstance(result, Registered):
            raise NodeStopped(f"the quorum refused this node: {result}", code="OTTLA-REGISTRATION-REFUSED")
        await self._when_there_is_space(self._note_registration)
        epoch = self.broker_epoch = result.broker_epoch
        # Written before any role is taken, because the next start needs it to judge this run.
        await self._write(RunRecord(epoch, self._storage.boot_id()))
        await components.note_registered()
        await components.wait_applied(index)
        components.channel.registered(epoch)
        components.on_directory_failed = self.on_directory_failed
        components.manager.activate(epoch)

    def _note_registration(self) -> None:
        self._components.logs.damage_reported()
        self._components.restore_ballast()

    def _returned_replicas(self) -> list[TopicIdPartition]:
        """Return the replicas on disks that were missing in the last run. They may lack committed records.

        A log that was never used counts only if a log directory is lost: an interrupted start may have created it.
        """
        logs = self._components.logs
        paths = {manager.path for manager in logs.returned}
        return [
            key
            for key, replica in self._components.manager.replicas.items()
            if replica.log.directory.parent in paths and (logs.lost or _was_used(replica.log))
        ]

    def _sole_returned_replicas(self) -> list[TopicIdPartition]:
        """Return the replicas on a remounted disk that are the only replica of a leaderless partition.

        No record was committed meanwhile, so they are complete. Call this before the registration changes the state.
        """
        components, found = self._components, []
        for key in self._returned_replicas():
            state, stored = components.machine.image.partition(*key), components.manager.replicas[key].log
            if state is None:
                continue  # its topic was deleted meanwhile
            has_candidate = state.isr or state.elr or state.last_known_leader is not None
            if _was_used(stored) and state.replicas == (components.node_id,) and not has_candidate:
                found.append(key)
        return found

    async def elect_returned(self) -> None:
        """Let the complete logs on a disk that was missing, and is back, lead again. The node must be unfenced.

        The quorum regards these logs as lost, so this is an unclean election. If it fails, an operator can repeat it.
        """
        components = self._components
        for first in range(0, len(self._returned), MAX_PARTITION_ENTRIES):
            elections = tuple(Election(*key) for key in self._returned[first : first + MAX_PARTITION_ENTRIES])
            body = ElectLeaders(elections, unclean=True, leader=components.node_id)
            try:
                result, _ = await components.channel.submit(body, self._settings.request_timeout_ms / 1000)
            except (ControllerUnavailable, TimeoutError) as error:
                log.error("directory.not_elected", partitions=len(elections), problem=str(error))
                return
            if isinstance(result, PartitionsChanged) and not result.failed:
                log.info("directory.elected", partitions=result.changed)
            else:
                log.error("directory.not_elected", partitions=len(elections), problem=str(result))

    def _registration(self, port: int, listeners: Iterable[Listener], unclean: bool) -> RegisterBroker:
        components, manager = self._components, self._components.manager
        offline, lost_tails = manager.out_of_service()[:MAX_DAMAGED], components.logs.lost_tails
        damaged = {
            *(key for key, error in manager.offline.items() if not isinstance(error, StorageFailed)),
            *(TopicIdPartition(lost.topic_id, lost.topic_partition.partition) for lost in components.logs.quarantined),
            *(TopicIdPartition(each.topic_id, each.partition) for each in manager.incomplete),
            *self._returned_replicas(),
            *(key for key, each in manager.replicas.items() if each.log.directory.parent in self._without_journal),
            *(key for key, each in manager.replicas.items() if each.name in lost_tails),
        }
        too_many = max(len(damaged), len(manager.offline)) > MAX_DAMAGED
        # Without the last run's epoch, the quorum trusts none of the replicas. They are as old as the quorum's log.
        last = None if components.is_old_copy else self._record
        run = RegisterBroker4(
            broker_id=components.node_id,
            incarnation_id=self._local.incarnation,
            directory_id=DirectoryId(self._local.directory_id),
            host=self._settings.advertised_host,
            port=port,
            rack=self._settings.rack,
            unclean=unclean or too_many,
            damaged=tuple(sorted(damaged))[:MAX_DAMAGED],
            offline=tuple(offline),
            previous_broker_epoch=None if last is None else last.broker_epoch,
            listeners=tuple(listeners),
            machine=self._settings.machine or "",
            eligible=self._settings.quorum_eligible,
        )
        is_unsynced = self._unsynced_replicas(is_any_trusted=not too_many) if run.unclean else {}
        if level_to_use(components.machine.image) < UNSYNCED_REPLICAS_LEVEL:
            intact = sorted(key for key, unsynced in is_unsynced.items() if not unsynced)
            return msgspec.structs.replace(run, intact=tuple(intact[:MAX_INTACT]))
        room_bytes = MAX_COMMAND_BYTES - ENVELOPE_BYTES - len(msgspec.msgpack.encode(run))
        return RegisterBroker5(**msgspec.structs.asdict(run), unsynced=ranges_of(is_unsynced, room_bytes))

    def _unsynced_replicas(self, *, is_any_trusted: bool) -> dict[TopicIdPartition, bool]:
        """Return for each replica of this node, opened or not, whether it must catch up after an unclean stop.

        The metadata is newer than the last run. So a partition that it lacks has no records from that run either.
        """
        components = self._components
        # Without their log start offsets, replicas have all their records, but would serve deleted ones too.
        doubtful = {manager.path for manager in components.logs.managers if manager.lacks_log_starts}
        intact = {
            key
            for key, replica in components.manager.replicas.items()
            if is_any_trusted and replica.log.survives_power_loss and replica.log.directory.parent not in doubtful
        }
        keys = (
            TopicIdPartition(topic.topic_id, number)
            for topic in components.machine.image.topics.values()
            for number, state in enumerate(topic.partitions)
            if components.node_id in state.replicas
        )
        return {key: key not in intact for key in keys}

    async def watch(self) -> None:
        """Raise NodeStopped once this node is decommissioned or replaced, or its metadata diverges."""
        components = self._components
        while True:
            await next_tick(1.0)
            if self._local.directory_id in components.machine.image.retired:
                raise _decommissioned()
            response = components.channel.last_response
            if response is None or not response.active:
                continue
            if response.stale and not components.manager.active:
                raise NodeStopped("another process runs as this node. Stop one of the two.", code="OTTLA-REPLACED")
            if response.diverged:
                raise NodeStopped(
                    "this node's metadata differs from that of a majority of the voters.",
                    code="OTTLA-METADATA-DIVERGED",
                    hint="Start the node again: it replays its log. If it stops again, test its disk and memory.",
                )

    async def note_directory_failed(self) -> None:
        """Record that a log directory failed, so that the next start knows that unsynced data may be lost."""
        assert self._record is not None
        await self._write(msgspec.structs.replace(self._record, failed=True))

    def note_failed(self, error: BaseException) -> None:
        """Resign all roles because of a fatal error. If the disk failed, try to record that for the next start."""
        if self.broker_epoch is None:
            return
        self._components.manager.deactivate()
        if isinstance(error, OSError | LogError) or self._components.logs.failed is not None:
            record = RunRecord(self.broker_epoch, self._storage.boot_id(), failed=True)
            with suppress(OSError):
                write_run_record(self._storage, self._path, record)

    async def _write(self, record: RunRecord) -> None:
        self._record = record
        await self._when_there_is_space(lambda: write_run_record(self._storage, self._path, record))

    async def _when_there_is_space(self, write: Callable[[], None]) -> None:
        """Call ``write``. While the disk is full, try to free space and retry."""
        is_reported = False
        while True:
            try:
                await self._run_blocking(write)
                return
            except OSError as error:
                if error.errno not in NO_SPACE:
                    raise
                if not is_reported:
                    is_reported = True
                    log.warning("node.waiting_for_space", path=str(self._path), problem=str(error))
            await self._run_blocking(self._free_space)
            await asyncio.sleep(FULL_PAUSE_S)

    def _free_space(self) -> None:
        """Free disk space: delete the ballast file or, if that is gone, the files of deleted topics and the trash.

        The metadata must be current, or an existing topic could look deleted.
        """
        if release_ballast(self._storage, self._path):
            log.warning("disk.ballast_released", path=str(self._path))
            return
        logs, image = self._components.logs, self._components.machine.image
        for stray in logs.strays():
            if image.topic_by_id(stray.topic_id) is None:
                with suppress(OSError):  # the next round tries again
                    logs.delete_stray(stray)
                    log.info("replica.files_deleted", path=str(stray.path))
        for directory in logs.healthy:
            with suppress(OSError):
                for each in list(directory.trash.logs.values()):
                    if directory.usable_bytes() <= 0:
                        directory.trash.delete(each)
                        log.warning("trash.evicted", what=str(each.path), problem="the node needs space to start")


def _was_used(stored: PartitionLog) -> bool:
    """Return whether a log has had records or a leader, unlike one that was created in place of a lost one."""
    return bool(stored.log_end_offset or stored.epochs.entries or stored.survives_power_loss)


def _decommissioned() -> NodeStopped:
    return NodeStopped(
        "the node of this data directory was removed from the cluster.",
        code="OTTLA-DECOMMISSIONED",
        hint=(
            "To add this machine again, move its data directory aside, and start it. If this disk was mounted late, "
            "the node's current directory is below the mount point: copy that onto the disk instead."
        ),
    )
