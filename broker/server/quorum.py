"""A node's part in the metadata quorum: state machine, Raft (voter or observer), and the controller."""

import asyncio
import contextlib
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import structlog

from ottla.log.model import BrokerId
from ottla.protocol.addresses import Address
from ottla.protocol.frames import MAX_FRAME_BYTES
from ottla.protocol.message import INTERNAL_TOPICS
from ottla.raft.consensus.compaction import CompactionSettings
from ottla.raft.consensus.proposals import AppliedIndex
from ottla.raft.consensus.recovery import has_gone_back, takes_part
from ottla.raft.consensus.snapshot_manager import Captured, StateHooks
from ottla.raft.consensus.voter_set import VoterEndpoint, VoterRecord, VoterSet
from ottla.raft.controller.controller import Controller, ControllerSettings
from ottla.raft.controller.log_elections import LogEnd
from ottla.raft.controller.sessions import HeartbeatResult
from ottla.raft.controller.voter_manager import VoterManager
from ottla.raft.controller.voter_planner import VoterPolicy
from ottla.raft.membership.bootstrap import BootstrapResult
from ottla.raft.membership.identity import DowngradeGuard, founders_of, read_known_voters, save_known_voters
from ottla.raft.membership.log_position import LogPosition
from ottla.raft.membership.observer_snapshots import ObserverSnapshots
from ottla.raft.membership.quorum import MetadataQuorum, QuorumSettings
from ottla.raft.membership.quorum_role import QuorumRole
from ottla.raft.metadata.commands import AutomaticMove, RetireNode
from ottla.raft.metadata.events import Event, PartitionChanged
from ottla.raft.metadata.image import Broker, MetadataImage, empty_image
from ottla.raft.metadata.image_changes import changed_states
from ottla.raft.metadata.image_codec import decode_image, image_pieces
from ottla.raft.metadata.replica_index import ReplicaIndex
from ottla.raft.metadata.state_machine import MetadataStateMachine
from ottla.raft.peers.handshake import PeerIdentity

from ..health.monitor import HealthMonitor
from ..peers.controller_channel import (
    ControllerChannel,
    ControllerLink,
    ControllerUnavailable,
    LinkLost,
    LocalLink,
)
from ..peers.node_streams import ControlLink, Dialer, probe
from ..resources.environment import Environment
from ..settings import Settings
from .clock_watch import ClockWatch
from .startup import is_old_copy, note_old_copy
from .storage import StorageComponents

if TYPE_CHECKING:
    from ottla.raft.membership.observer import MetadataObserver

log = structlog.get_logger(__name__)

FRAME_SLACK_BYTES = 1 << 20
"""A replica response may exceed a data frame by this much: it may contain one whole batch and its header."""
LONG_WAIT_S = 60.0
RETRY_S = 0.05


def grown_topics(settings: Settings) -> frozenset[str]:
    """Return the internal topics with no configured replication factor, which gain replicas as the cluster grows."""
    chosen = set()
    if settings.offsets_topic_replication_factor is not None:
        chosen.add("__consumer_offsets")
    if settings.transaction_state_log_replication_factor is not None:
        chosen.add("__transaction_state")
    return INTERNAL_TOPICS - chosen


def _addresses(nodes: Iterable[Broker | VoterEndpoint]) -> list[str]:
    return list(dict.fromkeys(str(Address(each.host, each.port)) for each in nodes))


class QuorumComponents(ABC):
    """The components of a node that maintain the cluster's metadata.

    Each new image is passed to ``_take`` when it is applied.
    """

    storage: StorageComponents  # set by the subclass, as the next one
    health: HealthMonitor

    def __init__(
        self,
        settings: Settings,
        environment: Environment,
        formed: BootstrapResult,
        local: PeerIdentity,
        secret: bytes | None,
        on_fatal: Callable[[BaseException], None],
        downgrade_guard: DowngradeGuard,
    ) -> None:
        self.downgrade_guard = downgrade_guard
        self.refused: Callable[[], None] = lambda: None  # called when a voter follows another generation of the quorum
        self.find_voters: Callable[[list[str]], Awaitable[VoterRecord | None]] | None = None  # queries these nodes, too
        self.on_voters: list[Callable[[VoterRecord], None]] = []  # called with the voters that replace the founders
        self._saving: set[asyncio.Future[None]] = set()
        self._reporting: asyncio.Task[None] | None = None
        self._settings = settings
        self._environment = environment
        self._local = local
        self._secret = secret
        self._on_fatal = on_fatal
        self.budgets = environment.budgets
        self._logged_leader: tuple[int, int] | None = None  # with its term
        self._failed_dials = 0  # since that leader was elected
        self.node_id = BrokerId(formed.node_id)
        self.generation = formed.generation
        self._raft = Path(settings.data) / formed.generation.directory
        self._founders = formed.founders
        self.founder_count = len(formed.voters)
        first = empty_image(formed.cluster_id, formed.founded_level, is_secured=formed.founded_secured)
        self.machine = MetadataStateMachine(first, self._note_events)
        self._changed_states: list[PartitionChanged] | None = None  # by the command that is being applied
        self.unclean_elections = 0  # that this node has seen
        self.known_voters = read_known_voters(Path(settings.data), environment.storage, formed.generation)
        known = self.known_voters or VoterRecord(0, founders_of(formed.voters))
        self._was_old_copy = is_old_copy(environment.storage, Path(settings.data))
        self._is_registered = False
        self.quorum = QuorumRole(
            self.node_id,
            environment.clock,
            votes=takes_part(self._raft, environment.storage, is_founder=formed.is_founder),
            make_voter=self._make_quorum,
            make_observer=lambda applied, position, contacts: self._make_observer(applied, position, contacts or known),
            catch_up=self._apply_new_entry,
            went_back=has_gone_back(self._raft, environment.storage),
            changed=self._remember_voters,
            on_fatal=on_fatal,
        )
        self.copies = ObserverSnapshots(
            directory=self._raft,
            storage=environment.storage,
            cluster_id=formed.name,
            get_position=lambda: None if self.quorum.takes_part else self.quorum.position,
            capture=self._capture,
            run_blocking=environment.run_for_raft,
        )
        self.controller = self._make_controller()
        # The setting limits requests. A leader's response has the batches of many of them.
        frame_max = max(settings.frame_bytes_max, MAX_FRAME_BYTES) + FRAME_SLACK_BYTES
        self._dialer = Dialer(environment.session, local, secret, environment.rng, frame_max, self.cluster_level)
        self.clock_watch = ClockWatch(
            environment.clock,
            environment.storage,
            Path(settings.data),
            environment.run_for_logs,
        )
        self.channel = self._make_channel()

    def _note_events(self, image: MetadataImage, events: Sequence[Event]) -> None:
        self._changed_states = changed_states(events)
        for event in events:
            if isinstance(event, PartitionChanged) and event.elected_from == "unclean":
                self.unclean_elections += 1

    @abstractmethod
    def _take(self, image: MetadataImage, changes: Sequence[PartitionChanged] | None = None) -> None:
        """Apply a new image's roles and settings. ``changes`` lists all its partition changes; None if unknown."""

    @abstractmethod
    def _log_ends(self) -> list[LogEnd]:
        """Return the ends of this node's partition logs, which the controller needs after an unsafe recovery."""

    @property
    def voters(self) -> VoterSet:
        """The newest voters that this node knows, by node id."""
        return self.quorum.voters

    def members(self) -> list[str]:
        return _addresses([*self.machine.image.brokers.values(), *self.voters.values()])

    def silent_members(self) -> list[str]:
        """Return the addresses of the members that GenerationWatch should query periodically.

        The quorum's leader queries the members that are fenced or unresponsive, and its followers query nobody. Without
        a leader, voters query all members, and other nodes query the voters.
        """
        quorum = self.quorum
        if quorum.leader_id is None:
            return self.members() if self.node_id in self.voters else _addresses(self.voters.values())
        if not quorum.is_leader:
            return []
        voters = [
            at for number, at in self.voters.items() if number != self.node_id and not quorum.is_responsive(number)
        ]
        others = (each for each in self.machine.image.brokers.values() if each.broker_id != self.node_id)
        brokers = [each for each in others if each.fenced or not self.controller.is_connected(each)]
        return _addresses([*brokers, *voters])

    async def _find_voters(self) -> VoterRecord | None:
        return None if self.find_voters is None else await self.find_voters(self.members())

    def _remember_voters(self, known: VoterRecord) -> None:
        if known.index > (0 if self.known_voters is None else self.known_voters.index):
            self.known_voters = known
            for callback in self.on_voters:
                callback(known)
            save = partial(
                save_known_voters, Path(self._settings.data), self._environment.storage, known, self.generation
            )
            saving = asyncio.ensure_future(self._environment.run_for_raft(save))
            self._saving.add(saving)
            saving.add_done_callback(self._note_saved)

    def _note_saved(self, saving: "asyncio.Future[None]") -> None:
        self._saving.discard(saving)
        if not saving.cancelled() and (problem := saving.exception()) is not None:
            # the file only lists the nodes to contact first
            log.warning("quorum.voters_not_saved", problem=str(problem))

    async def watch_membership(self) -> None:
        """Become an observer if this node was removed from the voters without being told. Runs until cancelled."""
        await self.quorum.watch(self._find_voters)

    def _make_quorum(self, applied: AppliedIndex) -> MetadataQuorum:
        settings, environment = self._settings, self._environment
        return MetadataQuorum(
            local=self._local,
            voters=self._founders,
            directory=self._raft,
            storage=environment.storage,
            clock=environment.clock,
            rng=environment.rng,
            secret=self._secret,
            apply=self._apply,
            state=StateHooks(self._capture, self._read_state),
            settings=QuorumSettings(
                heartbeat_s=settings.raft_heartbeat_ms / 1000,
                election_min_s=settings.raft_election_min_ms / 1000,
                election_max_s=settings.raft_election_max_ms / 1000,
                compaction=CompactionSettings(
                    entries=settings.raft_snapshot_entries,
                    bytes=settings.raft_snapshot_bytes,
                    kept=settings.raft_log_entries_kept,
                ),
            ),
            run_blocking=environment.run_for_raft,
            on_fatal=self._on_fatal,
            cluster_level=self.cluster_level,
            tls=environment.peer_tls,
            applied=applied,
            refused=lambda: self.refused(),
        )

    def _make_observer(
        self, applied: AppliedIndex, position: LogPosition | None, contacts: VoterRecord | None
    ) -> "MetadataObserver":
        from ottla.raft.membership.observer import MetadataObserver  # voters do not need it

        environment = self._environment
        return MetadataObserver(
            local=self._local,
            founders=self._founders,
            contacts=contacts,
            session=environment.session,
            clock=environment.clock,
            rng=environment.rng,
            secret=self._secret,
            apply=self._apply,
            state=StateHooks(self._capture, self._read_state),
            committed=self._heard_of_commits,
            run_blocking=environment.run_for_raft,
            on_fatal=self._on_fatal,
            position=position,
            applied=applied,
            find_voters=self._find_voters,
        )

    def _make_controller(self) -> Controller:
        settings = self._settings
        balance_s = settings.leader_imbalance_check_interval_ms / 1000
        return Controller(
            quorum=self.quorum,
            machine=self.machine,
            clock=self._environment.clock,
            settings=ControllerSettings(
                session_s=settings.broker_session_timeout_ms / 1000,
                balance_s=balance_s if settings.auto_leader_rebalance_enable else None,
                grown_topics=grown_topics(settings),
            ),
            probe=probe,
            voters=lambda: self.voters.keys(),
            voter_manager=VoterManager(self.quorum, VoterPolicy()),
            run_blocking=self._environment.run_for_logs,
            on_balanced=self._log_balanced,
        )

    def _log_balanced(self, change: AutomaticMove | RetireNode) -> None:
        if isinstance(change, RetireNode):
            log.info("balance.node_removed", node=change.broker_id)
            return
        name = f"{self.machine.image.topic_names.get(change.topic_id, change.topic_id)}-{change.partition}"
        event = "balance.move_cancelled" if change.after is None else "balance.move_started"
        log.info(event, partition=name, reason=change.reason, before=change.before, after=change.after)

    def _make_channel(self) -> ControllerChannel:
        return ControllerChannel(
            local=self.node_id,
            leader=lambda: self.quorum.leader_id,
            dial=self._dial_controller,
            clock=self._environment.clock,
            heartbeat_s=self._settings.broker_heartbeat_interval_ms / 1000,
            digest=self.machine.digester.advance,
            guarded_level=lambda: self.downgrade_guard.level,
            on_response=self._on_heartbeat_response,
            disks=lambda: self.storage.disk_monitor.report(),
            directories=lambda: self.storage.directory_balancer.report(),
            clock_report=self.clock_watch.report,
            on_clock=self.clock_watch.note,
            health=lambda: self.health.take_report(),
        )

    def _on_heartbeat_response(self, response: HeartbeatResult) -> None:
        self.quorum.wanted(response.takes_part)
        self.health.note_diagnosis(response.outliers)
        if response.full is not None:
            self.health.note_full(response.full)
        if response.balance is not None:
            self.storage.disk_monitor.poll(with_sizes=response.wants_sizes)
            self.storage.directory_balancer.poll(response.balance)
        if response.wants_logs and (self._reporting is None or self._reporting.done()):
            self._reporting = asyncio.create_task(self.channel.report_logs(self._log_ends()), name="report-logs")

    async def _dial_controller(self, leader: int) -> ControllerLink:
        if self._logged_leader != (leader, self.quorum.term):
            self._logged_leader, self._failed_dials = (leader, self.quorum.term), 0
            log.info("quorum.leader", leader=leader, term=self.quorum.term)
        if leader == self.node_id:
            return LocalLink(self.controller, self.node_id)
        addresses = self._addresses_of(leader)
        host, port = addresses[self._failed_dials % len(addresses)]
        self._failed_dials += 1  # also if the caller's timeout cancels it
        stream = await self._dialer.dial(host, port, leader, "control")
        self._failed_dials -= 1
        return ControlLink(stream)

    def _addresses_of(self, leader: int) -> list[tuple[str, int]]:
        """Return the addresses to try for the quorum's leader: as a voter, and as a broker. Raises LinkLost.

        Either address may be missing or old. A lagging node may not know yet that the leader is a voter. And if the
        leader has moved, its voter record keeps the old address until another voter leads.
        """
        known = self.quorum.address_of(leader) or self.voters.get(leader)
        broker = self.machine.image.brokers.get(BrokerId(leader))
        addresses = [(each.host, each.port) for each in (known, broker) if each is not None]
        if not addresses:
            raise LinkLost(f"node {leader} leads the quorum, but its address is not known yet")
        return addresses

    def _heard_of_commits(self) -> int:
        response = self.channel.last_response
        return 0 if response is None else response.commit_index

    def _apply(self, index: int, term: int, command: bytes) -> bytes:
        result = self.machine.apply(index, term, command)
        self.downgrade_guard.follow(self.machine.image.feature_level)
        self._take(self.machine.image, self._changed_states)
        return result

    def _capture(self) -> Captured:
        image = self.machine.image
        return Captured(image.feature_level, lambda: image_pieces(image))

    def _read_state(self, data: bytes) -> Callable[[], None]:
        image = decode_image(data)
        return partial(self._restore, image, ReplicaIndex(image.topics))

    def _restore(self, image: MetadataImage, replicas: ReplicaIndex) -> None:
        """Install a snapshot.

        A snapshot skips many commands, so replicas must derive their roles from the image, never from single commands.
        """
        self.machine.restore(image, replicas)
        self.downgrade_guard.follow(image.feature_level)
        self._take(image)

    def cluster_level(self) -> int:
        """Return the cluster's feature level, even while the metadata image still lags after a restart."""
        return max(self.downgrade_guard.level, self.machine.image.feature_level)

    async def _apply_new_entry(self) -> None:
        """Catch up after this node's Raft log was rolled back: commit a new entry, and wait to apply it.

        Afterwards Raft's files no longer show the rollback. So the file ``old-copy`` records it until the node
        registers.
        """
        while True:
            with contextlib.suppress(ControllerUnavailable, OSError):
                if not self._is_registered:
                    await self._note_old_copy(is_old=True)
                return await self.wait_applied(await self.channel.barrier(LONG_WAIT_S))
            await asyncio.sleep(RETRY_S)

    @property
    def is_old_copy(self) -> bool:
        """Whether the data directory was rolled back, so that its replicas may lack acknowledged records."""
        return self._was_old_copy or self.quorum.went_back

    async def note_registered(self) -> None:
        """Record that this broker has registered. Raises OSError.

        Registering tells the quorum of any rollback of the data directory, so the marker file ``old-copy`` is deleted.
        """
        self._is_registered = True
        if self.is_old_copy:
            await self._note_old_copy(is_old=False)

    async def _note_old_copy(self, *, is_old: bool) -> None:
        path = Path(self._settings.data)
        await self._environment.run_for_raft(partial(note_old_copy, self._environment.storage, path, is_old=is_old))

    async def wait_applied(self, index: int) -> None:
        """Wait until this node has applied the metadata up to ``index``, without a time limit."""
        while True:
            try:
                return await self.quorum.wait_applied(index, LONG_WAIT_S)
            except TimeoutError:
                await asyncio.sleep(RETRY_S)  # if Raft has stopped, the next call returns at once
