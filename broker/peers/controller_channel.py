"""A broker's connection to the controller: heartbeats, and commands that are retried until their outcome is known.

Every command carries (broker, broker epoch, sequence). The broker may send it again, to the same controller or to the
next one: the state machine executes it once.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from typing import Protocol

import msgspec
import structlog

from ottla.common.backoff import Backoff
from ottla.common.clock import Clock
from ottla.common.scheduling import until_tick_s
from ottla.common.tasks import cancel_and_wait
from ottla.log.model import BrokerEpoch, BrokerId
from ottla.raft.controller.controller import Controller, SubmitOutcome
from ottla.raft.controller.evidence import HealthReport
from ottla.raft.controller.interfaces import Submitted
from ottla.raft.controller.log_elections import ENDS_MAX, LogEnd, LogReport
from ottla.raft.controller.sessions import (
    ClockReport,
    ClockVerdict,
    DirectoryStatus,
    DiskUsage,
    Heartbeat,
    HeartbeatResult,
    ReplicaSizes,
)
from ottla.raft.metadata.commands import (
    AllocateProducerIds,
    AlterConfigs,
    AlterGroupConfigs,
    AlterOrigins,
    AlterPartition,
    AlterPartitionReassignments,
    AlterPartitions,
    AlterSite,
    AssignNodeId,
    Body,
    Command,
    CreatePartitions,
    CreateTopic,
    DeleteTopic,
    DrainBroker,
    ElectLeaders,
    ExpireTrash,
    NoteRemoteDeletion,
    NoteRemovals,
    PurgeTrash,
    RaiseEpochs,
    RegisterBroker,
    ReplicasOffline,
    ReplicasReturn,
    ReportRemoteStore,
    Requester,
    RestoreRemotePointers,
    RetireNode,
    SetDrained,
    StampTrash,
    TruncateMirrored,
    UndeleteTopic,
    UpdateRemotePointers,
)
from ottla.raft.metadata.digests import ImageDigest
from ottla.raft.metadata.image import RESULT_WINDOW
from ottla.raft.metadata.legacy import SubmittedCommand
from ottla.raft.metadata.results import CommandResult, Refused, decode_result
from ottla.raft.metadata.security.commands import ADMIN, AlterUsers, SecurityCommand
from ottla.raft.peers.feature_levels import KNOWN
from ottla.raft.peers.handshake import HandshakeRefused
from ottla.wire.progress import stall_timeout

log = structlog.get_logger(__name__)

NOT_REGISTERED = BrokerEpoch(0)
"""The broker epoch of a broker that is not registered yet. It only sends queries and opens no session."""
BEATS_MISSED = 4
"""After so many heartbeat intervals without a response the stream is closed. This is well within a session, so a
controller that hangs does not cost a broker its session with the next controller.
"""
COMMANDS_MAX = 1_000
"""Limit of unresolved commands with a timeout, including those whose callers gave up."""
BARRIERS_MAX = 64
"""Limit of concurrent barrier requests; more of them wait here. Together with the RESULT_WINDOW commands that
may be in flight, they stay below the requests that a control stream accepts at once."""

RETRY_S = 0.05
"""Pause between attempts while there is no controller."""
FIRST_RETRY_S = 0.005
"""First pause between attempts at a start; each further one is twice as long. A lone node becomes leader at once."""


class ControllerUnavailable(Exception):
    """No controller responded in time. The command may still be executed."""


class LinkLost(Exception):
    """The stream to the controller broke. The outcome of open requests is unknown."""


class ControllerLink(Protocol):
    """A connection to one controller, in this process or over a control stream. Methods raise LinkLost."""

    async def submit(self, command: Command) -> Submitted:
        """Submit ``command`` to the controller, without retries."""

    async def heartbeat(self, beat: Heartbeat) -> HeartbeatResult:
        """Send a heartbeat."""

    def moved_at_s(self) -> float:
        """Return the event loop's time at which a slow transfer last moved. A heartbeat may wait behind one."""

    async def barrier(self) -> int | None:
        """Return a metadata index that covers all earlier commits, or None if the leadership is unconfirmed."""

    async def read_index(self) -> int | None:
        """Like ``barrier``, but writes no entry to the quorum's log."""

    async def report_logs(self, report: LogReport) -> None:
        """Report the ends of this broker's logs."""

    def close(self) -> None:
        """Close the connection."""


class LocalLink:
    """A ``ControllerLink`` to the controller in this process, which tracks the session of one broker."""

    def __init__(self, controller: Controller, broker_id: BrokerId) -> None:
        self._controller = controller
        self._broker_id = broker_id
        self._opened_for: BrokerEpoch | None = None

    async def submit(self, command: Command) -> Submitted:
        return await self._controller.submit(command)

    async def heartbeat(self, beat: Heartbeat) -> HeartbeatResult:
        return self.beat(beat)

    def moved_at_s(self) -> float:
        return -math.inf

    def beat(self, beat: Heartbeat) -> HeartbeatResult:
        """Hand a heartbeat to the local controller, and open a session for a new broker epoch."""
        if beat.broker_epoch not in (self._opened_for, NOT_REGISTERED):
            self.close()
            self._controller.stream_opened(self._broker_id, beat.broker_epoch)
            self._opened_for = beat.broker_epoch
        return self._controller.heartbeat(beat)

    async def barrier(self) -> int | None:
        return await self._controller.barrier()

    async def read_index(self) -> int | None:
        return await self._controller.read_index()

    async def report_logs(self, report: LogReport) -> None:
        self._controller.note_logs(report)

    def close(self) -> None:
        if self._opened_for is not None:
            self._controller.stream_closed(self._broker_id, self._opened_for)
            self._opened_for = None


def _refusal_of(error: BaseException) -> str:
    """Return the reason for a failed connection if an operator must remove it, and otherwise ""."""
    if "certificate has expired" in str(error) or "certificate is not yet valid" in str(error):
        return f"OTTLA-CLOCK: by this machine's clock, the controller's certificate is not valid. Check both: {error}"
    return str(error) if isinstance(error, HandshakeRefused) else ""


class ControllerChannel:
    """Finds the controller, keeps a connection to it, and submits commands and heartbeats.

    ``leader`` returns the quorum's leader as far as known. ``dial`` connects to it, and raises LinkLost or OSError.
    """

    def __init__(
        self,
        *,
        local: BrokerId,
        leader: Callable[[], int | None],
        dial: Callable[[int], Awaitable[ControllerLink]],
        clock: Clock,
        heartbeat_s: float,
        digest: Callable[[], ImageDigest | None] = lambda: None,
        guarded_level: Callable[[], int] = lambda: 1,
        on_response: Callable[[HeartbeatResult], None] = lambda response: None,
        disks: Callable[[], tuple[DiskUsage | None, ReplicaSizes | None]] = lambda: (None, None),
        directories: Callable[[], DirectoryStatus | None] = lambda: None,
        clock_report: Callable[[], ClockReport | None] = lambda: None,
        on_clock: Callable[[ClockVerdict | None, float], None] = lambda verdict, round_trip_s: None,
        health: Callable[[], HealthReport | None] = lambda: None,
    ) -> None:
        self._local = local
        self._leader = leader
        self._dial = dial
        self._clock = clock
        self._heartbeat_s = heartbeat_s
        self._digest = digest
        self._guarded_level = guarded_level
        self._on_response = on_response
        self._disks = disks
        self._directories = directories
        self._clock_report = clock_report
        self._on_clock = on_clock
        self._health = health
        self._link: ControllerLink | None = None
        self.refusal = ""  # why the controller refuses this node, if it does
        self._linked_to: int | None = None
        self._dialing = asyncio.Lock()
        self._barring = asyncio.Semaphore(BARRIERS_MAX)
        self._broker_epoch: BrokerEpoch | None = None
        self._next_sequence = 0
        self._unresolved: set[int] = set()
        self._numbering = asyncio.Lock()
        self._resolved = asyncio.Event()
        self._tasks: set[asyncio.Task[tuple[CommandResult, int]]] = set()
        self._limited: set[asyncio.Task[tuple[CommandResult, int]]] = set()  # those of ``_tasks`` with a timeout
        self.last_response: HeartbeatResult | None = None
        self.accepted_at_s = -math.inf  # when a controller last responded that this broker is unfenced

    # --- commands ----------------------------------------------------------------------------------------------------

    async def register(self, body: Body) -> tuple[CommandResult, int]:
        """Submit a broker's registration or a cluster's first user, and retry until the outcome is known.

        Returns the result and its index in the quorum's log. The command must be idempotent: it has no sequence number.
        """
        return await self._until_known(Command(0, None, body))

    def registered(self, broker_epoch: BrokerEpoch) -> None:
        """Send further commands and heartbeats with this broker epoch."""
        self._broker_epoch = broker_epoch

    async def commit_index(self) -> int:
        """Wait for an active controller, and return its commit index. Works before this broker is registered."""
        backoff = Backoff(FIRST_RETRY_S, RETRY_S)
        while True:
            link = await self._connected()
            if link is not None:
                try:
                    response = await self._heartbeat(link, Heartbeat(self._local, NOT_REGISTERED, 0))
                except LinkLost:
                    self._drop(link)
                else:
                    if response.active:
                        return response.commit_index
            await asyncio.sleep(backoff.next_s())

    async def barrier(self, timeout_s: float) -> int:
        """Have the quorum commit an empty entry, and return its index. Raises ControllerUnavailable."""
        return await self._current_index(timeout_s, with_entry=True)

    async def read_index(self, timeout_s: float | None) -> int:
        """Return a metadata index that covers everything committed before this call. Raises ControllerUnavailable.

        This writes nothing to the quorum's log.
        """
        return await self._current_index(timeout_s, with_entry=False)

    async def _current_index(self, timeout_s: float | None, *, with_entry: bool) -> int:
        try:
            async with asyncio.timeout(timeout_s), self._barring:
                while True:
                    index = await self._request_index(with_entry=with_entry)
                    if index is not None:
                        return index
                    await asyncio.sleep(RETRY_S)
        except TimeoutError:
            raise ControllerUnavailable(f"no controller confirmed the current metadata within {timeout_s} s") from None

    async def _request_index(self, *, with_entry: bool) -> int | None:
        link = await self._connected()
        if link is None:
            return None
        try:
            # None may mean a slow commit. That is no reason to close the stream, which other requests use. The
            # responses to heartbeats show whether this controller still leads.
            return await (link.barrier() if with_entry else link.read_index())
        except LinkLost:
            self._drop(link)
            return None

    async def submit(
        self, body: Body, timeout_s: float | None = None, *, change_id: str | None = None
    ) -> tuple[CommandResult, int]:
        """Have the quorum execute ``body`` once. Returns its result and its index in the quorum's log.

        ``change_id`` comes from the client: if another broker sends the same change again, it is executed once.
        Raises ControllerUnavailable after ``timeout_s``. The command is still retried in the background, because the
        outcome of each sequence number must become known.
        """
        assert self._broker_epoch is not None, "registered before anything is submitted"
        if timeout_s is not None and len(self._limited) >= COMMANDS_MAX:
            raise ControllerUnavailable(f"{COMMANDS_MAX} commands already wait for a controller")
        task = asyncio.create_task(self._resolve(body, self._broker_epoch, change_id))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        if timeout_s is not None:
            self._limited.add(task)
            task.add_done_callback(self._limited.discard)
        try:
            async with asyncio.timeout(timeout_s):
                return await asyncio.shield(task)
        except TimeoutError:
            raise ControllerUnavailable(f"no controller answered within {timeout_s} s") from None

    async def _resolve(self, body: Body, epoch: BrokerEpoch, change_id: str | None) -> tuple[CommandResult, int]:
        async with self._numbering:  # only one command waits for the event, or each result would wake thousands
            while self._unresolved and self._next_sequence - min(self._unresolved) >= RESULT_WINDOW:
                self._resolved.clear()
                await self._resolved.wait()
            sequence = self._next_sequence
            self._next_sequence += 1
            self._unresolved.add(sequence)
        try:
            return await self._until_known(Command(0, Requester(self._local, epoch, sequence), body, change_id))
        finally:
            self._unresolved.discard(sequence)
            self._resolved.set()

    async def _until_known(self, command: Command) -> tuple[CommandResult, int]:
        while True:
            link = await self._connected()
            if link is not None:
                try:
                    reply = await link.submit(command)
                except LinkLost:
                    self._drop(link)
                else:
                    if reply.outcome is SubmitOutcome.OK:
                        assert reply.result is not None
                        assert reply.index is not None
                        return decode_result(reply.result), reply.index
                    if reply.outcome is SubmitOutcome.FAILED and reply.reason == "COMMAND_TOO_LARGE":
                        return Refused("INVALID_REQUEST", "the request needs a command above 1 MiB; split it"), 0
                    if reply.outcome is SubmitOutcome.NOT_CONTROLLER:
                        self._drop(link)
            await asyncio.sleep(RETRY_S)

    async def report_logs(self, ends: Sequence[LogEnd]) -> None:
        """Send log end offsets to the controller, without retries: its next heartbeat response would ask again."""
        link, epoch = self._link, self._broker_epoch
        if link is None or epoch is None:
            return
        try:
            for first in range(0, max(1, len(ends)), ENDS_MAX):
                is_last = first + ENDS_MAX >= len(ends)
                await link.report_logs(LogReport(self._local, epoch, ends[first : first + ENDS_MAX], is_last))
        except LinkLost:
            self._drop(link)

    # --- the link ----------------------------------------------------------------------------------------------------

    async def _connected(self) -> ControllerLink | None:
        """Return the connection to the quorum's leader, and connect if needed. Returns None if there is none.

        While this node knows no leader, the existing connection is kept. A voter that was removed gets no more Raft
        messages, so it can learn of its removal only from the heartbeat responses on this connection.
        """
        leader = self._leader()
        if self._link is not None and leader in (None, self._linked_to):
            return self._link
        async with self._dialing:
            leader = self._leader()
            if self._link is not None:
                if leader in (None, self._linked_to):
                    return self._link
                self._drop(self._link)
            if leader is None:
                return None
            try:
                self._link = await self._dial(leader)
            except (LinkLost, OSError, TimeoutError) as error:
                log.debug("controller.unreachable", controller=leader, problem=str(error))
                self.refusal = _refusal_of(error.__cause__ or error)
                return None
            self.refusal = ""
            self._linked_to = leader
            return self._link

    def _drop(self, link: ControllerLink) -> None:
        link.close()
        if self._link is link:
            self._link = self._linked_to = None

    # --- heartbeats --------------------------------------------------------------------------------------------------

    async def beat_forever(self, applied_index: Callable[[], int]) -> None:
        """Send heartbeats until cancelled. ``applied_index`` returns the metadata index that this node has applied."""
        while True:
            started_s = self._clock.monotonic()
            await self._beat(applied_index())
            now_s = self._clock.monotonic()
            pause_s = min(started_s + self._heartbeat_s - now_s, until_tick_s(now_s, self._heartbeat_s))
            await asyncio.sleep(max(0.0, pause_s) if self._link is not None else RETRY_S)

    async def _beat(self, applied_index: int) -> None:
        assert self._broker_epoch is not None
        link = await self._connected()
        if link is None:
            return
        try:
            async with stall_timeout(BEATS_MISSED * self._heartbeat_s, link.moved_at_s):
                response = await self._heartbeat(link, self._make_beat(self._broker_epoch, applied_index))
        except LinkLost, TimeoutError:
            self._drop(link)
            return
        self.last_response = response
        if response.active:
            if not response.fenced:
                self.accepted_at_s = self._clock.monotonic()
            self._on_response(response)
        else:
            self._drop(link)

    async def _heartbeat(self, link: ControllerLink, beat: Heartbeat) -> HeartbeatResult:
        """Send a heartbeat, and compare the clocks. Raises LinkLost."""
        sent_s = self._clock.monotonic()
        response = await link.heartbeat(replace(beat, clock=self._clock_report()))
        if response.active:
            self._on_clock(response.clock, self._clock.monotonic() - sent_s)
        return response

    def _make_beat(self, epoch: BrokerEpoch, applied_index: int) -> Heartbeat:
        storage = (*self._disks(), self._directories())
        return Heartbeat(
            self._local,
            epoch,
            applied_index,
            self._digest(),
            KNOWN,
            self._guarded_level(),
            *storage,
            health=self._health(),
        )

    async def close(self) -> None:
        await cancel_and_wait(*self._tasks)
        if self._link is not None:
            self._drop(self._link)


# --- control messages -------------------------------------------------------------------------------------------------
# Messages between a broker and the controller: msgpack of [number, message]. Responses come in any order.


class SubmitRequest(msgspec.Struct, frozen=True, tag="submit"):
    """Asks the controller to propose a broker's command to the metadata quorum."""

    command: SubmittedCommand


class SubmitResponse(msgspec.Struct, frozen=True, tag="submitted"):
    """The outcome of a ``SubmitRequest``, with the fields of ``raft.controller.Submitted``."""

    outcome: str
    leader_id: int | None
    index: int | None
    result: bytes | None
    reason: str


class BrokerHeartbeatRequest(msgspec.Struct, frozen=True, tag="beat"):
    """A broker's heartbeat."""

    beat: Heartbeat


class BrokerHeartbeatResponse(msgspec.Struct, frozen=True, tag="beaten"):
    """The controller's response to a heartbeat."""

    answer: HeartbeatResult


class BarrierRequest(msgspec.Struct, frozen=True, tag="barrier"):
    """Requests a metadata index that covers everything committed before this request. It costs a log entry."""


class ReadIndexRequest(msgspec.Struct, frozen=True, tag="read_index"):
    """Requests the same index as a ``BarrierRequest``, but without a log entry."""


class BarrierResponse(msgspec.Struct, frozen=True, tag="barred"):
    """The index for a BarrierRequest or ReadIndexRequest, or None if the leadership is unconfirmed."""

    index: int | None


class ReportLogsRequest(msgspec.Struct, frozen=True, tag="logs"):
    """Reports the ends of a broker's logs after a recovery of the quorum. It is sent only if the controller asks."""

    report: LogReport


class ReportLogsResponse(msgspec.Struct, frozen=True, tag="logged"):
    """Acknowledges a ``ReportLogsRequest``."""


ControlRequest = SubmitRequest | BrokerHeartbeatRequest | BarrierRequest | ReadIndexRequest | ReportLogsRequest
ControlResponse = SubmitResponse | BrokerHeartbeatResponse | BarrierResponse | ReportLogsResponse

_OF_BROKERS = (
    AllocateProducerIds
    | AlterConfigs
    | AlterGroupConfigs
    | AlterPartition
    | AlterPartitionReassignments
    | AlterPartitions
    | AssignNodeId
    | CreatePartitions
    | CreateTopic
    | DeleteTopic
    | DrainBroker
    | ReplicasOffline
    | ReplicasReturn
    | ElectLeaders
    | SetDrained
    | RetireNode
    | ReportRemoteStore
    | UpdateRemotePointers
    | RestoreRemotePointers
    | NoteRemoteDeletion
    | AlterOrigins
    | TruncateMirrored
    | AlterSite
    | RaiseEpochs
    | NoteRemovals
    | PurgeTrash
    | UndeleteTopic
    | ExpireTrash
    | StampTrash
    | SecurityCommand
)


def may_submit(broker_id: BrokerId, command: Command) -> bool:
    """Return whether this broker may submit ``command``.

    A broker submits commands only in its own name, and none that only the controller decides.
    """
    body, requester = command.body, command.requester
    if isinstance(body, RegisterBroker):
        return body.broker_id == broker_id and requester is None
    if requester is None and isinstance(body, AlterUsers):  # a founder of a secured cluster, before it registers
        return [(change.name, change.known) for change in body.changes] == [(ADMIN, False)]
    if requester is None or requester.broker_id != broker_id or not isinstance(body, _OF_BROKERS):
        return False
    return not isinstance(body, DrainBroker | ReplicasOffline | ReplicasReturn) or body.broker_id == broker_id


_encoder = msgspec.msgpack.Encoder()
# The decoders return a message with its number, and raise msgspec.MsgspecError for any other bytes.
decode_request = msgspec.msgpack.Decoder(tuple[int, ControlRequest]).decode
decode_response = msgspec.msgpack.Decoder(tuple[int, ControlResponse]).decode


def encode(number: int, message: ControlRequest | ControlResponse) -> bytes:
    """Encode a message with its correlation id, ``number``, as one WebSocket message."""
    return _encoder.encode((number, message))
