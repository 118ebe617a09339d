"""Decides whether a transaction lingers for more records, or commits as soon as it has results.

A commit costs as much as hundreds of records, so a steady trickle must share commits. But a record that comes alone
should not wait for others. So a transaction may skip its linger if the pacer has a credit, which is earned in two ways:

* **By idleness.** Each idle period as long as a linger earns one credit. So these credits never allow more commits than
  a worker that always lingers would make. A record needs one credit for each subtopology on its way.
* **By useless lingers.** A linger is useless if it collects no further records, as when the producer waits for each
  result. Useless lingers in a row earn 0, 1, 2, 4 and so on credits. A useful linger restarts that series.

With a record every 20 ms, for example, the worker is never idle for a linger of 100 ms, and each linger is useful. Once
its credits are spent, each transaction lingers.
"""

from math import inf

CREDITS_MAX = 32
"""Limits how many transactions skip their linger when steady traffic begins after an idle time."""
BURST_SHARE = 0.2
"""Records that arrive within this share of a linger were sent with the first one, so they do not justify it."""


class CommitPacer:
    """Counts the credits that let one worker's transactions skip their linger. It does no I/O and reads no clock."""

    def __init__(self, linger_s: float) -> None:
        self._linger_s = linger_s
        self._credits = 0
        self._reward = 0  # for the next useless linger
        self._ended_s = -inf  # when the last transaction ended

    @property
    def may_skip(self) -> bool:
        """Whether the open transaction may commit without a linger."""
        return self._credits > 0

    def begin(self, now_s: float) -> None:
        self._earn(int(min(CREDITS_MAX, (now_s - self._ended_s) / self._linger_s)))

    def skipped(self) -> None:
        """Spend a credit on a transaction that commits without lingering."""
        assert self._credits > 0
        self._credits -= 1

    def is_useful(self, busy_s: float) -> bool:
        """Return whether a record that arrives so long after the start of its transaction justifies the linger."""
        return busy_s > BURST_SHARE * self._linger_s

    def lingered(self, busy_s: float) -> None:
        """Update the credits after a transaction has waited for its whole linger time.

        ``busy_s`` is the time from the transaction's start to its last record.
        """
        if self.is_useful(busy_s):
            self._reward = 0
        else:
            self._earn(self._reward)
            self._reward = min(CREDITS_MAX, 2 * self._reward or 1)

    def end(self, now_s: float) -> None:
        self._ended_s = now_s

    def _earn(self, credits: int) -> None:
        self._credits = min(CREDITS_MAX, self._credits + credits)
