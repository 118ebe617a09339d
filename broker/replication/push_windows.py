"""How many pushed bytes may be in flight to one follower. No I/O.

TCP fills every queue on its path, and whatever is sent later waits behind that. So these windows follow the round-trip
time of receipts, as TCP Vegas and LEDBAT (RFC 6817) do: ``n`` bytes in flight that took ``t`` show a rate of ``n / t``,
and a window is that rate times the round-trip time that it aims at.
"""

from collections import deque
from typing import NamedTuple

from ottla.log.model import BrokerId

WINDOW_BYTES_MAX = 8 << 20
IN_SYNC_ROUND_TRIP_S = 0.4
"""In-sync partitions are read ahead only as far as the link delivers in this time."""
DISTANT_S = 0.02
CATCH_UP_BYTES_MIN, CATCH_UP_BYTES_FIRST = 4 << 10, 32 << 10
PIECE_BYTES_MIN, PIECE_BYTES_MAX = 2 << 10, 256 << 10
QUEUE_S = 0.025
"""The delay that all leaders together add to a follower's link while it catches up; half a round trip if longer."""
ROUNDS_PER_PROBE = 8
ACTIVE_S = 2.0


class Flight(NamedTuple):
    """A message that waits for its receipt."""

    sent_s: float
    size: int
    in_flight: int  # the bytes of its window, including its own


class InSyncWindow:
    """The window for the partitions that writes wait for. It stays closed until a receipt has shown the link's rate."""

    def __init__(self) -> None:
        self.size = 0.0
        self.is_distant = True  # the last receipt took DISTANT_S, or none has come yet
        self.in_flight = 0

    def sent(self, size: int, now_s: float) -> Flight:
        self.in_flight += size
        return Flight(now_s, size, self.in_flight)

    def confirmed(self, flight: Flight, now_s: float) -> None:
        self.in_flight -= flight.size
        took_s = max(now_s - flight.sent_s, 1e-6)
        self.is_distant = took_s >= DISTANT_S
        shown = min(flight.in_flight * IN_SYNC_ROUND_TRIP_S / took_s, WINDOW_BYTES_MAX)
        self.size = shown if took_s > IN_SYNC_ROUND_TRIP_S else max(self.size, shown)


class CatchUpWindow:
    """The window for the partitions that are not in sync. It fills the link, and keeps the link's queue short.

    The base of the round-trip time is not its minimum, with which other traffic or a busy node would starve the copy.
    Instead the window drains regularly, and an empty probe measures the round-trip time without the copy's own bytes.
    """

    def __init__(self) -> None:
        self.size: float = CATCH_UP_BYTES_FIRST
        self.in_flight = 0
        self.senders = 1
        self._probes_s: deque[float] = deque(maxlen=3)
        self._probed_s = 0.0  # when the last probe was confirmed
        self._rounds = 0.0  # windows sent since the last probe

    @property
    def is_open(self) -> bool:
        """Whether a piece may be sent. If nothing is in flight, a probe must precede it."""
        return not self.in_flight or (self.in_flight < self.size and self._rounds < ROUNDS_PER_PROBE)

    @property
    def piece_bytes(self) -> int:
        return int(min(max(self.size / 4, PIECE_BYTES_MIN), PIECE_BYTES_MAX))

    def sent(self, size: int, now_s: float) -> Flight:
        """Note a message. One of size 0 is a probe."""
        self.in_flight += size
        self._rounds = self._rounds + size / self.size if size else 0.0
        return Flight(now_s, size, self.in_flight)

    def confirmed(self, flight: Flight, now_s: float) -> None:
        self.in_flight -= flight.size
        took_s = max(now_s - flight.sent_s, 1e-6)
        if not flight.size:
            self._probes_s.append(took_s)
            self._probed_s = now_s
            return
        base_s = sorted(self._probes_s)[len(self._probes_s) // 2]
        aim_s = base_s + max(QUEUE_S, base_s / 2) / self.senders
        if took_s <= aim_s:
            headroom = min(1.0, (aim_s - took_s) / (aim_s - base_s))
            goal = max(self.size, flight.in_flight * (1 + 2 * headroom / self.senders))
        elif flight.sent_s < self._probed_s and took_s <= aim_s + base_s / self.senders:
            return  # the first window after a probe is sent at once, so its end waits for a round trip
        else:
            goal = max(self.size / 4, min(self.size, flight.in_flight * aim_s / took_s))
        self.size += (goal - self.size) * min(1.0, flight.size / self.size)
        self.size = min(max(self.size, CATCH_UP_BYTES_MIN), WINDOW_BYTES_MAX)


class ActiveSenders:
    """Counts the leaders that have recently pushed to this node, and so share its link."""

    def __init__(self) -> None:
        self._pushed_s: dict[BrokerId, float] = {}  # the oldest comes first

    def note(self, leader: BrokerId, now_s: float) -> int:
        """Note a push or piece from ``leader``, and return the count."""
        self._pushed_s.pop(leader, None)
        self._pushed_s[leader] = now_s
        while self._pushed_s[oldest := next(iter(self._pushed_s))] < now_s - ACTIVE_S:
            del self._pushed_s[oldest]
        return len(self._pushed_s)
