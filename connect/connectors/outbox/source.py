"""The relay of the transactional outbox: it moves the rows of a table into their topics, exactly once.

A row id cannot be the position: a transaction may commit a lower id later, and databases reuse ids. So the relay loops:

1. It *claims* the first rows as a *batch*: it writes a random batch id and its own transactional id into them.
2. It sends their records in one transaction of the cluster, which stores the batch id as the position.
3. It deletes the rows of that batch, or keeps them for a standby (``standby``).

If the cluster refuses the transaction, the relay *withdraws* the batch by storing that as its position, and then
releases the rows, to claim them in smaller batches (``refusals``). Another relay can do the same for it (``takeover``).

Invariants:

* A table has at most one unfinished batch. A batch never gains rows, and its id never changes.
* Only a task whose transactional id is in the rows sends them. The cluster fences all but the newest such task.
* A batch is released only if its withdrawal is stored, after which no task sends it, or if a failover has lost it.
* A batch is finished only if its id is the stored position. So the position tells a task that finds a batch whether
  to continue at step 2 or 3, and a position from another table, or from before a restore, matches no unsent row.
"""

import asyncio
import logging
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

from ottla.client import Client, ConfigError, OttlaError, TransactionAborted
from ottla.client.spi.outbox import TABLE, Row, decode_headers, quoted, topic_error
from ottla.common.extras import install_command

from ... import clock
from ...connector import RelaySource
from ...model import Bad, CaughtUp, Items, Position, Record, Waiting, up_to
from ...secrets import REFERENCE, UrlOrPath
from .batches import OutboxTable, RowSelection, Unavailable
from .claims import BatchClaim, next_batch_id, ordered_id
from .refusals import Refusals
from .sqlite import SqliteOutbox
from .standby import KeptBatches
from .takeover import take_over
from .topics import RelayTopics
from .urls import database_of

log = logging.getLogger("ottla.connect")

POLL_S = 0.025
"""The pause after a poll that has left no rows. It is the larger part of the latency, and lets batches form."""
CURRENT_S = 1.0
"""The relay has caught up if it has finished all rows that the table had this long ago. A busy table is never empty."""
UNAVAILABLE_S = 0.5
CAUGHT_UP = CaughtUp(valid_s=10.0)
SAMPLE_ROWS = 100
TAKEOVER_S = 30.0
"""Another relay counts as stopped if its batch is older than the timeout of its transaction."""
SCAN_SHARE = 0.2
"""A claim scans the rows of held topics, which takes at most this share of the time."""
RECORD_ERRORS = (
    "OTTLA-INVALID-RECORD",
    "OTTLA-INVALID-TIMESTAMP",
    "OTTLA-MESSAGE-TOO-LARGE",
    "OTTLA-RECORD-LIST-TOO-LARGE",
)


class OutboxSource(RelaySource):
    """Relays the records that applications have written with ``Outbox`` to their topics, exactly once, and deletes
    their rows. [The outbox](jobs.md#the-outbox) has the rules.
    """

    url: UrlOrPath
    """``postgresql://USER:${env:PASSWORD}@HOST:PORT/DATABASE``, or the path of an SQLite file. The URLs of SQLAlchemy
    and dj-database-url work, too.
    """
    table: str = TABLE
    """The ``table`` of the ``Outbox``."""

    gap_recovery, origin_settings = "none", ()
    _client: Client | None = None

    def attach(self, client: Client) -> None:
        self._client = client

    def check_settings(self) -> None:
        if not REFERENCE.search(self.table):
            quoted(self.table)
        if not REFERENCE.search(self.url.reveal()):
            database_of(self.url.reveal())

    async def open(self) -> None:
        self._outcomes: asyncio.Queue[Exception | None] = asyncio.Queue()  # of the transactions
        self._refusals = Refusals()
        self._topics = None if self._client is None or self.has_transforms else RelayTopics(self._client)
        self._foreign: tuple[BatchClaim, float] | None = None  # another relay's batch, and when it was first seen
        self._table = _table_at(self.url.reveal(), self.table)
        self._highest = 0  # of the ids of kept batches
        self._kept = None if self._client is None else KeptBatches(self._client, self, self._table)
        if self._kept is not None:
            await self._kept.open()

    async def close(self) -> None:
        if hasattr(self, "_table"):
            await self._table.close()

    async def read(self, unit: Any, position: Any) -> AsyncIterator[Items]:
        self._position = position
        while True:
            try:
                async for item in self._relay():
                    yield item
            except Unavailable as reason:
                yield Waiting(str(reason))
                await asyncio.sleep(UNAVAILABLE_S)

    async def _relay(self) -> AsyncIterator[Items]:
        """Claim a batch of outbox rows or resume one, yield its records, and delete the rows once they are stored."""
        began_s = time.monotonic()
        selection = self._refusals.select(began_s)
        claim, is_new = await self._claim(selection)
        claim_s = time.monotonic() - began_s
        if claim is None:
            self._refusals.sent(selection, 0)
        elif claim.relay != self.transactional_id and claim.sent != self._position:  # equal after a move to this group
            await self._wait_for(claim)
            return
        else:
            rows, is_full = await self._table.rows(claim.batch)
            async for item in self._finish(claim, rows):
                yield item
            if not is_new or self._position != claim.sent:
                return
            self._refusals.sent(selection, len(rows))
            if is_full or time.monotonic() - began_s > CURRENT_S:
                return
        if selection.topic is None and self._refusals.due(time.monotonic()) is None:
            yield Waiting(self._refusals.waiting_for) if self._refusals else CAUGHT_UP
            await asyncio.sleep(max(POLL_S, claim_s / SCAN_SHARE if self._refusals else 0))

    async def _claim(self, selection: RowSelection) -> tuple[BatchClaim | None, bool]:
        """Return the unfinished batch, or None if no row is selected, and whether this call has claimed it."""
        while True:
            head, has_rows = await self._table.poll(selection)
            if head is not None and head.stamp is not None:
                self._highest = max(self._highest, head.batch)
            if self._kept is not None and not await self._kept.prepare(head, self._position):
                continue
            if head is not None and not head.is_kept:
                return head, False
            if not has_rows:
                return None, False
            batch = next_batch_id(max(self._highest, ordered_id(self._position)), clock.now_ms())
            new = BatchClaim(batch, self.transactional_id, None if self._kept is None else self._kept.stamp(head))
            if await self._table.claim(new, selection, head) == new:
                return new, True
            await asyncio.sleep(POLL_S)

    async def _retire(self, sent: BatchClaim) -> None:
        await (self._table.delete(sent) if self._kept is None else self._kept.finish(sent))

    async def _finish(self, claim: BatchClaim, rows: list[Row]) -> AsyncIterator[Items]:
        """Send a batch and delete it, or withdraw and release it. The position shows which step is next."""
        if rows and self._position not in (claim.sent, claim.withdrawn):
            yield Waiting(self._refusals.waiting_for)
            if await self._are_writable(rows):
                began_s = time.monotonic()
                yield up_to([self._record(row) for row in rows], claim.sent)  # one item, so it is in one transaction
                if (error := await self._outcomes.get()) is not None:
                    self._note_refusal(rows, error, began_s)
            if self._position != claim.sent:
                yield Position(claim.withdrawn)
                await self._outcomes.get()
        if self._position == claim.sent:
            await self._retire(claim)
        elif self._position == claim.withdrawn:
            await self._table.release(claim)

    async def _are_writable(self, rows: list[Row]) -> bool:
        """Hold the topics of these rows that cannot be written, and return whether there are none."""
        if self._topics is None:
            return True
        valid = (topic for topic in {row[0] for row in rows} if self._topic_error(topic) is None)
        obstacles = await self._topics.obstacles(valid, time.monotonic())
        for topic, cause in obstacles.items():
            self._refusals.hold(topic, cause, time.monotonic())
        return not obstacles

    def _note_refusal(self, rows: list[Row], error: Exception, began_s: float) -> None:
        cause = error.__cause__ if isinstance(error, TransactionAborted) and error.__cause__ else error
        blames_records = isinstance(cause, OttlaError) and cause.code in RECORD_ERRORS
        now_s = time.monotonic()
        # After an outage, a long pause would only delay the rows. The next check of the metadata finds a lasting one.
        took_s = now_s - began_s if self._refusals.is_held(rows[0][0]) else 0.0
        self._refusals.refused(rows, str(cause), now_s, took_s, blames_records=blames_records)
        if self._topics is not None and not blames_records:
            self._topics.forget()

    async def _wait_for(self, claim: BatchClaim) -> None:
        """Raise Unavailable while another relay works on its batch. After TAKEOVER_S, finish the batch for it."""
        if self._foreign is None or self._foreign[0] != claim:
            self._foreign = claim, time.monotonic()
        if self._client is None or time.monotonic() - self._foreign[1] < TAKEOVER_S:
            raise Unavailable(f"the relay {claim.relay} to finish its batch in {self.table}")
        if await take_over(self._client, self._table, claim, self.worker_group):
            await self._retire(claim)
        self._foreign = None
        log.warning("%s has fenced the relay %s, which did not finish its batch.", self.connector_name, claim.relay)

    async def confirm(self, unit: Any, position: Any) -> None:
        self._position = position
        self._outcomes.put_nowait(None)

    def aborted(self, error: Exception) -> None:
        self._outcomes.put_nowait(error)

    async def sample(self, unit: Any) -> AsyncIterator[Items]:
        try:
            rows = await self._table.first_rows(SAMPLE_ROWS)
        except Unavailable as reason:
            self.sample_notes = [f"The relay would wait for {reason}."]
            return
        yield [self._record(row) for row in rows]

    def _record(self, row: Row) -> Record | Bad:
        """Convert a row to a record. Any program may write rows, so an invalid topic or header yields a Bad."""
        topic, key, value, headers, timestamp_ms = row
        try:
            record = Record(topic, value, key, decode_headers(headers), timestamp_ms)
        except (TypeError, ValueError) as error:
            kept = Record(topic, value, key, (("headers", headers),), timestamp_ms)
            return Bad(kept, f"the column headers is invalid: {error}")
        if key is None and self._topics is not None and self._topics.needs_keys(topic):
            return Bad(record, f"the record has no key, and {topic} is compacted")
        reason = self._topic_error(topic) or self._refusals.reason_against(row)
        return record if reason is None else Bad(record, reason)

    def _topic_error(self, topic: str) -> str | None:
        return "only Connect writes to this topic" if topic in self.connect_topics else topic_error(topic)


def _table_at(url: str, name: str) -> OutboxTable:
    database = database_of(url)
    if isinstance(database, Path):
        return SqliteOutbox(database, name)
    try:
        from .postgres import PostgresOutbox  # SQLite needs no extra
    except ImportError as error:
        hint = f"Install it: {install_command('postgres')}"
        raise ConfigError(f"the driver for PostgreSQL cannot be imported: {error}.", hint=hint) from error
    return PostgresOutbox(database, name)
