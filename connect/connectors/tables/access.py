"""What all writes of one sink task share: its database, its stored state, and its warnings."""

import logging
import time

from .destination import Database, DestinationTable, TableError, TableName, folded
from .sink import TableSink
from .state import Fact, Facts, StoredOffsets

log = logging.getLogger("ottla.connect")

REPORT_S = 60.0


class TableAccess:
    """Reads the definitions of tables, and the facts that a sink has stored about them."""

    database: Database
    offsets_id: int  # of the table with the offsets

    def __init__(self, sink: TableSink, *, ignores_case: bool) -> None:
        self.sink, self._ignores_case = sink, ignores_case
        self.positions = StoredOffsets(sink.connector_name, sink.table)
        self._reported_s: dict[object, float] = {}

    async def facts(self, name: TableName) -> Facts:
        return await Facts.load(self.database, self._canonical(name))

    async def describe(self, name: TableName) -> DestinationTable | None:
        table = await self.database.describe(name)
        if table is not None and table.is_unlogged:
            raise TableError(
                f"{name} or a partition of it is UNLOGGED. A crash of PostgreSQL would empty it, and the sink would "
                "not write those rows again.",
                hint="Run ALTER TABLE ... SET LOGGED.",
            )
        return table

    def _canonical(self, name: TableName) -> TableName:
        return TableName(name.schema, folded(name.table)) if self._ignores_case else name

    def is_replaced(self, facts: Facts, topic: str, table: DestinationTable | None) -> bool:
        """Whether the table to which a topic was written has since been dropped, and perhaps created again."""
        about = topic, *self.positions.owner
        known = facts.get(Fact.TABLE_ID, *about)
        is_restored = table is not None and facts.get(Fact.OFFSETS_ID, *about) != self.offsets_id
        return bool(known) and known != (table and table.id) and not is_restored

    def warn(self, text: str, subject: object = None) -> None:
        """Log a warning, but only one a minute about the same subject."""
        now_s = time.monotonic()
        if now_s >= self._reported_s.get(subject or text, now_s):
            self._reported_s[subject or text] = now_s + REPORT_S
            log.warning("%s: %s", self.sink.connector_name or self.sink.table, text)
