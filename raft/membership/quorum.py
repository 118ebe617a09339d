"""The metadata quorum as used by the rest of Ottla: propose commands, get their results, and read current state.

This module also drives the Raft engine. It passes the transport's events to the engine, and ticks the engine when
something has happened or is due. These calls are never nested.
"""

import asyncio
import contextlib
import contextvars
from collections.abc import Callable, Mapping
from pathlib import Path

import aiohttp
import structlog
from aiohttp import web

from ottla.common.clock import Clock
from ottla.common.randomness import RandomSource
from ottla.common.tasks import cancel_and_wait
from ottla.log.environment.storage import Storage

from ..consensus.barrier import GroupCommit, RunSync
from ..consensus.engine import SafeSyncObj
from ..consensus.proposals import (
    PROPOSALS_MAX as PROPOSALS_MAX,
    AppliedIndex,
    OpenProposals,
    Proposal as Proposal,
    ProposalStatus as ProposalStatus,
    QuorumSettings as QuorumSettings,
    QuorumUnavailable as QuorumUnavailable,
    failed,
)
from ..consensus.pysyncobj_core import ElectionTiming
from ..consensus.snapshot_manager import SnapshotManager, StateHooks
from ..consensus.snapshot_transfer import SNAPSHOT_PATH
from ..consensus.transport import RAFT_PATH, Connected, RaftTransport
from ..consensus.voter_set import VoterEndpoint, VoterRecord, VoterSet
from ..consensus.wal import EntryId, WriteAheadLog
from ..consensus.wal_format import MAX_COMMAND_BYTES
from ..peers.feature_levels import KNOWN
from ..peers.handshake import PeerIdentity
from ..peers.identity import Acknowledged
from ..peers.session import PeerSession, PeerTls
from .log_position import LogPosition
from .observer_fetch import TAIL_PATH, LeaderAndTerm, TailResponse, handle_tail
from .observer_transport import TailHandler

log = structlog.get_logger(__name__)


class MetadataQuorum:
    """One voter or learner of the metadata quorum. ``voters`` is the initial voter set, which the log may replace.

    ``apply(index, term, command)`` is called on the event loop for every committed command in order. After each start
    it begins with the first command that is in no snapshot. It must be deterministic and must not raise. ``state``
    takes and restores snapshots; without it there are none, and the log grows. ``on_fatal`` is called once if this node
    must stop, because of a failed sync or a broken invariant. ``run_blocking`` runs one function at a time outside the
    event loop. ``cluster_level`` returns the cluster's feature level, which peers must support. ``refused`` is called
    when a handshake fails because the other node follows another generation of the quorum.
    """

    def __init__(
        self,
        *,
        local: PeerIdentity,
        voters: Mapping[int, VoterEndpoint],
        directory: Path,
        storage: Storage,
        clock: Clock,
        rng: RandomSource,
        secret: bytes | None,
        apply: Callable[[int, int, bytes], bytes],
        state: StateHooks | None = None,
        settings: QuorumSettings | None = None,
        run_blocking: RunSync,
        on_fatal: Callable[[BaseException], None],
        cluster_level: Callable[[], int] = lambda: KNOWN.oldest,
        tls: PeerTls | None = None,
        applied: AppliedIndex | None = None,
        refused: Callable[[], None] = lambda: None,
    ) -> None:
        self._tls = tls
        self._cluster_level = cluster_level
        self._local = local
        self._founders = VoterSet(voters)
        self._clock = clock
        self._rng = rng
        self._apply = apply
        self._settings = settings or QuorumSettings()
        self._run_blocking = run_blocking
        self._on_fatal = on_fatal
        self._next_turn: asyncio.Handle | None = None
        self._context = contextvars.copy_context()
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = 0.0
        others = {node_id: endpoint for node_id, endpoint in voters.items() if node_id != local.node_id}
        self._transport = RaftTransport(
            local,
            others,
            secret,
            rng,
            self._wake,
            cluster_level,
            refused,
            self._acknowledged_by,
            self._has_forgotten,
        )
        self.on_went_back: Callable[[], None] = lambda: None  # called if this node lacks entries that it acknowledged
        self._snapshot_manager = SnapshotManager(
            cluster_id=local.cluster_id,
            founders=self._founders,
            addresses=self._transport.addresses,
            directory=directory,
            storage=storage,
            clock=clock,
            rng=rng,
            secret=secret,
            hooks=state,
            run_blocking=run_blocking,
            wake=self._wake,
            failed=self._task_ended,
        )
        self._wal: WriteAheadLog | None = None
        self._core: SafeSyncObj | None = None
        self._session: aiohttp.ClientSession | None = None
        self._tasks: list[asyncio.Task[None]] = []
        self._applied = applied or AppliedIndex()
        self._seen: tuple[object, ...] = ()
        self._proposals = OpenProposals(self._wake, self._settings.propose_timeout_s)
        self._left_at: LogPosition | None = None
        self.newest_voters: VoterRecord | None = None  # in the log when this voter stopped, committed or not
        self._ended = False
        self._tail = TailHandler(self._read_tail, secret, local.cluster_id)
        self.add_listener(self._tail.changed)

    # Start and stop

    async def start(self) -> None:
        """Recover the state and the log, then take part in Raft. Raises WalDamaged, SnapshotDamaged or OSError."""
        self._wal, snapshot, voters = await self._snapshot_manager.recover()
        settings = self._settings
        self._core = SafeSyncObj(
            self._local.node_id,
            voters,
            wal=self._wal,
            transport=self._transport,
            clock=self._clock,
            rng=self._rng,
            apply=self._apply,
            timing=ElectionTiming(settings.heartbeat_s, settings.election_min_s, settings.election_max_s),
            snapshot=snapshot,
            compaction=settings.compaction,
        )
        commit = GroupCommit(self._wal, self._run_blocking, self._synced)
        self._session = aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=None))
        peers = PeerSession(self._session, self._tls)
        self._snapshot_manager.start(peers)
        others = {node_id: endpoint for node_id, endpoint in self.voters.items() if node_id != self._local.node_id}
        self._transport.follow(others)
        self._transport.start(peers)
        syncing = asyncio.create_task(commit.run(), name="raft-sync")
        syncing.add_done_callback(self._task_ended)
        self._tasks = [syncing]
        self._wake()

    async def seed(self, entry_id: EntryId, voters: VoterRecord) -> None:
        """Save an observer's state, as of ``entry_id``, as the snapshot from which ``start`` then continues.

        Raises the same errors as ``start``.
        """
        await self._snapshot_manager.seed(entry_id, voters)

    async def leave(self, *, went_back: bool = False) -> None:
        """Record on disk that this node starts as an observer from now on. Call it after ``stop``. Raises OSError."""
        await self._snapshot_manager.leave(went_back=went_back)

    @property
    def position(self) -> LogPosition:
        """The last applied entry, and the voters in effect there. After ``stop`` it keeps its last value."""
        if self._left_at is not None:
            return self._left_at
        assert self._core is not None
        assert self._wal is not None
        index = self._core.applied_index
        return LogPosition(EntryId(index, self._wal.term_at(index)), self._core.voters_at(index))

    async def stop(self) -> None:
        """Stop this voter. A leader first tries briefly to transfer leadership. Pending proposals end as UNKNOWN."""
        if self._core is not None and not self._ended:
            await self._transfer_leadership()
        self._end()
        if self._core is not None and self._wal is not None:
            self._left_at, self.newest_voters = self.position, self._core.newest_voters
        await cancel_and_wait(*self._tasks, *self._snapshot_manager.jobs)
        self._tasks = []
        await self._transport.stop()
        self._applied.remove_listener(self._tail.changed)
        if self._session is not None:
            await self._session.close()
            self._session = None
        if self._wal is not None:
            wal, self._wal = self._wal, None
            await self._run_blocking(wal.close)  # this runs after a sync that is still in progress

    def add_routes(self, app: web.Application) -> None:
        app.router.add_get(RAFT_PATH, self._transport.handle)
        app.router.add_get(SNAPSHOT_PATH, self._snapshot_manager.handler.handle)
        app.router.add_get(TAIL_PATH, self._tail.handle)

    async def raft_handler(self, request: web.Request) -> web.StreamResponse:
        """Serve another node's Raft stream. This is the HTTP handler of the Raft route."""
        return await self._transport.handle(request)

    async def snapshot_handler(self, request: web.Request) -> web.Response:
        """Serve another node's HTTP request for a snapshot."""
        return await self._snapshot_manager.handler.handle(request)

    async def tail_handler(self, request: web.Request) -> web.StreamResponse:
        """Serve an observer's HTTP request for committed entries."""
        return await self._tail.handle(request)

    def _read_tail(self, after: EntryId) -> TailResponse | None:
        if self._core is None or self._wal is None or self._ended:
            return None
        core, view = self._core, LeaderAndTerm(self.leader_id or 0, self.term)
        return handle_tail(self._wal, core.applied_index, core.newest_snapshot, view, after)

    def _acknowledged_by(self, node_id: int) -> Acknowledged | None:
        return None if self._core is None or self._ended else self._core.acknowledged_by(node_id)

    def _has_forgotten(self, acknowledged: Acknowledged) -> bool:
        has_forgotten = self._core is not None and not self._ended and self._core.has_forgotten(acknowledged)
        if has_forgotten:
            self.on_went_back()
        return has_forgotten

    async def _transfer_leadership(self) -> None:
        assert self._core is not None
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(self._settings.transfer_timeout_s):
                while self._core.is_leader and len(self.voters) > 1 and not self._ended:
                    self._core.transfer_leadership()
                    await asyncio.sleep(self._settings.heartbeat_s / 4)

    def _end(self) -> None:
        self._ended = True
        for handle in (self._timer, self._next_turn):
            if handle is not None:
                handle.cancel()
        self._proposals.end()
        self._applied.stop()

    def _task_ended(self, task: asyncio.Task[None]) -> None:
        if task.cancelled() or self._ended:
            return
        error = task.exception()
        assert error is not None  # these tasks end only with an error or a cancellation
        self._fail(error)

    def _fail(self, error: BaseException) -> None:
        log.critical(f"OTTLA-RAFT-STOPPED: {error}", exc_info=error)
        for other in (*self._tasks, *self._snapshot_manager.jobs):
            other.cancel()
        self._end()
        self._on_fatal(error)

    # The driver. It is no task, because waking a task costs an idle node as much as the work itself.

    def _wake(self) -> None:
        """Schedule one run of the Raft engine, which processes all events that arrive until then."""
        if self._next_turn is None and self._core is not None and not self._ended:
            self._next_turn = asyncio.get_running_loop().call_soon(self._drive, context=self._context)

    def _drive(self) -> None:
        assert self._core is not None
        self._next_turn = None
        try:
            self._turn(self._core)
            if not self._ended:
                self._set_timer(self._core.next_deadline())
        except Exception as error:
            self._fail(error)

    def _set_timer(self, deadline: float) -> None:
        # Each heartbeat moves the deadline back. A timer that fires too early costs less than a new timer.
        if self._timer is not None:
            if self._timer_at <= deadline:
                return
            self._timer.cancel()
        self._timer_at = deadline
        delay = max(0.0, deadline - self._clock.monotonic())
        self._timer = asyncio.get_running_loop().call_later(delay, self._time_is_up, context=self._context)

    def _time_is_up(self) -> None:
        self._timer = None
        if self._next_turn is None:
            self._drive()

    def _turn(self, core: SafeSyncObj) -> None:
        self._proposals.turn_begins()
        for event in self._transport.take_events():
            if isinstance(event, Connected):
                core.connected(event.node_id, event.up)
            else:
                core.receive(event.node_id, event.message)
        if core.is_due:
            core.doTick(0)
        partners = core.new_partners()
        if partners is not None:
            self._transport.follow(partners)
        self._snapshot_manager.poll(core)
        self._announce(core)

    def _synced(self) -> None:
        assert self._core is not None
        self._core.released()
        self._wake()

    def _announce(self, core: SafeSyncObj) -> None:
        seen = (core.is_leader, core.is_active, core.leader_id, core.term, core.applied_index)
        if seen == self._seen:
            return
        self._seen = seen
        self._applied.changed(core.applied_index)

    # Interface for the rest of Ottla

    def add_listener(self, callback: Callable[[], None]) -> None:
        """Call ``callback``, which must not raise, whenever the leadership or the applied index has changed."""
        self._applied.add_listener(callback)

    async def propose(self, command: bytes, timeout_s: float | None = None) -> Proposal:
        """Commit ``command`` and wait until it is applied on this node. Only the leader can do this.

        After ``timeout_s`` the outcome is UNKNOWN. This raises only if cancelled; the command may then still commit.
        """
        if len(command) > MAX_COMMAND_BYTES:
            return failed(f"COMMAND_TOO_LARGE: {len(command)} bytes; the limit is {MAX_COMMAND_BYTES}")
        if self._core is None or self._ended or not self._core.is_leader:
            return failed("NOT_LEADER")
        return await self._proposals.propose(self._core, command, timeout_s)

    async def read_barrier(self, timeout_s: float | None = None) -> int:
        """Return a Raft index such that a node that has applied it has everything committed before this call.

        This commits a no-op, shared by all calls in the same turn of the event loop (Raft paper, section 8, with a log
        entry instead of a round of heartbeats). Raises QuorumUnavailable.
        """
        if self._core is None or self._ended or not self._core.is_leader:
            raise QuorumUnavailable("this node is not the quorum's leader")
        return await self._proposals.read_barrier(self._core, timeout_s)

    async def read_index(self, timeout_s: float | None = None) -> int:
        """Return an index as ``read_barrier`` does, but write nothing: a majority confirms this leader's term.

        Raises QuorumUnavailable.
        """
        if self._core is None or self._ended or not self._core.is_leader:
            raise QuorumUnavailable("this node is not the quorum's leader")
        return await self._proposals.read_index(self._core, timeout_s)

    async def wait_applied(self, index: int, timeout_s: float) -> None:
        """Wait until entry ``index`` is applied on this node. Raises TimeoutError."""
        await self._applied.wait(index, timeout_s)

    @property
    def is_leader(self) -> bool:
        """Whether this node is the leader, as far as it knows."""
        return self._core is not None and not self._ended and self._core.is_leader

    @property
    def is_active(self) -> bool:
        """Whether this node leads and has applied all entries of earlier terms, so that its state is current."""
        return self.is_leader and self._core is not None and self._core.is_active

    @property
    def leader_id(self) -> int | None:
        """The quorum's leader, as far as this node knows."""
        return None if self._core is None or self._ended else self._core.leader_id

    @property
    def term(self) -> int:
        return 0 if self._core is None else self._core.term

    @property
    def commit_index(self) -> int:
        return 0 if self._core is None else self._core.commit_index

    @property
    def applied_index(self) -> int:
        return 0 if self._core is None else self._core.applied_index

    @property
    def last_index(self) -> int:
        """Index of the last entry in this node's log, committed or not."""
        return 0 if self._wal is None else self._wal.last_index

    @property
    def last_entry(self) -> EntryId:
        return EntryId(0, 0) if self._wal is None else self._wal.last

    @property
    def snapshots_installed(self) -> int:
        """The number of snapshots from a leader that this node has installed since it started."""
        return self._snapshot_manager.installed

    @property
    def voters(self) -> VoterSet:
        """The voters in effect, by node id."""
        return self._founders if self._core is None else self._core.voters

    # Addresses

    def found(self, voters: VoterSet) -> None:
        """Record the addresses at which ``voters`` were found, as alternatives to their addresses in the log."""
        for node_id, endpoint in voters.items():
            known = self.voters.get(node_id)
            if known is None or known[:2] != endpoint[:2]:
                self._transport.seen(node_id, endpoint.host, endpoint.port)

    def address_of(self, node_id: int) -> VoterEndpoint | None:
        """Return the address at which this node contacts a voter or learner, or None if it does not contact it."""
        return self._transport.addresses.get(node_id)

    # Changing the voters

    def set_learners(self, learners: Mapping[int, VoterEndpoint]) -> None:
        """Replace the set of learners to which this leader replicates. Does nothing on any other node."""
        if self._core is not None and not self._ended:
            self._core.set_learners(learners)
            self._wake()

    def transfer_leadership(self) -> bool:
        """Transfer the leadership to another voter. Returns False if none is ready."""
        return self._core is not None and not self._ended and self._core.transfer_leadership()

    def is_responsive(self, node_id: int) -> bool:
        """Return whether a node is this leader, or has responded to it recently from its address in the Raft log."""
        is_responsive = self._core is not None and not self._ended and node_id in self._core.responsive_nodes()
        return is_responsive and not self._transport.is_elsewhere(node_id)

    def behind(self, node_id: int) -> int | None:
        """Return by how many log entries a voter or learner lags, or None if this node does not know."""
        return None if self._core is None or self._ended else self._core.behind(node_id)

    async def change_voters(self, wanted: VoterSet, timeout_s: float | None = None) -> Proposal:
        """Commit a new voter set, which may add or remove one voter, or change addresses. Only the leader can do this.

        The outcomes are those of ``propose``. A change that would be unsafe now is FAILED, with the reason.
        """
        if self._core is None or self._ended:
            return failed("NOT_LEADER")
        return await self._proposals.change_voters(self._core, wanted, timeout_s)
