"""Chooses the rows of the relay's next batch so that a refused row or topic delays no other topic. Pure logic.

The cluster aborts a whole transaction, and does not say for which row. So each topic of a refused batch is *isolated*:
it gets batches of its own, in turns with those of all other topics. If records are at fault, its batch is halved until
one row is left, which becomes a dead letter. For any other cause the topic is *held*, and retried after a backoff.
Each success doubles its batch, and the isolation ends when it has no backlog.

Invariant: a batch has the oldest rows of each of its topics, which keeps their order.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass

from ottla.client.spi.outbox import Row

from .batches import BATCH_ROWS, RowSelection

PAUSE_MIN_S, PAUSE_MAX_S = 0.25, 5.0
FAILING_SHARE = 0.1
"""The attempts of a held topic take at most this share of the time, since no other batch is sent meanwhile."""


@dataclass(slots=True)
class _Isolated:
    limit: int
    cause: str = ""  # why it is held
    pause_s: float = 0.0
    due_s: float = 0.0
    bad: tuple[Row, str] | None = None  # its first row with the reason, if the cluster has refused that row alone


class Refusals:
    """The isolated topics of a relay."""

    def __init__(self) -> None:
        self._isolated: dict[str, _Isolated] = {}
        self._was_isolated = False

    def __bool__(self) -> bool:
        return bool(self._isolated)

    @property
    def waiting_for(self) -> str:
        """The held topics with their causes, or ""."""
        held = sorted((topic, each.cause) for topic, each in self._isolated.items() if each.cause)
        return "; ".join(f"the topic {topic}, whose rows stay in the outbox: {cause}" for topic, cause in held)

    def is_held(self, topic: str) -> bool:
        return topic in self._isolated and bool(self._isolated[topic].cause)

    def due(self, now_s: float) -> str | None:
        """Return the isolated topic whose turn it is."""
        return next((topic for topic, each in self._isolated.items() if each.due_s <= now_s), None)

    def select(self, now_s: float) -> RowSelection:
        topic = None if self._was_isolated else self.due(now_s)
        self._was_isolated = topic is not None
        if topic is None:
            return RowSelection(excluded=tuple(self._isolated))
        self._isolated[topic] = each = self._isolated.pop(topic)
        return RowSelection(topic, each.limit)

    def reason_against(self, row: Row) -> str | None:
        """Return why the cluster has refused this row, if it has."""
        each = self._isolated.get(row[0])
        return each.bad[1] if each is not None and each.bad is not None and each.bad[0] == row else None

    def sent(self, selection: RowSelection, count: int) -> None:
        if selection.topic is not None and count < selection.limit:
            del self._isolated[selection.topic]
        elif selection.topic is not None:
            self._isolated[selection.topic] = _Isolated(min(2 * selection.limit, BATCH_ROWS))

    def refused(self, rows: Sequence[Row], cause: str, now_s: float, took_s: float, *, blames_records: bool) -> None:
        counts, topic = Counter(row[0] for row in rows), rows[0][0]
        if len(counts) > 1:
            self._isolated |= {each: _Isolated(count) for each, count in counts.items()}
        elif not blames_records or self.reason_against(rows[0]):  # in the second case, its dead letter was refused
            self.hold(topic, cause, now_s, took_s)
        elif len(rows) > 1:
            self._isolated[topic] = _Isolated(len(rows) // 2)
        else:
            self._isolated[topic] = _Isolated(1, bad=(rows[0], cause))

    def hold(self, topic: str, cause: str, now_s: float, took_s: float = 0.0) -> None:
        pause_s = min(max(2 * self._isolated.get(topic, _Isolated(1)).pause_s, PAUSE_MIN_S), PAUSE_MAX_S)
        self._isolated[topic] = _Isolated(1, cause, pause_s, now_s + max(pause_s, took_s / FAILING_SHARE))
