"""Finds the captured tables whose columns may have changed without a record.

A migration that only adds or drops a column changes no row, so records show it only at the next write. The source
describes it in ``connect-tables`` at once, but that topic has no common order with the records. So a definition is
applied only after a round of checks without a batch for its table, which lets a migration's records come first.
"""

from collections import Counter
from collections.abc import Awaitable, Callable, Mapping

from ottla.client.capture.captured_tables import CapturedTable

from ...capture.registry import TableRegistry


class IdleTables:
    """Calls ``follow`` with a table's definition and its timestamp, once each time that the table becomes idle."""

    def __init__(self, registry: TableRegistry, follow: Callable[[CapturedTable, int], Awaitable[None]]) -> None:
        self._registry, self._follow = registry, follow
        self._previous: dict[str, tuple[CapturedTable, int]] = {}  # of the last round
        self._followed: dict[str, tuple[CapturedTable, int]] = {}

    async def check(self, topic_ids: Mapping[str, str], batches: Counter[str]) -> None:
        """Call ``follow`` once for each idle table: one with no new batch or definition since the last check."""
        await self._registry.refresh(topic_ids)
        for topic, topic_id in topic_ids.items():
            for table in (await self._registry.current_tables(topic, topic_id))[-1:]:
                previous, current = self._previous.pop(topic, None), (table, batches[topic])
                # If ``follow`` raises, the next round skips this topic, so that it cannot block the later ones.
                if previous == current != self._followed.get(topic):
                    await self._follow(table, self._registry.written_ms[topic, *table.origin])
                    self._followed[topic] = current
                self._previous[topic] = current
