"""Records in the timeline that a topic refuses batches for good, so that their producers lose or hold them."""

from ottla.common.clock import Clock
from ottla.protocol.error_codes import ErrorCode

from .timeline import Timeline

AGAIN_S = 120.0
"""One error in one topic gets an event this often, which counts the batches since the last one."""
KEPT_MAX = 10_000


class RefusalEvents:
    """Adds the batches that this node refuses to its timeline. A producer repeats those with a retriable error."""

    def __init__(self, timeline: Timeline, clock: Clock) -> None:
        self._timeline, self._clock = timeline, clock
        self._last: dict[tuple[str, ErrorCode], tuple[float, int]] = {}  # the last event's time, and the batches since

    def note(self, topic: str, error: ErrorCode) -> None:
        if error.retriable:
            return
        now_s = self._clock.monotonic()
        at_s, count = self._last.pop((topic, error), (now_s - AGAIN_S, 0))
        if now_s - at_s < AGAIN_S:
            self._last[topic, error] = at_s, count + 1
            return
        if len(self._last) >= KEPT_MAX:
            del self._last[next(iter(self._last))]
        self._last[topic, error] = now_s, 0
        more = f", and {count:,} more since its last such event" if count else ""
        self._timeline.add(
            "produce_refused", f"topic:{topic}", f"A leader has refused a batch with {error.name}{more}."
        )
