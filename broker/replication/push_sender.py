"""Sends the backlogs of a follower's partitions without waiting for its fetches. Kafka has no counterpart.

A fetch moves one read of a partition per round trip, and whatever follows on the stream waits behind the response. So
the fetch session (replica_session.py) hands two kinds of partitions to its ``PushSender``:

* One that is **in sync**, and has more records than its response had. The next reads are pushed at once. A distant
  follower also gets large appends in this way, while an earlier one is in flight.
* One that is **catching up**. Its reads are staged in memory, and sent in small pieces within a window that keeps the
  link's queue short (push_windows.py). Responses pass between the pieces, even between those of one batch.

Only a fetch acknowledges records; a receipt merely opens the window. The follower appends a push only at the offset
that the push names, and fetches after its receipt whether it has appended or not. So a fetch that arrives after all
receipts of its partition shows what the follower has, and the session continues from there.

Invariants:

* The header of a push follows its pieces, and leaves out the partitions that have meanwhile left the session or this
  leader epoch. To the follower, staging is thus no different from a slow read.
* One push is staged at a time. A partition has at most READS_AHEAD_MAX full reads that no fetch has acknowledged.
* A partition that joins the ISR returns to the session at the next receipt, so that writes wait for no backlog.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple, Protocol

from msgspec.structs import replace

from ottla.log.environment.file_region import Content, content_bytes
from ottla.log.environment.page_cache import ReadPending
from ottla.log.errors import LogError
from ottla.log.model import Offset
from ottla.protocol.fetch import FetchPartition, FetchResult
from ottla.protocol.frames import BadFrame, ShortResult
from ottla.wire.zero_copy import MessagePart

from .push_messages import FIRST_PIECE, NEXT_PIECE, NO_PARTITION, Receipt, encode_push
from .push_windows import CatchUpWindow, Flight, InSyncWindow
from .replica import Replica
from .replica_roles import PartitionLeader
from .throttle import HELD_BACK_S_MAX, TokenBucket

PUSH_BYTES_MIN, PUSH_BYTES_MAX = 64 << 10, 1 << 20
"""A staged push has a window's bytes within these limits. Its last batch may exceed them."""
PUSH_PARTITIONS_MAX = 250
READS_AHEAD_MAX = 16
HELD_BACK_S_MIN = 0.02
"""A throttle collects tokens for at least this long, or each batch would be a push of its own."""


class PushedPartition(Protocol):
    """What pushes need of a ``CachedPartition``."""

    replica: Replica
    leader: PartitionLeader
    fetch: FetchPartition
    backlog: "Backlog | None"
    sent: bool
    sent_high_watermark: int
    refused_offset: int

    def is_in_sync(self) -> bool: ...

    def is_throttled(self) -> bool: ...

    def end_of(self, offset: Offset, data: Content) -> Offset: ...

    def result(self, size: int) -> ShortResult: ...


class PushedSession(Protocol):
    """What pushes need of a ``ReplicaSession``. It gets back only the entries that it has handed over."""

    ready: dict[Any, None]
    errors: dict[int, FetchResult]
    throttle: TokenBucket
    on_ready: Callable[[], None]

    def read(self, entry: Any, fetch: FetchPartition, size: int) -> Content: ...

    def fail(self, entry: Any, offset: Offset, error: LogError | OSError) -> None: ...

    def allowance(self, entry: Any, budget: int) -> int: ...

    def charge(self, entry: Any, size: int, end: Offset) -> None: ...


class Backlog:
    """The pushed reads of one partition. It is current for as long as it is its entry's ``backlog``."""

    __slots__ = ("entry", "is_staged", "offset", "reads", "unacknowledged_bytes", "unconfirmed")

    def __init__(self, entry: PushedPartition, offset: Offset) -> None:
        self.entry = entry
        self.offset = offset  # the records below were sent
        self.is_staged = False  # the read at ``offset`` is being sent in pieces
        self.reads: deque[tuple[Offset, int]] = deque()  # the end and size of those that no fetch has acknowledged
        self.unacknowledged_bytes = 0
        self.unconfirmed = 0  # pushes without a receipt

    @property
    def is_current(self) -> bool:
        return self.entry.backlog is self and self.entry.replica.leader is self.entry.leader

    @property
    def may_read(self) -> bool:
        entry, fetch = self.entry, self.entry.fetch
        if not self.is_current or self.is_staged or self.offset >= entry.leader.log_end:
            return False
        if fetch.fetch_offset == entry.refused_offset:  # as with a full disk: each retry costs only one read
            return self.offset == fetch.fetch_offset
        return self.unacknowledged_bytes < READS_AHEAD_MAX * fetch.max_bytes


class _Read(NamedTuple):
    backlog: Backlog
    size: int
    end: Offset


class PushSender:
    """Pushes to the follower of ``session``. ``send`` sends a message, given as header and batches.

    ``on_error`` is called while an unexpected exception is handled, and must end the stream.
    """

    def __init__(
        self,
        session: PushedSession,
        send: Callable[[bytes, MessagePart], None],
        on_error: Callable[[], None],
    ) -> None:
        self._session = session
        self._send = send
        self._on_error = on_error
        self._loop = asyncio.get_running_loop()
        self._in_sync_window, self._catch_up_window = InSyncWindow(), CatchUpWindow()
        self._flights: deque[tuple[InSyncWindow | CatchUpWindow, Flight, list[Backlog]]] = deque()
        # The backlogs that wait for their next read, in turn.
        self._follow_ups: list[Backlog] = []
        self._in_sync: dict[Backlog, None] = {}
        self._catching_up: dict[Backlog, None] = {}
        self._held_back: dict[Backlog, None] = {}  # by a throttle
        self._may_join: dict[Backlog, None] = {}  # not in sync, but at the high watermark
        self._staged: list[_Read] = []
        self._staged_batches = b""
        self._staged_position = 0  # of the next piece
        self._response_bytes = 0  # of the reads in a response that are continued here, until they count as in flight
        self._pause_s, self._allowance = 0.0, 0  # of the follower's throttle, in the last receipt
        self._step: asyncio.Handle | None = None
        self._release_timer: asyncio.TimerHandle | None = None

    # --- the session's calls -----------------------------------------------------------------------------------------

    @property
    def response_bytes_max(self) -> int:
        """How many bytes of a response the partitions that are not in sync may have."""
        return int(self._catch_up_window.size / 2)

    def catch_up(self, entry: PushedPartition) -> None:
        """Take over a partition that is not in sync, from its fetch offset."""
        self._begin(entry, Offset(entry.fetch.fetch_offset))

    def read_ahead(self, entry: PushedPartition, offset: Offset, size: int) -> None:
        """Take over an in-sync partition, of which the next response has the ``size`` bytes below ``offset``."""
        if offset < entry.leader.log_end or self._in_sync_window.is_distant:
            self._response_bytes += size
            self._begin(entry, offset)

    def appended(self, backlog: Backlog) -> None:
        """Note that a partition's log has grown. After a small read, further appends collect until the next fetch."""
        if not backlog.reads or backlog.reads[-1][1] >= PUSH_BYTES_MIN:
            self._enqueue(backlog)

    def follow_up(self, entry: PushedPartition, offset: Offset) -> None:
        """Take over an in-sync partition whose response ends at ``offset``. One small read needs no open window."""
        self._begin(entry, offset)
        assert entry.backlog is not None
        self._follow_ups.append(entry.backlog)

    def continues(self, backlog: Backlog, offset: Offset) -> bool:
        """Apply a fetch at ``offset``. Returns False if the partition returns to the session."""
        while backlog.reads and backlog.reads[0][0] <= offset:
            backlog.unacknowledged_bytes -= backlog.reads.popleft()[1]
        if backlog.unconfirmed or (backlog.is_staged and backlog.offset == offset):
            self._enqueue(backlog)
            return True
        if backlog.reads:
            backlog.entry.refused_offset = offset
        self.drop(backlog)
        return False

    def drop(self, backlog: Backlog) -> None:
        backlog.entry.backlog = None
        backlog.entry.sent_high_watermark = -1  # a follower ignores the offsets of a partition that it is about to name
        for backlogs in (self._in_sync, self._catching_up, self._held_back, self._may_join):
            backlogs.pop(backlog, None)

    def confirm(self, receipt: Receipt) -> None:
        """Apply the receipt of the oldest message in flight. Raises BadFrame."""
        if not self._flights:
            raise BadFrame("a receipt confirms a message that was not sent")
        window, flight, backlogs = self._flights.popleft()
        self._catch_up_window.senders = receipt.senders
        window.confirmed(flight, self._loop.time())
        for backlog in backlogs:
            backlog.unconfirmed -= 1
        self._allowance = receipt.allowance
        was_paused, self._pause_s = self._pause_s, receipt.pause_s
        if was_paused and not receipt.pause_s:
            self._release()
        self._step_soon()

    def close(self) -> None:
        for handle in (self._step, self._release_timer):
            if handle is not None:
                handle.cancel()

    # --- turns -------------------------------------------------------------------------------------------------------

    def _begin(self, entry: PushedPartition, offset: Offset) -> None:
        backlog = entry.backlog = Backlog(entry, offset)
        entry.sent = True
        self._enqueue(backlog)

    def _enqueue(self, backlog: Backlog) -> None:
        entry = backlog.entry
        if not backlog.is_current:
            return
        if entry.is_in_sync() and backlog.offset > entry.fetch.fetch_offset:
            self._in_sync[backlog] = None
        else:
            self._catching_up[backlog] = None
            if entry.fetch.fetch_offset >= entry.leader.high_watermark:
                self._may_join[backlog] = None
        self._step_soon()

    def _step_soon(self) -> None:
        if self._step is None:
            self._step = self._loop.call_soon(self._take_step)

    def _take_step(self) -> None:
        """Send at most one push, so that other work of the event loop runs in between."""
        self._step = None
        try:
            self._return_joined()
            self._push_follow_ups()
            if self._response_bytes:
                self._transmit(self._in_sync_window, self._response_bytes, NEXT_PIECE)
                self._response_bytes = 0
            if self._push_in_sync() or self._push_pieces():
                self._step_soon()
            if self._session.ready or self._session.errors:
                self._session.on_ready()
        except Exception:
            self._on_error()

    def _return_joined(self) -> None:
        for backlog in [*self._may_join]:
            entry = backlog.entry
            if entry.is_in_sync() and backlog.offset == entry.fetch.fetch_offset:
                self.drop(backlog)
                entry.sent = False
                self._session.ready[entry] = None
            elif entry.fetch.fetch_offset < entry.leader.high_watermark:
                del self._may_join[backlog]

    def _push_follow_ups(self) -> None:
        backlogs, self._follow_ups = self._follow_ups[:PUSH_PARTITIONS_MAX], []
        window = self._in_sync_window
        for backlog in backlogs:
            room = PUSH_BYTES_MIN - window.in_flight
            found = self._read(backlog, room, is_copied=False) if room > 0 and backlog.may_read else None
            if found is not None and found[0].size <= room:
                self._push(window, [found[0]], found[1])

    def _push_in_sync(self) -> bool:
        """Push one read of an in-sync partition. Returns False if there is none, or no room for it."""
        window = self._in_sync_window
        if not self._in_sync or window.in_flight + PUSH_BYTES_MAX > window.size:
            return False
        backlog = _pop_first(self._in_sync)
        if backlog.may_read and (found := self._read(backlog, PUSH_BYTES_MAX, is_copied=False)) is not None:
            self._push(window, [found[0]], found[1])
        return True

    def _push_pieces(self) -> bool:
        """Fill the window with the pieces of one push. Returns whether another push may follow at once."""
        window = self._catch_up_window
        if not window.is_open:
            return False
        if not any(read.backlog.is_current for read in self._staged):
            self._stage()
        if not self._staged:
            return bool(self._catching_up)
        self._probe_if_drained()
        is_open = True
        while is_open:
            start = self._staged_position
            piece = memoryview(self._staged_batches)[start : start + window.piece_bytes]
            self._staged_position += len(piece)
            self._transmit(window, len(piece), NEXT_PIECE if start else FIRST_PIECE, piece)
            if self._staged_position == len(self._staged_batches):
                reads, self._staged, self._staged_batches = self._staged, [], b""
                self._push(window, reads, b"")
                return True
            is_open = window.is_open
        return False

    def _probe_if_drained(self) -> None:
        if not self._catch_up_window.in_flight:
            self._transmit(self._catch_up_window, 0, NEXT_PIECE)

    def _stage(self) -> None:
        """Read the next push from the partitions that are catching up."""
        budget = int(min(max(self._catch_up_window.size, PUSH_BYTES_MIN), PUSH_BYTES_MAX))
        self._staged, self._staged_position = [], 0
        parts: list[bytes] = []
        for _ in range(PUSH_PARTITIONS_MAX):
            if budget <= 0 or not self._catching_up:
                break
            backlog = _pop_first(self._catching_up)
            allowed = self._allowed(backlog, budget) if backlog.may_read else 0
            if allowed and (found := self._read(backlog, allowed, is_copied=True)) is not None:
                read, batches = found
                backlog.is_staged = True
                self._session.charge(backlog.entry, read.size, read.end)
                self._staged.append(read)
                parts.append(content_bytes(batches))
                budget -= read.size
        self._staged_batches = b"".join(parts)

    def _read(self, backlog: Backlog, size: int, *, is_copied: bool) -> tuple[_Read, Content] | None:
        """Read a partition's next batches. None means that it waits for the disk, or has got an error."""
        entry = backlog.entry
        try:
            batches = self._session.read(entry, replace(entry.fetch, fetch_offset=backlog.offset), size)
            if is_copied:
                batches = content_bytes(batches)
            if batches:
                return _Read(backlog, len(batches), entry.end_of(backlog.offset, batches)), batches
            if backlog.is_current and backlog.offset == entry.fetch.fetch_offset:  # no fetch would return it
                self.drop(backlog)
                entry.sent = False
        except ReadPending as pending:
            pending.call_when_ready(partial(self._enqueue, backlog))
        except (LogError, OSError) as error:
            self._session.fail(entry, backlog.offset, error)
        return None

    def _push(self, window: InSyncWindow | CatchUpWindow, reads: list[_Read], batches: Content) -> None:
        """Send the header of a push, with its batches unless these were sent as pieces."""
        offsets = [read.backlog.offset for read in reads]
        results: list[ShortResult] = []
        for backlog, size, end in reads:
            backlog.unconfirmed += 1
            if not backlog.is_current:
                results.append((NO_PARTITION, 0, size, Offset(0), Offset(0)))
                continue
            results.append(backlog.entry.result(size))
            backlog.offset, backlog.is_staged = end, False
            backlog.reads.append((end, size))
            backlog.unacknowledged_bytes += size
            self._enqueue(backlog)
        head = encode_push(offsets, results, has_pieces=not batches)
        self._transmit(window, len(head) + len(batches), head, batches, [read.backlog for read in reads])

    def _transmit(
        self,
        window: InSyncWindow | CatchUpWindow,
        size: int,
        head: bytes,
        batches: MessagePart = b"",
        backlogs: list[Backlog] | None = None,
    ) -> None:
        self._flights.append((window, window.sent(size, self._loop.time()), backlogs or []))
        self._send(head, batches)

    # --- throttles ---------------------------------------------------------------------------------------------------

    def is_paused(self, entry: PushedPartition) -> bool:
        """Return whether the partition waits for the follower's throttle."""
        return self._pause_s > 0 and entry.is_throttled()

    def _allowed(self, backlog: Backlog, budget: int) -> int:
        """Return how many bytes of a partition the throttles of both nodes permit. At 0, it gets a later turn."""
        entry = backlog.entry
        if backlog.unacknowledged_bytes > self._allowance:
            return 0  # until the next fetch, which the follower delays if its throttle covers the partition
        allowed = 0 if self.is_paused(entry) else self._session.allowance(entry, budget)
        if not allowed:
            self._held_back[backlog] = None
            if self._release_timer is None:
                wait_s = max(self._session.throttle.wait_s(), self._pause_s, HELD_BACK_S_MIN)
                self._release_timer = self._loop.call_later(min(wait_s, HELD_BACK_S_MAX), self._end_wait)
        return allowed

    def _end_wait(self) -> None:
        self._release_timer = None
        if self._pause_s and not self._flights:
            self._probe_if_drained()  # its receipt has the present state of the follower's throttle
        self._release()

    def _release(self) -> None:
        self._catching_up.update(self._held_back)
        self._held_back.clear()
        self._step_soon()


def _pop_first(backlogs: dict[Backlog, None]) -> Backlog:
    first = next(iter(backlogs))
    del backlogs[first]
    return first
