"""Finds the records of one key on a partition's leader: the candidates of the index, checked against the log.

A candidate is *visible* if the log still has its record, and the record is neither aborted nor in an open transaction.
But a producer may be told that its transaction is committed before the marker arrives here. So a lookup asks the
coordinator about each transaction that is open in the log. If the transaction is decided and only its marker is
missing, the lookup fails with a retriable error.

Results may be above the high watermark. The caller waits for their commit, and confirms that this broker still leads.
"""

from bisect import bisect_left
from collections.abc import Awaitable, Callable
from typing import NamedTuple

from ottla.common.scheduling import TurnLimit
from ottla.log.batch.pieces import decoded_pieces
from ottla.log.batch.record_decoder import DecodedColumns
from ottla.log.batch.records import RecordBatch, whole_batches_in
from ottla.log.errors import CorruptBatch, CorruptLog, LogError
from ottla.log.model import Offset
from ottla.log.partition.producer_state import OpenTransaction
from ottla.log.segment.key_entries import TRANSACTIONAL, digest_of
from ottla.log.segment.key_runs import IndexEntry
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.keys import HISTORY_PAGE_MAX, KeyRecord

from ..errors import ApiError
from ..replication.replica import Replica
from .key_index import KeyIndex

READ_COST = 100
"""Reading a candidate counts as so many records against the limit for one turn of the event loop."""
IsDecided = Callable[[Replica, OpenTransaction], Awaitable[bool]]
"""Returns whether the coordinator has decided how a transaction ends. Raises ApiError."""


class _Candidate(NamedTuple):
    """A record that is not aborted. ``transaction`` is the open transaction that contains it, if any."""

    record: KeyRecord
    transaction: OpenTransaction | None


class _Decoded(NamedTuple):
    """A batch, its decompressed ``data``, and some of its records."""

    batch: RecordBatch
    data: bytes
    columns: DecodedColumns


class HistoryPage(NamedTuple):
    """One page of a key's history. ``size`` is in bytes, and ``next_offset`` is None on the last page.

    ``is_pending`` means that records of an open transaction follow.
    """

    records: list[KeyRecord]
    size: int
    next_offset: Offset | None
    is_pending: bool = False


def size_of(record: KeyRecord) -> int:
    """Return the approximate size of a record in a response, in bytes."""
    return 32 + len(record.value or b"") + sum(len(name) + len(value or b"") for name, value in record.headers)


class KeyFinder:
    """Looks up one key for one request, with the deadline ``until_s``. Its methods raise ApiError."""

    def __init__(self, index: KeyIndex, key: bytes, is_decided: IsDecided, turns: TurnLimit, until_s: float) -> None:
        self.digest = digest_of(key)
        self._index = index
        self._replica = index.replica
        self._key = key
        self._is_decided = is_decided
        self._turns = turns
        self._until_s = until_s
        self._decoded: _Decoded | None = None  # for the last candidate

    async def newest(self) -> KeyRecord | None:
        """Return the key's newest record that is neither aborted nor in an open transaction, or None."""
        below: int = self._replica.log.log_end_offset
        while (entry := await self._index.before(self.digest, below, self._until_s)) is not None:
            if (found := await self._candidate(entry)) is not None and not await self._is_invisible(found):
                return found.record
            below = entry.offset
        return None

    async def history(self, start: int, limit: int, bytes_max: int) -> HistoryPage:
        """Return a page of the key's visible records from the offset ``start`` on, oldest first.

        If a visible record follows one of an open transaction, this raises a retriable error. A reader that got the
        later record would never get the transaction's, and its next conditional append would ignore that record.
        """
        end, records, size, is_behind_open = self._replica.log.log_end_offset, list[KeyRecord](), 0, False
        entries = await self._index.between(self.digest, range(start, end), HISTORY_PAGE_MAX, self._until_s)
        for entry in entries:
            if records and (len(records) >= limit or size >= bytes_max) and not is_behind_open:
                return HistoryPage(records, size, entry.offset)
            if (found := await self._candidate(entry)) is None:
                continue
            if await self._is_invisible(found):
                is_behind_open = True
            elif is_behind_open:
                raise self._undecided()
            else:
                records.append(found.record)
                size += size_of(found.record)
        if len(entries) < HISTORY_PAGE_MAX:
            return HistoryPage(records, size, None, is_behind_open)
        if not is_behind_open:
            return HistoryPage(records, size, Offset(entries[-1].offset + 1))
        if (newest := await self.newest()) is not None and newest.offset > entries[-1].offset:
            raise self._undecided()
        return HistoryPage(records, size, None, is_pending=True)

    async def last(self) -> IndexEntry | None:
        """Return the key's last entry that is not aborted, for a conditional append. Valid until the next await.

        If an open transaction has written the key, the last entry depends on whether that transaction commits. So this
        raises a retriable error.
        """
        own = self._replica.log
        top = await self._index.before(self.digest, None, self._until_s)
        if top is None or not (
            top.flags & TRANSACTIONAL or top.offset < own.empty_batches_end or own.open_transactions()
        ):
            return top  # fast path: neither an abort nor compaction can have removed it
        while True:
            last, checked = await self._last_decided(top), top
            if (top := await self._index.before(self.digest, None, self._until_s)) == checked:
                return last

    async def _last_decided(self, entry: IndexEntry | None) -> IndexEntry | None:
        first_open = min((each.first_offset for each in self._replica.log.open_transactions()), default=None)
        last = None
        while entry is not None and (last is None or (first_open is not None and entry.offset >= first_open)):
            if (last is None or entry.flags & TRANSACTIONAL) and (found := await self._candidate(entry)) is not None:
                if found.transaction is not None:
                    raise self._undecided()
                last = last or entry
            entry = await self._index.before(self.digest, entry.offset, self._until_s)
        return last

    def _undecided(self) -> ApiError:
        problem = f"a transaction with this key is open in {self._replica.name}, and must end first"
        return ApiError(ErrorCode.UNSTABLE_OFFSET_COMMIT, problem)

    async def _is_invisible(self, found: _Candidate) -> bool:
        if found.transaction is None:
            return False
        is_decided = await self._is_decided(self._replica, found.transaction)
        still_open = {each.first_offset for each in self._replica.log.open_transactions()}
        if is_decided or found.transaction.first_offset not in still_open:
            raise self._undecided()
        return True

    # --- reading the log ---------------------------------------------------------------------------------------------

    async def _candidate(self, entry: IndexEntry) -> _Candidate | None:
        """Return the record of an index entry, or None if it is aborted or no longer in the log."""
        await self._turns.admit(lambda: READ_COST)
        try:
            return await self._replica.loader.read(self._read, entry.offset)
        except (CorruptBatch, CorruptLog) as error:
            self._replica.on_suspicion(self._replica, entry.offset)
            raise ApiError(ErrorCode.CORRUPT_MESSAGE, f"{self._replica.name} cannot be read: {error}") from error
        except (LogError, OSError) as error:
            raise ApiError(ErrorCode.KAFKA_STORAGE_ERROR, f"{self._replica.name} cannot be read: {error}") from error

    def _read(self, offset: Offset) -> _Candidate | None:
        own = self._replica.log
        if offset < own.log_start_offset or (decoded := self._decode(offset)) is None:
            return None
        batch, _, columns = decoded
        at = bisect_left(columns.offsets, offset)
        if at == len(columns.offsets) or (columns.offsets[at], columns.keys[at]) != (offset, self._key):
            return None
        headers = tuple(columns.headers[at])
        record = KeyRecord(offset, columns.timestamps[at], columns.values[at], headers, own.epoch_of(offset))
        if not batch.is_transactional:
            return _Candidate(record, None)
        for transaction in own.open_transactions():
            if transaction.producer_id == batch.producer_id and transaction.first_offset <= offset:
                return _Candidate(record, transaction)
        aborted = own.aborted_transactions(offset, Offset(offset + 1))
        return None if any(each.producer_id == batch.producer_id for each in aborted) else _Candidate(record, None)

    def _decode(self, offset: Offset) -> _Decoded | None:
        """Decode the record at an offset. For a second one of the same batch, the later ones are decoded too."""
        known, own = self._decoded, self._replica.log
        # Compaction removes an aborted batch before it forgets the abort, so such a batch is read again.
        if (
            known is None
            or known.batch.is_transactional
            or not known.batch.base_offset <= offset < known.batch.next_offset
        ):
            stored = own.recent.read(offset, 1, own.log_end_offset) or own.read(offset, 1, own.log_end_offset)
            batch = next(whole_batches_in(stored), None)
            if batch is None or batch.is_control or batch.base_offset > offset:
                return None
            batch.verify_crc()
            data, stop = batch.decompressed(), offset + 1
        elif offset in known.columns.offsets:
            return known
        else:
            batch, data, stop = known.batch, known.data, known.batch.next_offset
        self._turns.count(1 + batch.record_count // 4)
        pieces = decoded_pieces(batch, data, range(offset, stop))
        self._decoded = next((_Decoded(batch, data, it.columns) for it in pieces if it.next_offset > offset), None)
        return self._decoded
