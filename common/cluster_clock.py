"""A node's clock, which shows the cluster time and knows whether anything may expire by it. No I/O.

The *cluster time* is the time on which a majority of the machines agree. The controller finds it from heartbeats
(raft/controller/clock_votes.py), and a node continues it with its monotonic clock. It is kept as an *origin*: the
cluster time minus the monotonic time. So a step of the wall clock is noticed at the first reading after it.

A node is in one of three states:

* **Unconfirmed:** no majority has agreed since it started or was suspended. Nothing expires.
* **Confirmed:** ``now_ms`` is its wall clock if that is within SKEW_MS_MAX of the cluster time. Otherwise ``now_ms`` is
  the cluster time, and nothing expires. Refusing to delete would not be enough: an offset or a delete horizon that was
  stamped a year too early would expire on a healthy node.
* **Alone:** there is no other machine to compare with, so the cluster time is its wall clock.

The cluster time follows a *jump* of the only clock or of a majority at once, because the machines may have slept. But a
common time server may be wrong too. So things expire by the time before the jump for a grace period, and after a jump
ahead until the trash is ready for what retention will delete (broker/trash/clock_jumps.py).

Locks, sessions and transactions time out by ``observed_s``, which stands still while the node does: their owners could
not reach it meanwhile.

Invariant: ``expiry_ms() <= now_ms()``.
"""

import math
from collections.abc import Callable, Collection
from typing import NamedTuple

from .clock import Clock

SKEW_MS_MAX = 60_000
"""Clocks agree if they differ by at most this. It is far above the delay of a heartbeat."""
PRECISION_MS = 2_000
"""How exactly heartbeats determine the cluster time."""
RECHECK_MS = 100
"""A wall clock that has advanced by less than this since it was last compared has not jumped."""
VOTE_S = 3.0
"""The time in which the other nodes report a jump, if their clocks have made it too."""
RETRIES_S = 600.0
"""The time for which producers may retry a batch that they sent before a jump."""
STALL_S = 1.5
"""A longer time between two readings of ``observed_s`` is a stall of this node, since ``tick`` reads it each second."""
GAP_MS_MAX = 86_400_000
"""A longer time between two runs counts as a jump: a node cannot tell a long stop from a wrong clock."""
NOTHING_EXPIRES = 0
"""The expiry time of a clock that is not trusted: nothing is older."""


class Jump(NamedTuple):
    """A step of the cluster time that is not trusted yet."""

    origin_ms: int  # before the jump
    until_s: float  # the end of its grace period


class ClusterClock:
    """The ``Clock`` of all components of a node. ``local`` is the machine's. Call ``tick`` about once a second.

    Any thread may read the times; only the event loop may call the methods that change the state.
    """

    def __init__(self, local: Clock, grace_s: float) -> None:
        self.local_ms = local.now_ms
        self.monotonic = local.monotonic
        self.is_alone = False
        self._grace_s = grace_s
        self._origin_ms: int | None = None  # None until the first agreement
        self._is_confirmed = self._is_of_majority = False
        self._is_in_use = False  # the logs are open, so something may have been stamped
        self._lowest_origin_ms = 0  # of the wall clock, from ``begin`` until the first agreement
        self._jumps: tuple[Jump, ...] = ()
        self._last_run_ms: int | None = None  # its last expiry time, until the cluster time is known
        self.on_due_jump: Callable[[], None] = lambda: None
        self._ticked_s = self._agreed_s = self._ran_s = local.monotonic()
        self._stalled_s = 0.0  # the sum of all stalls
        self._compared_ms = 0
        self.jumped_s = -math.inf  # when a majority has last moved the cluster time

    # --- readings ----------------------------------------------------------------------------------------------------

    def now_ms(self) -> int:
        """Return the time for timestamps."""
        local_ms = self.local_ms()
        if 0 <= local_ms - self._compared_ms < RECHECK_MS:
            return local_ms
        if self._origin_ms is None:
            self._lowest_origin_ms = min(self._lowest_origin_ms, self._origin_of(local_ms))
        skew_ms = self._skew_of(local_ms)
        if abs(skew_ms) > SKEW_MS_MAX and not self.is_alone:
            return local_ms - skew_ms
        self._compared_ms = local_ms
        return local_ms

    def expiry_ms(self) -> int:
        """Return the time with which to compare an age before anything is deleted or expired."""
        bounds = self.bounds()
        return NOTHING_EXPIRES if bounds is None or self.disagrees else min(bounds[0], self.now_ms())

    def bounds(self) -> tuple[int, int] | None:
        """Return the earliest and the latest that the true time may be, or None while this node is unconfirmed."""
        if not self.is_confirmed:
            return None
        local_ms, now_s = self.local_ms(), self.monotonic()
        skew_ms = self._skew_of(local_ms)
        times = [jump.origin_ms + int(now_s * 1000) for jump in self._untrusted(now_s)]
        if self.is_alone or abs(skew_ms) <= PRECISION_MS:
            times.append(local_ms)
        if abs(skew_ms) > PRECISION_MS:
            times.append(local_ms - skew_ms)
        return min(times), max(times)

    @property
    def is_confirmed(self) -> bool:
        # The monotonic clock of a migrated or restored virtual machine may jump too.
        return self.is_alone or (self._is_confirmed and (self.monotonic() - self._ticked_s) * 1000 <= SKEW_MS_MAX)

    @property
    def skew_ms(self) -> int:
        """How far the machine's wall clock is ahead of the cluster time, or 0 if that is unknown."""
        return 0 if self.is_alone else self._skew_of(self.local_ms())

    @property
    def disagrees(self) -> bool:
        return abs(self.skew_ms) > SKEW_MS_MAX

    @property
    def follows_majority(self) -> bool:
        """Whether the wall clock agrees with a time on which several machines have agreed."""
        return self._is_of_majority and self.is_confirmed and not self.disagrees

    @property
    def awaits_vote(self) -> bool:
        """Whether the wall clock has just jumped, and the cluster time may still follow it."""
        return self.disagrees and self.monotonic() - self._agreed_s < VOTE_S

    def untrusted_jump(self) -> tuple[int, float] | None:
        """Return by how many milliseconds the time has jumped, and the seconds left of the grace period."""
        now_s = self.monotonic()
        if self._origin_ms is None or not (jumps := self._untrusted(now_s)):
            return None
        return self._origin_ms - min(jumps).origin_ms, max(0.0, min(jumps).until_s - now_s)

    def due_jumps(self) -> list[Jump]:
        """Return the jumps ahead whose grace period is over. They postpone expiries until ``accept`` is called."""
        now_s = self.monotonic()
        return [jump for jump in self._untrusted(now_s) if now_s >= jump.until_s]

    def _untrusted(self, now_s: float) -> list[Jump]:
        limit_ms = (self._origin_ms or 0) - SKEW_MS_MAX
        return [jump for jump in self._jumps if now_s < jump.until_s or jump.origin_ms < limit_ms]

    def _skew_of(self, local_ms: int) -> int:
        return 0 if self._origin_ms is None else self._origin_of(local_ms) - self._origin_ms

    def _origin_of(self, time_ms: int) -> int:
        return time_ms - int(self.monotonic() * 1000)

    # --- changes -----------------------------------------------------------------------------------------------------

    def observed_s(self) -> float:
        """Note that the node runs, and return the monotonic time without its stalls."""
        now_s = self.monotonic()
        if now_s - self._ran_s > STALL_S:
            self._stalled_s += now_s - self._ran_s
        self._ran_s = now_s
        return now_s - self._stalled_s

    def confirm(self, time_ms: int) -> None:
        """Adopt the time of a majority of several machines."""
        origin_ms = self._origin_of(time_ms)
        old_ms = self._origin_before(origin_ms)
        if self._is_in_use:
            self._note_jump(old_ms, origin_ms)
        if origin_ms - old_ms > SKEW_MS_MAX:
            self.jumped_s = self.monotonic()
        self._origin_ms, self._is_confirmed, self.is_alone = origin_ms, True, False
        self._ticked_s, self._compared_ms, self._is_of_majority = self.monotonic(), 0, True
        self._compare_with_last_run()

    def set_alone(self, is_alone: bool) -> None:
        """Note whether this node lacks another machine to compare with."""
        self.tick()
        self.is_alone = is_alone
        self.tick()

    def tick(self) -> None:
        """Note that the node runs, and follow the wall clock if it is alone."""
        self.observed_s()
        self._is_confirmed, self._ticked_s = self.is_confirmed, self.monotonic()
        if not self.disagrees:
            self._agreed_s = self._ticked_s
        if self.is_alone:
            origin_ms = self._origin_of(self.local_ms())
            self._note_jump(self._origin_before(origin_ms), origin_ms)
            self._origin_ms, self._is_of_majority = origin_ms, False
            self._compare_with_last_run()
        if self._jumps and self.due_jumps():
            self.on_due_jump()

    def begin(self, last_run_ms: int | None = None) -> None:
        """Note that the node opens its logs. ``last_run_ms`` is the last expiry time of its previous run."""
        self._is_in_use, self._last_run_ms = True, last_run_ms
        self._lowest_origin_ms = self._origin_of(self.local_ms())
        self._compare_with_last_run()

    def accept(self, jumps: Collection[Jump]) -> None:
        """Let things expire by the time after these jumps."""
        self._jumps = tuple(jump for jump in self._jumps if jump not in jumps)

    def _origin_before(self, new_ms: int) -> int:
        """Return the origin by which the node has stamped until now. Its wall clock may have been corrected since."""
        if self._origin_ms is not None:
            return self._origin_ms
        return min(new_ms, self._lowest_origin_ms, self._origin_of(self.local_ms())) if self._is_in_use else new_ms

    def _compare_with_last_run(self) -> None:
        if self._last_run_ms is not None and self._origin_ms is not None:
            old_ms, self._last_run_ms = self._origin_of(self._last_run_ms), None
            if not 0 <= self._origin_ms - old_ms <= GAP_MS_MAX:
                self._note_jump(old_ms, self._origin_ms)

    def _note_jump(self, old_ms: int, new_ms: int) -> None:
        if abs(new_ms - old_ms) <= SKEW_MS_MAX:
            return
        now_s = self.monotonic()
        current = self._untrusted(now_s)
        kept = [jump for jump in current if abs(jump.origin_ms - new_ms) > SKEW_MS_MAX]
        # The correction of a clock that was behind still needs a grace period, for what that clock has stamped.
        is_undone = new_ms < old_ms and len(kept) < len(current)
        self._jumps = tuple(kept) if is_undone else (*kept, Jump(old_ms, now_s + self._grace_s))


def expiry_ms(clock: Clock) -> int:
    """Return ``ClusterClock.expiry_ms``. Offline tools open logs with a plain clock, which is trusted."""
    return clock.expiry_ms() if isinstance(clock, ClusterClock) else clock.now_ms()


def observed_s(clock: Clock) -> float:
    """Return ``ClusterClock.observed_s``, or the monotonic time of a plain clock."""
    return clock.observed_s() if isinstance(clock, ClusterClock) else clock.monotonic()


def producer_expiry_ms(clock: Clock) -> int:
    """Return the expiry time for producers. Their timeouts do not run while a machine sleeps, so they still retry."""
    has_jumped = isinstance(clock, ClusterClock) and clock.monotonic() - clock.jumped_s < RETRIES_S
    return NOTHING_EXPIRES if has_jumped else expiry_ms(clock)
