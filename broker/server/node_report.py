"""The facts that a node reports about itself: for `ottla status`, `/v1/node` and `/metrics`."""

import math
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path

from ottla.common.clock import Clock
from ottla.log.directory.manager import QUARANTINE_SUFFIX
from ottla.log.environment.storage import Storage
from ottla.log.model import BrokerId
from ottla.protocol.balance import BalanceDescription, ReplacedNode
from ottla.protocol.nodes import DescribeNodeResponse, TlsDescription
from ottla.raft.controller.balance_planner import BalancePolicy, successor_of
from ottla.raft.controller.sessions import BalanceStatus
from ottla.raft.metadata.feature_levels import level_to_use
from ottla.raft.metadata.image import MetadataImage
from ottla.raft.peers.feature_levels import KNOWN

from ..metrics.node_metrics import ClusterView
from .components import Components
from .installation import InstallationWatch


class NodeReporter:
    """Builds a node's status description and gauges from its components, without changing them."""

    def __init__(
        self,
        components: Components,
        *,
        storage: Storage,
        clock: Clock,
        path: Path,
        version: str,
        why_interpreted: str | None = None,
        installation: InstallationWatch | None = None,
        founds_alone: bool = False,
        describe_tls: Callable[[], TlsDescription | None] = lambda: None,
        unprotected: Callable[[], tuple[str, ...]] = tuple,
    ) -> None:
        self._components = components
        self._describe_tls = describe_tls
        self._unprotected = unprotected
        self._storage = storage
        self._clock = clock
        self._path = path
        self._version = version
        self._why_interpreted = why_interpreted
        self._installation = installation
        self._founds_alone = founds_alone
        self._started_s = clock.monotonic()

    async def renew(self) -> None:
        """Bring the totals for ``gauges`` and ``describe`` up to date, yielding to the event loop in between."""
        await self._components.manager.totals.renew()

    async def describe(self, state: str) -> DescribeNodeResponse:
        """Return the node's current description. ``state`` is its stage, such as ``ready``."""
        await self.renew()
        components, quorum, logs = self._components, self._components.quorum, self._components.logs
        leader, replicas = quorum.leader_id, components.machine.replicas.load.replicas
        brokers = sorted(components.machine.image.brokers.items())
        return DescribeNodeResponse(
            node_id=components.node_id,
            state=state,
            version=self._version,
            quorum_leader=BrokerId(leader) if leader is not None else None,
            quorum_term=quorum.term,
            commit_index=quorum.commit_index,
            applied_index=quorum.applied_index,
            voters=tuple((number, voter.host, voter.port) for number, voter in sorted(components.voters.items())),
            partitions_led=components.manager.totals.led,
            partitions_held=len(components.manager.replicas),
            log_bytes=components.manager.totals.log_bytes,
            free_bytes=min(map(self._storage.free_bytes, self.directories())),
            uptime_s=self._clock.monotonic() - self._started_s,
            room_bytes=components.logs.usable_bytes(),
            levels=KNOWN,
            cluster_level=components.machine.image.feature_level,
            sealed=components.downgrade_guard.level >= components.machine.image.feature_level,
            open_level=level_to_use(components.manager.image),
            tls=self._describe_tls(),
            offline_replicas=len(components.manager.offline),
            offline_reason=str(next(iter(components.manager.offline.values()), "")),
            differing=tuple(components.storage.scrub_steps.differing()[:100]),
            files_problem=components.budgets.files.problem(),
            balance=self._balance(),
            remote=None if components.remote is None else components.remote.describe(),
            unsettled=components.readiness.unsettled() if state in ("ready", "isolated") else None,
            members=tuple((n, each.host, each.port) for n, each in brokers if not each.fenced or replicas[n]),
            founds_alone=self._founds_alone,
            replaced_directories=tuple(str(each.path) for each in logs.managers if logs.on_probation(each)),
            quarantined=self._existing(
                each.path for each in logs.quarantined if each.path.name.endswith(QUARANTINE_SUFFIX)
            ),
            dropped=self._existing(components.replication.truncation_guard.copies),
            why_interpreted=self._why_interpreted,
            installation_replaced=self._installation is not None and self._installation.is_replaced(),
            misplaced_keys=tuple(components.storage.key_indexes.misplaced_topics()[:100]),
            unprotected=self._unprotected(),
            clock=components.clock_watch.problem(),
            disk_forecast=components.history.disks.forecast,
            outliers=components.health.outliers(),
            failed_directories=logs.failed_count,
        )

    def _existing(self, paths: Iterable[Path]) -> tuple[str, ...]:
        found: list[str] = []
        with suppress(OSError):
            found += (str(each) for each in list(paths)[-100:] if self._storage.exists(each))
        return tuple(found)

    def _balance(self) -> BalanceDescription | None:
        components = self._components
        response = components.channel.last_response if components.quorum.leader_id is not None else None
        status = None if response is None else response.balance
        machine = components.machine
        if status is None and components.quorum.leader_id is not None:  # a new controller has not reported yet
            status = BalanceStatus(BalancePolicy.of(machine.image).mode)
        moving = Counter[str](machine.replicas.moving.values())
        return describe_balance(machine.image, machine.replicas.load.replicas, status, moving)

    def view(self) -> ClusterView:
        components = self._components
        has_leader = components.quorum.leader_id is not None
        return ClusterView(components.manager.image, components.voters.keys(), has_leader, self._balance())

    def directories(self) -> list[Path]:
        return [self._path, *(manager.path for manager in self._components.logs.healthy)]

    def gauges(self) -> Iterable[tuple[str, str, float]]:
        """Yield name, description and value of the gauges for a scrape. Call ``renew`` before."""
        components, quorum, tally = self._components, self._components.quorum, self._components.manager.totals
        yield "ottla_raft_term", "Current Raft term", quorum.term
        yield "ottla_raft_commit_index", "Commit index of the metadata quorum, as known here", quorum.commit_index
        yield "ottla_raft_applied_index", "Index up to which this node has applied the metadata", quorum.applied_index
        yield "ottla_raft_is_leader", "1 if this node leads the metadata quorum, else 0", float(quorum.is_leader)
        yield "ottla_partitions_led", "Partitions that this node leads", tally.led
        yield "ottla_partitions_held", "Online replicas on this node", len(components.manager.replicas)
        yield "ottla_partitions_offline", "Partitions whose log here is out of service", len(components.manager.offline)
        yield "ottla_log_directories_failed", "Log directories that are out of service", components.logs.failed_count
        damaged_files = len(components.logs.damaged_files) + quorum.went_back
        yield "ottla_files_damaged", "Damaged checkpoints and metadata files, and outdated Raft logs", damaged_files
        yield "ottla_partitions_quarantined", "Logs set aside or found missing", len(components.logs.quarantined)
        yield (
            "ottla_partitions_under_replicated",
            "Partitions led by this node that have replicas out of sync",
            tally.under_replicated,
        )
        yield (
            "ottla_partition_unstable_records_max",
            "Largest distance between a partition's high watermark and last stable offset",
            tally.unstable_records_max,
        )
        leaderless = len(components.machine.replicas.leaderless) if quorum.leader_id is not None else math.nan
        yield "ottla_partitions_leaderless", "Partitions without a leader; NaN without a quorum", leaderless
        yield (
            "ottla_isr_shrinks",
            "ISR shrinks that this node requested as a leader; fencing a node is not counted",
            components.replication.alter_partition_manager.shrinks,
        )
        yield (
            "ottla_isr_expands",
            "Additions to the ISR of partitions that this node led",
            components.replication.alter_partition_manager.expands,
        )
        yield "ottla_log_bytes", "Bytes of the online partition logs on this node", tally.log_bytes
        yield (
            "ottla_disk_room_bytes",
            "Bytes that fit on the fullest disk above its reserve",
            components.logs.usable_bytes(),
        )
        yield (
            "ottla_log_unsynced_bytes",
            "Bytes appended to logs whose segments are not synced yet; the journal may have them",
            components.logs.unsynced_bytes,
        )


def describe_balance(
    image: MetadataImage, replicas: Mapping[BrokerId, int], status: BalanceStatus | None, moving: Mapping[str, int]
) -> BalanceDescription:
    """Return the state of automatic replica moves (``auto.balance``).

    ``replicas`` has each broker's replica count. ``status`` is the controller's, or None if no controller reports one.
    """
    mode = BalancePolicy.of(image).mode
    if status is not None and status.directory_moves:
        moving = {**moving, "disk": moving.get("disk", 0) + status.directory_moves}
    if mode == "off" or status is None:
        status = BalanceStatus(mode, paused="" if mode == "off" else "quorum")
    replaced = tuple(_replaced_nodes(image, replicas, is_on=mode != "off"))
    paused = "" if status.is_settling else status.paused
    return BalanceDescription(mode, paused, dict(moving), status.waiting, status.obstacles, replaced, status.has_more)


def _replaced_nodes(image: MetadataImage, replicas: Mapping[BrokerId, int], *, is_on: bool) -> Iterator[ReplacedNode]:
    for number, broker in sorted(image.brokers.items()):
        if (successor := successor_of(image, broker)) is not None:
            count = replicas.get(number, 0)
            is_automatic = is_on and not broker.drained and not (count and successor.drained)
            states = (state for topic in image.topics.values() for state in topic.partitions) if count else ()
            leaderless = sum(state.leader is None and number in state.replicas for state in states)
            yield ReplacedNode(number, successor.broker_id, count, is_automatic, leaderless)
