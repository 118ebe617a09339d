"""Creates the components that maintain a node's logs: its disks, key indexes, scrub, trash and cleaner."""

from collections.abc import Awaitable, Callable
from pathlib import Path

from ottla.log.directory.directories import LogDirectories
from ottla.raft.metadata.commands import Body
from ottla.raft.metadata.results import CommandResult

from ..cleaning.log_cleaner import LogCleaner, LogCleanerSettings
from ..cleaning.removed_replicas import RemovedReplicas
from ..coordinator.group.tombstone_holds import TombstoneHolds
from ..coordinator.runtime import BackupHold
from ..disks.directory_balance import DirectoryBalancer
from ..disks.directory_moves import DirectoryMoves
from ..disks.disk_monitor import DiskMonitor
from ..http.sdk_handlers import SdkHandlers
from ..keys.key_indexes import KeyIndexes
from ..metrics.backup_age import BackupAge
from ..metrics.node_metrics import Metrics
from ..peers.node_streams import SendToBroker
from ..replication.replica_manager import ReplicaManager
from ..resources.environment import Environment
from ..scrub.replica_comparison import ReplicaComparison
from ..scrub.scrub_steps import ScrubSteps
from ..scrub.scrubber import Scrubber
from ..security.audit import Audit
from ..settings import Settings
from ..trash.clock_jumps import ClockJumps
from ..trash.keeper import TrashManager


class StorageComponents:
    """The background work on a node's logs. ``sdk`` returns the node's own client, which is created later."""

    def __init__(
        self,
        *,
        manager: ReplicaManager,
        logs: LogDirectories,
        settings: Settings,
        environment: Environment,
        metrics: Metrics,
        audit: Audit,
        execute: Callable[[Body], Awaitable[CommandResult]],
        leads_quorum: Callable[[], bool],
        sdk: Callable[[], SdkHandlers],
        send: SendToBroker,
    ) -> None:
        self._manager, self._logs, self._settings, self._environment = manager, logs, settings, environment
        self.directory_moves = DirectoryMoves(manager, logs, environment.storage, environment.rng)
        self.disk_monitor = DiskMonitor(manager, logs, environment.storage, environment.run_for_logs)
        self.directory_balancer = DirectoryBalancer(manager, self.directory_moves, environment.storage, audit)
        self.key_indexes = KeyIndexes(manager, environment.storage)
        metrics.add_gauges(self.key_indexes)
        self.scrubber = self._make_scrubber()
        manager.suspect = self.scrubber.suspect
        self.scrubber.also_scrub = self.key_indexes.scrub
        self.scrub_steps = ScrubSteps(
            manager, self.scrubber, environment.storage, settings.log_cleaner_dedupe_buffer_size
        )
        self.comparison = ReplicaComparison(
            manager,
            self.scrubber,
            self.scrub_steps,
            lambda *call: sdk().send_or_explain(*call),
            environment.rng,
        )
        metrics.add_gauges(self.scrub_steps)
        metrics.add_gauges(self.comparison)
        metrics.add_gauges(manager.absent)
        self.backup_hold = BackupHold(environment.clock)
        self.backup_age = BackupAge(
            environment.clock, environment.storage, Path(settings.data), environment.run_for_logs
        )
        metrics.add_gauges(self.backup_age)
        self.trash = TrashManager(
            manager,
            logs,
            environment.storage,
            execute=execute,
            leads_quorum=leads_quorum,
            erase=lambda partition_log: self.log_cleaner.erase(partition_log),
        )
        metrics.add_gauges(self.trash)
        self._clock_jumps = ClockJumps(manager, environment.clock, execute)
        self._tombstone_holds = TombstoneHolds(manager, send)
        self.log_cleaner = self._make_log_cleaner()
        metrics.add_gauges(self.log_cleaner)
        metrics.add_gauges(self.scrubber)
        metrics.add_gauges(manager.loader)

    def _make_scrubber(self) -> Scrubber:
        environment = self._environment
        return Scrubber(
            replicas=self._manager.replicas.values,
            fail=self._manager.fail,
            storage=environment.storage,
            clock=environment.clock,
            run_blocking=environment.run_for_logs,
            interval_s=self._settings.log_scrub_interval_ms / 1000,
        )

    def _make_log_cleaner(self) -> LogCleaner:
        settings, environment = self._settings, self._environment
        cleaner_backoff_s = settings.log_cleaner_backoff_ms / 1000
        removed = RemovedReplicas(
            self._manager, self._logs, environment.clock, environment.run_for_logs, cleaner_backoff_s
        )
        return LogCleaner(
            logs=self._logs,
            storage=environment.storage,
            clock=environment.clock,
            rng=environment.rng,
            high_watermark=self._manager.high_watermark_of,
            on_log_start=self._manager.log_start_changed,
            run_blocking=environment.run_for_logs,
            settings=LogCleanerSettings(
                retention_check_s=settings.log_retention_check_interval_ms / 1000,
                cleaner_backoff_s=cleaner_backoff_s,
                dedupe_buffer_bytes=settings.log_cleaner_dedupe_buffer_size,
            ),
            beside=(
                self.scrubber.run,
                self.comparison.run,
                removed.run,
                self.trash.keep_files,
                self.trash.keep_entries,
                self._clock_jumps.run,
            ),
            holds_retention=lambda it: self._manager.image.holds_retention(it.topic_id, it.topic_partition.partition),
            to_trash=self.trash.take_segments,
            hold_of=self._tombstone_holds.hold_of,
            is_held=self.scrub_steps.holds,
            fork_of=self._manager.fork_of,
            must_rest=lambda: self.backup_hold.keeps,
            free_space=self._logs.free_ballast,
            loader=self._manager.loader,
            others=self._manager.absent,
        )
