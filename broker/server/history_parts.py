"""Creates the components that record a node's history."""

from pathlib import Path

from ottla.log.directory.directories import LogDirectories
from ottla.raft.metadata.state_machine import MetadataStateMachine

from ..health.monitor import HealthMonitor
from ..history.cluster_events import ClusterEvents, QuorumView
from ..history.connector_events import ConnectorEvents, ReadProblems
from ..history.disk_forecast import DiskForecaster
from ..history.queries import HistoryQueries
from ..history.recorder import Recorder
from ..history.sampler import Sampler
from ..history.store import HistoryStore
from ..history.timeline import Timeline
from ..metrics.node_metrics import Metrics
from ..metrics.topic_traffic import is_user_topic
from ..peers.node_streams import SendToBroker
from ..replication.replica_manager import ReplicaManager
from ..resources.environment import Environment
from ..settings import Settings


def make_recorder(
    *,
    settings: Settings,
    environment: Environment,
    manager: ReplicaManager,
    logs: LogDirectories,
    machine: MetadataStateMachine,
    quorum: QuorumView,
    health: HealthMonitor,
    metrics: Metrics,
    timeline: Timeline,
    send: SendToBroker,
    connectors: ReadProblems,
) -> Recorder:
    """Create a node's recorder, with its store and its sources of samples and events."""
    local, clock, run_blocking = (
        manager.local,
        environment.clock,
        environment.run_for_history or environment.run_for_logs,
    )
    # With half of the reserve, a full disk's first hours are still stored.
    store = HistoryStore(environment.storage, Path(settings.data), local, settings.disk_reserve_bytes // 2)
    queries = HistoryQueries(local, store, run_blocking, clock, lambda: manager.image, send)
    recorder = Recorder(
        manager=manager,
        logs=logs,
        machine=machine,
        metrics=metrics,
        sampler=Sampler(
            manager.traffic, metrics, environment.cpu_s, lambda it: is_user_topic(it, manager.image.topics)
        ),
        timeline=timeline,
        events=ClusterEvents(local, timeline, clock, machine, quorum, health.outliers, send),
        store=store,
        queries=queries,
        disks=DiskForecaster(
            manager, logs, environment.storage, store, queries, run_blocking, settings.disk_reserve_bytes
        ),
        storage=environment.storage,
        run_blocking=run_blocking,
        reserve_bytes=settings.disk_reserve_bytes,
    )
    recorder.watchers.append(ConnectorEvents(local, timeline, queries, lambda: manager.image, connectors).check)
    metrics.add_gauges(recorder)
    metrics.registry.register(recorder.disks)
    return recorder
