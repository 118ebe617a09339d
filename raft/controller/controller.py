"""The cluster's controller: broker sessions, fencing and metadata commands (Kafka's QuorumController).

Every node has a ``Controller``. It is *active* on the quorum's leader; elsewhere it only reports the leader's id.
Unlike Kafka's controller, it does not compute metadata changes. It proposes commands to the Raft log, and the state
machine of every node decides them when it applies them (raft/metadata).

Heartbeats are kept in memory only. The controller proposes just the state changes that follow from them::

    unfenced -> fenced     the session has expired, or the broker has no control stream and its port refuses a probe
    fenced -> unfenced     the broker sends heartbeats and has applied its own fencing; others can reach a new one

``run`` is a reconciliation loop. Each pass compares the current state with the desired one and proposes the difference:
fencing, enabling a feature level, preferred leader elections, more replicas for internal topics, elections after an
unsafe recovery, changes of the voters, demotions, and automatic moves. So a later pass retries a proposal whose outcome
is FAILED or UNKNOWN.

Invariants:

- A pass has no await, so it sees one metadata image. Proposals and probes run as tasks.
- At most one proposal of the loop is in flight for each broker, and one for each of the other duties.
- All sessions restart when this node becomes active and after its process was paused, so that no broker is fenced
  for heartbeats that this node could not receive.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Collection
from functools import partial

import structlog
from msgspec.structs import replace

from ottla.common.clock import Clock
from ottla.common.cluster_clock import ClusterClock, expiry_ms
from ottla.common.scheduling import RunBlocking
from ottla.common.tasks import cancel_and_wait
from ottla.log.model import BrokerEpoch, BrokerId

from ..consensus.proposals import QuorumUnavailable
from ..metadata.commands import (
    MAX_COMMAND_BYTES,
    AlterConfigs,
    AutomaticMove,
    Body,
    Command,
    CreatePartitions,
    CreateTopic,
    DeleteTopic,
    ElectLeaders,
    FenceBroker,
    NoteRemovals,
    RetireNode,
    UnfenceBroker,
    encode_command,
)
from ..metadata.digests import DigestVotes
from ..metadata.feature_levels import STAMP_TRASH_LEVEL, level_to_use
from ..metadata.image import Broker, MetadataImage
from ..metadata.large_placements import with_placement
from ..metadata.legacy import is_outdated
from ..metadata.results import CommandResult, Refused, decode_result, encode_result
from ..metadata.security.commands import SecurityCommand
from ..metadata.state_machine import MetadataStateMachine
from ..metadata.trash_decisions import UNSTAMPED_MS
from .balance_manager import BalanceManager
from .clock_votes import ClockVotes
from .demotions import Demotions
from .interfaces import ControllerSettings, Probe, QuorumPort, SubmitOutcome, Submitted
from .log_elections import LogElections, LogReport
from .maintenance import Balancer, next_replicas
from .member_levels import MemberLevels
from .sessions import BrokerSessions, Heartbeat, HeartbeatResult, PauseReason
from .voter_manager import VoterManager

__all__ = [
    "Controller",
    "ControllerSettings",
    "Heartbeat",
    "HeartbeatResult",
    "Probe",
    "QuorumPort",
    "SubmitOutcome",
    "Submitted",
]

log = structlog.get_logger(__name__)

_CLUSTER, _TOPICS, _RECOVERED, _DEMOTIONS = BrokerId(0), BrokerId(-1), BrokerId(-2), BrokerId(-3)
"""Keys of proposals that concern no single broker."""
_STAMPED_FOR_TRASH = (AlterConfigs, DeleteTopic, NoteRemovals)
"""Commands whose time decides when the trash deletes what they remove."""

SETTLING_S = 60.0
"""A change of the voters that takes longer is reported as the reason why no partition moves."""


class Controller:
    """The controller, which manages broker sessions and proposes metadata commands on the quorum's leader.

    Without ``voter_manager`` the voters never change. ``run_blocking`` plans moves and places large topics off the
    event loop; without it, replicas move only on request. ``on_balanced`` is called after each automatic change.
    """

    def __init__(
        self,
        *,
        quorum: QuorumPort,
        machine: MetadataStateMachine,
        clock: Clock,
        settings: ControllerSettings,
        probe: Probe,
        voters: Callable[[], Collection[int]] = lambda: {1},
        voter_manager: VoterManager | None = None,
        run_blocking: RunBlocking | None = None,
        on_balanced: Callable[[AutomaticMove | RetireNode], None] = lambda change: None,
        sleep: Callable[[float], Awaitable[None]] = asyncio.sleep,
    ) -> None:
        self._quorum = quorum
        self._machine = machine
        self._clock = clock
        self._settings = settings
        self._probe = probe
        self._sleep = sleep
        self._run_blocking = run_blocking
        self._sessions = BrokerSessions(settings.session_s)
        self._voter_manager = voter_manager
        self._voters = voters
        self._clocks = ClockVotes(settings.session_s)
        self._demotions = Demotions()
        self._digests = DigestVotes(voters)
        self._levels = MemberLevels(voters, settings.session_s)
        self._balancer = None if settings.balance_s is None else Balancer(settings.balance_s)
        self._balancing: asyncio.Task[None] | None = None
        self._on_balanced = on_balanced
        self._moves = (
            None
            if run_blocking is None
            else BalanceManager(self._decide, run_blocking, settings.grown_topics, self._balanced)
        )
        self._active_since = 0.0
        self._stable_s = 0.0  # when the voters were last seen to be stable
        self._log_elections = LogElections()
        self._streams: Counter[tuple[BrokerId, BrokerEpoch]] = Counter()
        self._active_term: int | None = None
        self._last_pass: float | None = None
        self._probed_at: dict[BrokerId, float] = {}
        self._proposing: dict[BrokerId, asyncio.Task[None]] = {}
        self._probing: dict[BrokerId, asyncio.Task[None]] = {}
        self._wake = asyncio.Event()
        quorum.add_listener(self._wake.set)

    def heartbeat(self, beat: Heartbeat) -> HeartbeatResult:
        """Renew a broker's session. A fenced broker is unfenced once its metadata has caught up with its fencing."""
        self._notice_activation()
        if beat.digest is not None:
            self._digests.note(beat.broker_id, beat.digest)
        broker = self._machine.image.brokers.get(beat.broker_id)
        known = broker is not None and broker.broker_epoch == beat.broker_epoch
        now, wants_sizes = self._clock.monotonic(), False
        self._clocks.note(beat.broker_id, beat.clock, now)
        if self._active_term is not None and broker is not None and known:
            wants_sizes = self._moves is not None and self._moves.note(beat)
            self._sessions.renew(beat, now)
            self._levels.note(beat, now)
            self._demotions.note(broker, beat.health, beat.applied_index, now)
            self._update_fencing(broker)
        if self._last_pass is not None and now - self._last_pass >= self._settings.tick_s:
            self._wake.set()  # this process is awake now; a timer of its own would wake it five times a second
        return HeartbeatResult(
            active=self._active_term is not None,
            leader_id=self._leader_id(),
            commit_index=self._quorum.commit_index,
            fenced=broker.fenced if broker is not None and known else True,
            draining=broker.draining if broker is not None and known else False,
            diverged=self._digests.differs(beat.broker_id),
            stale=not known,
            takes_part=self._wants_part(beat.broker_id) if self._active_term is not None and known else None,
            wants_logs=known and self._log_elections.wants(beat.broker_id, beat.broker_epoch),
            wants_sizes=wants_sizes,
            balance=None if self._moves is None else self._moves.status,
            clock=self._clocks.verdict(self._machine.image.brokers, self._voters(), now),
            outliers=self._demotions.outliers,
            full=self._demotions.full,
        )

    def note_logs(self, report: LogReport) -> None:
        """Store a broker's report of its log end offsets, for the elections after an unsafe recovery."""
        self._log_elections.note(report)

    def _wants_part(self, broker_id: BrokerId) -> bool | None:
        return self._voter_manager.wants(broker_id) if self._voter_manager is not None else None

    def stream_opened(self, broker_id: BrokerId, broker_epoch: BrokerEpoch) -> None:
        """Note that a broker has opened a control stream in this epoch, which shows that its process is alive."""
        self._streams[broker_id, broker_epoch] += 1
        self._sessions.mark_reachable(broker_id)

    def is_connected(self, broker: Broker) -> bool:
        """Return whether a broker's control stream is open. This reveals a crash before its session expires."""
        return (broker.broker_id, broker.broker_epoch) in self._streams

    def stream_closed(self, broker_id: BrokerId, broker_epoch: BrokerEpoch) -> None:
        """Record that a control stream has ended. If it was the broker's last, the next pass probes its port."""
        self._streams[broker_id, broker_epoch] -= 1
        if self._streams[broker_id, broker_epoch] <= 0:
            del self._streams[broker_id, broker_epoch]
        self._probed_at.pop(broker_id, None)
        self._wake.set()

    async def submit(self, command: Command) -> Submitted:
        """Propose a broker's command, stamped with the expiry time. It may be applied even if this is cancelled."""
        if isinstance(command.body, _STAMPED_FOR_TRASH):
            await self._until_clock_is_confirmed()
        if not self._quorum.is_active:
            return Submitted(SubmitOutcome.NOT_CONTROLLER, self._leader_id())
        if (
            reason := self._levels.feature_level_error(self._machine.image, command.body, self._clock.monotonic())
        ) is not None:
            refused = encode_result(Refused("UNSUPPORTED_VERSION", reason))
            return Submitted(SubmitOutcome.OK, self._leader_id(), self._machine.image.index, refused)
        body = command.body
        if isinstance(body, CreateTopic | CreatePartitions) and self._moves is not None:
            body = replace(body, full=self._moves.avoided(self._machine.image, body))
        if self._run_blocking is not None:
            body = await with_placement(body, self._machine, self._run_blocking)
        data = encode_command(replace(command, proposed_at_ms=self._time_ms_of(body), body=body))
        if len(data) > MAX_COMMAND_BYTES:
            return Submitted(SubmitOutcome.FAILED, self._leader_id(), reason="COMMAND_TOO_LARGE")
        proposal = await self._quorum.propose(data, self._settings.propose_timeout_s)
        outcome = SubmitOutcome[proposal.outcome.name]
        if outcome is SubmitOutcome.FAILED and not self._quorum.is_active:
            outcome = SubmitOutcome.NOT_CONTROLLER  # type: ignore[unreachable]  # it was active before the proposal
        if outcome is not SubmitOutcome.OK:
            return Submitted(outcome, self._leader_id(), reason=proposal.reason)
        return Submitted(outcome, self._leader_id(), proposal.index, proposal.result)

    def _time_ms_of(self, body: Body) -> int:
        """Tokens expire by a command's time, and the trash stores it. A wrong clock must shorten neither's life."""
        clock = self._clock
        if isinstance(body, SecurityCommand):
            return expiry_ms(clock)
        is_unknown = isinstance(body, _STAMPED_FOR_TRASH) and isinstance(clock, ClusterClock) and not clock.is_confirmed
        return UNSTAMPED_MS if is_unknown and level_to_use(self._machine.image) >= STAMP_TRASH_LEVEL else clock.now_ms()

    async def _until_clock_is_confirmed(self) -> None:
        """Wait for the cluster time during a new controller's first session timeout. The clocks may never agree."""
        clock = self._clock
        since = self._active_since if self._active_term == self._quorum.term else clock.monotonic()
        while self._quorum.is_active and isinstance(clock, ClusterClock) and not clock.is_confirmed:
            if clock.monotonic() - since >= self._settings.session_s:
                return
            await self._sleep(self._settings.tick_s)

    async def barrier(self) -> int | None:
        """Return a Raft index that covers all commits before this call, or None if this node cannot confirm one."""
        return await self._current_index(self._quorum.read_barrier)

    async def read_index(self) -> int | None:
        """Return an index as ``barrier`` does, but without writing a log entry."""
        return await self._current_index(self._quorum.read_index)

    async def _current_index(self, read: Callable[[float], Awaitable[int]]) -> int | None:
        if not self._quorum.is_active:
            return None
        try:
            return await read(self._settings.propose_timeout_s)
        except QuorumUnavailable:
            return None

    async def run(self) -> None:
        """Run the reconciliation loop until cancelled."""
        try:
            while True:
                self._wake.clear()
                self._pass()
                await self._wait_for_next_pass()
        finally:
            await self._stop_tasks()

    def _pass(self) -> None:
        """Run one pass of the reconciliation loop: check each broker's session, then start any other due change."""
        now = self._clock.monotonic()
        self._notice_activation()
        self._reset_sessions_after_pause(now)
        image = self._machine.image
        if self._active_term is None or is_outdated(image):
            return
        self._sessions.keep_only(image.brokers)
        for broker in image.brokers.values():
            self._sessions.expect(broker, now)
            self._update_fencing(broker)
            if self._needs_probe(broker, now):
                self._probed_at[broker.broker_id] = now
                self._start(self._probing, broker.broker_id, partial(self._probe_one, broker))
        self._open_level(image)
        self._demote(image, now)
        self._balance(image, now)
        if self._moves is not None:
            self._moves.poll(image, self._machine.replicas, self._pause_reason(image, now), now)
        if self._moves is None or self._moves.status is None or self._moves.status.mode == "off":
            self._grow_topics(image)
        self._elect_by_logs(image, now)
        if self._voter_manager is not None:
            self._voter_manager.poll(image, self._sessions, self._levels, now)

    def _pause_reason(self, image: MetadataImage, now: float) -> PauseReason:
        """Return why automatic partition reassignments are paused, or "" if they are not.

        A new controller waits for one session timeout, because until then absent brokers may not be fenced yet.
        That wait is no problem, and neither is a change of the voters until it has taken SETTLING_S.
        """
        if self._voter_manager is None or self._voter_manager.is_stable:
            self._stable_s = now
        elif now - max(self._stable_s, self._active_since) >= SETTLING_S:
            return "quorum"
        if self._stable_s != now or now - self._active_since < self._settings.session_s:
            return "settling"
        return "upgrade" if image.open_level < image.feature_level or self._levels.is_upgrading(image) else ""

    async def _decide(self, body: Body) -> CommandResult | None:
        submitted = await self.submit(_unrequested(body))
        self._wake.set()
        return None if submitted.result is None else decode_result(submitted.result)

    def _balanced(self, change: AutomaticMove | RetireNode) -> None:
        if self._balancer is not None:
            self._balancer.check_soon(self._clock.monotonic())
        self._on_balanced(change)

    def _open_level(self, image: MetadataImage) -> None:
        """Propose to enable the feature level once no member can start an older release (``DowngradeGuard``)."""
        body = self._levels.opening(image)
        if body is not None and _CLUSTER not in self._proposing:
            self._start(self._proposing, _CLUSTER, partial(self._propose, body))

    def _demote(self, image: MetadataImage, now: float) -> None:
        body = self._demotions.poll(image, self._leader_id(), now)
        if body is not None and _DEMOTIONS not in self._proposing:
            self._start(self._proposing, _DEMOTIONS, partial(self._propose, body))

    def _elect_by_logs(self, image: MetadataImage, now: float) -> None:
        """Propose the replicas with the newest logs as partition leaders, after an unsafe recovery of the quorum."""
        if _RECOVERED not in self._proposing and (body := self._log_elections.next(image, now)) is not None:
            self._start(self._proposing, _RECOVERED, partial(self._elect, body))

    def _grow_topics(self, image: MetadataImage) -> None:
        """Propose more replicas for internal topics that were created when the cluster had one node."""
        if _TOPICS not in self._proposing and (body := next_replicas(image, self._settings.grown_topics)) is not None:
            self._start(self._proposing, _TOPICS, partial(self._propose, body))

    def _balance(self, image: MetadataImage, now: float) -> None:
        """Return leaderships to preferred replicas, a few at a time and with one proposal at a time."""
        if self._balancer is None or (self._balancing is not None and not self._balancing.done()):
            return
        if commands := self._balancer.round(image, self._machine.replicas, now):
            self._balancing = asyncio.create_task(self._elect_in_turn(commands), name="controller-balance")

    async def _elect_in_turn(self, commands: list[ElectLeaders]) -> None:
        for body in commands:
            await self._elect(body)

    async def _elect(self, body: ElectLeaders) -> None:
        try:
            submitted = await self.submit(_unrequested(body))
        except Exception:
            log.exception("electing leaders failed; a later pass tries again")
            return
        kind = "preferred leaders" if body.leader is None else f"broker {body.leader}, whose logs are the newest,"
        log.info(f"{kind} elected for {len(body.elections)} partitions: {submitted.outcome.name}")

    def _notice_activation(self) -> None:
        """Reset the in-memory state if this node has become, or stopped being, the active controller.

        A new controller has missed heartbeats, so each broker gets a full session. Disconnected brokers are probed.
        """
        term = self._quorum.term if self._quorum.is_active else None
        if term != self._active_term:
            self._active_term, self._active_since = term, self._clock.monotonic()
            if self._moves is not None:
                self._moves.clear()
            self._sessions.clear()
            self._levels.clear()
            self._demotions.clear(self._machine.image, self._active_since)
            self._clocks = ClockVotes(self._settings.session_s)
            self._log_elections = LogElections()
            self._probed_at.clear()
            if self._balancer is not None:
                self._balancer.clear()
            if self._voter_manager is not None:
                self._voter_manager.clear()
            self._wake.set()

    def _reset_sessions_after_pause(self, now: float) -> None:
        """Restart all sessions after this process was paused, because heartbeats may be waiting unread."""
        if self._last_pass is not None and now - self._last_pass > self._settings.lull_s + self._settings.pause_s:
            self._sessions.clear()
            self._active_since = now
        self._last_pass = now

    def _update_fencing(self, broker: Broker) -> None:
        if broker.broker_id in self._proposing:
            return
        body = self._sessions.verdict(broker, self._clock.monotonic())
        if body is not None and not (isinstance(body, UnfenceBroker) and self._awaits_probes(broker)):
            self._start(self._proposing, broker.broker_id, partial(self._propose, body))

    def _awaits_probes(self, broker: Broker) -> bool:
        """Return whether a broker is new, and others have yet to reach it. The quorum's leader has reached a voter."""
        has_replicas = self._machine.replicas.load.replicas[broker.broker_id]
        is_new = broker.is_unreached or not broker.disk_epochs or not has_replicas
        if not is_new or not broker.never_served or broker.broker_id in self._voters():
            return False
        return not self._demotions.may_join(self._machine.image, broker, self._clock.monotonic())

    async def _propose(self, body: Body) -> None:
        submitted = await self.submit(_unrequested(body))
        write = log.warning if isinstance(body, FenceBroker) else log.info
        write(f"{body}: {submitted.outcome.name} {_describe(submitted)}")

    def _needs_probe(self, broker: Broker, now: float) -> bool:
        if broker.fenced or self.is_connected(broker):
            return False
        last = self._probed_at.get(broker.broker_id)
        due = last is None or now - last >= self._settings.probe_interval_s
        return due and broker.broker_id not in self._probing

    async def _probe_one(self, broker: Broker) -> None:
        accepts = await self._probe(broker.host, broker.port)
        # the broker may have connected again during the probe
        if not accepts and not self.is_connected(broker):
            self._sessions.mark_unreachable(broker)
            self._wake.set()

    def _start(
        self, tasks: dict[BrokerId, asyncio.Task[None]], broker_id: BrokerId, work: Callable[[], Awaitable[None]]
    ) -> None:
        async def guarded() -> None:
            try:
                await work()
            except Exception:
                log.exception(f"broker {broker_id}: the check failed; the next pass repeats it")

        task = asyncio.create_task(guarded(), name=f"controller-broker-{broker_id}")
        tasks[broker_id] = task
        task.add_done_callback(lambda _: tasks.pop(broker_id, None))

    async def _wait_for_next_pass(self) -> None:
        if self._active_term is None:
            await self._wake.wait()  # becoming leader also sets the event
            return
        timer = asyncio.ensure_future(self._sleep(self._settings.lull_s))
        timer.add_done_callback(lambda done: None if done.cancelled() else self._wake.set())
        try:
            await self._wake.wait()
        finally:
            timer.cancel()

    async def _stop_tasks(self) -> None:
        tasks = [*self._proposing.values(), *self._probing.values(), *(self._moves.tasks() if self._moves else ())]
        if self._voter_manager is not None:
            self._voter_manager.clear()
        await cancel_and_wait(*tasks, self._balancing)

    def _leader_id(self) -> BrokerId | None:
        leader = self._quorum.leader_id
        return None if leader is None else BrokerId(leader)


def _unrequested(body: Body) -> Command:
    return Command(0, None, body)


def _describe(submitted: Submitted) -> CommandResult | str:
    return submitted.reason if submitted.result is None else decode_result(submitted.result)
