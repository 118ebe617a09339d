"""Creates the components that copy the leaders' logs, and report the state of replicas to the controller."""

from collections.abc import Awaitable, Callable

from ottla.log.directory.directories import LogDirectories
from ottla.log.model import BrokerId

from ..http.sdk_handlers import SdkHandlers
from ..metrics.node_metrics import Metrics
from ..peers.controller_channel import ControllerChannel
from ..peers.node_streams import Dialer
from ..replication.alter_partition_manager import AlterPartitionManager, OfflineReporter
from ..replication.damaged_replicas import DamagedReplicas
from ..replication.push_windows import ActiveSenders
from ..replication.replica_fetcher import ReplicaFetcher, ReplicaFetcherManager, ReplicaLink
from ..replication.replica_manager import ReplicaManager
from ..replication.truncation_guard import TruncationGuard
from ..settings import Settings


class ReplicationComponents:
    """A node's fetchers, and its changes of ISRs. ``sdk`` returns the node's own client, which is created later."""

    def __init__(
        self,
        *,
        manager: ReplicaManager,
        logs: LogDirectories,
        settings: Settings,
        metrics: Metrics,
        channel: ControllerChannel,
        dialer: Dialer,
        wait_applied: Callable[[int], Awaitable[None]],
        sdk: Callable[[], SdkHandlers],
    ) -> None:
        self._manager, self._logs, self._settings, self._dialer = manager, logs, settings, dialer
        self._active_senders = ActiveSenders()
        self.truncation_guard = TruncationGuard(lambda: manager.image, lambda *call: sdk().ask(*call), logs)
        metrics.add_gauges(self.truncation_guard)
        self.fetchers = manager.fetchers = ReplicaFetcherManager(self._make_fetcher)
        self.offline_reporter = OfflineReporter(manager, channel)
        manager.on_offline = self.offline_reporter.noticed
        self.damaged_replicas = DamagedReplicas(manager, channel, lambda *call: sdk().ask(*call))
        metrics.add_gauges(self.damaged_replicas)
        self.alter_partition_manager = AlterPartitionManager(manager, channel, manager.clock, wait_applied)

    def _make_fetcher(self, leader: BrokerId) -> ReplicaFetcher:
        async def connect_replica() -> ReplicaLink:
            broker = self._manager.image.brokers[leader]
            stream = await self._dialer.dial(broker.host, broker.port, leader, "replica")
            return ReplicaLink(stream, self._dialer.frame_max)

        return ReplicaFetcher(
            leader,
            connect_replica,
            clock=self._manager.clock,
            wait_s_max=self._settings.replica_fetch_wait_max_ms / 1000,
            partition_bytes_max=self._settings.replica_fetch_bytes,
            on_bug=self._manager.on_bug,
            follower_throttle=self._manager.follower_throttle,
            absent=self._manager.absent,
            guard=self.truncation_guard,
            disk=self._logs,
            senders=self._active_senders,
            fetches_unsynced=self._manager.uses_group_commit,
        )
