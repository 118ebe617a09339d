"""The aborted transactions of a segment, in Kafka's ``.txnindex`` format. Entries are big endian, 34 bytes each:

    | version: i16 = 0 | producer id: i64 | first offset: i64 | last offset: i64 | last stable offset: i64 |

They are sorted by last offset, which is that of the abort marker. ``read_committed`` consumers skip these transactions
(KIP-98). A segment without such a file has none.

The format cannot show that entries are lost or changed. So the index of a sealed segment has a second file,
``.txncrc``, with the CRC-32C of all entries (u32). If only the CRC is there, or if it differs, recovery rebuilds the
index from the batches. An index without a CRC, as releases before 0.3.0 wrote it, gets one at the next sync.
"""

import struct
from bisect import bisect_left
from collections.abc import Iterable, Iterator
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from ..batch.checksum import crc32c
from ..environment.storage import Storage
from ..errors import CorruptLog
from ..model import Offset, ProducerId
from .segment_names import TXN_CRC_SUFFIX, TXN_INDEX_SUFFIX

VERSION = 0
ENTRY = struct.Struct(">hqqqq")
_CRC = struct.Struct(">I")
_LAST_OFFSET = struct.Struct(">q")
_LAST_OFFSET_AT = 18


class AbortedTransaction(NamedTuple):
    """An aborted transaction; its records lie between ``first_offset`` and ``last_offset``.

    ``last_stable_offset`` is the last stable offset when the transaction ended.
    """

    producer_id: ProducerId
    first_offset: Offset
    last_offset: Offset
    last_stable_offset: Offset


class TxnIndex:
    """The aborted transactions of one segment.

    They are read at the first use and then stay in memory, encoded. New ones are in memory until ``flush``.
    """

    __slots__ = ("_base_offset", "_entries", "_path", "_saved", "_storage", "exists", "lacks_crc")

    def __init__(self, storage: Storage, path: Path, base_offset: Offset, *, exists: bool) -> None:
        self._path = str(path)  # each partition has one, and a Path takes 400 bytes more
        self._storage = storage
        self._base_offset = base_offset
        self.exists = exists  # whether there is a file, perhaps an empty one
        self._entries: bytearray | None = None if exists else bytearray()
        self._saved = 0  # leading bytes of the entries that the file has too
        self.lacks_crc = False  # the file with the CRC is known to be missing or out of date

    def __len__(self) -> int:
        return len(self._encoded()) // ENTRY.size

    @property
    def path(self) -> Path:
        return Path(self._path)

    @path.setter
    def path(self, path: Path) -> None:
        self._path = str(path)

    @property
    def crc_path(self) -> Path:
        path = self.path
        return path.with_name(path.name.replace(TXN_INDEX_SUFFIX, TXN_CRC_SUFFIX))

    @property
    def may_have_entries(self) -> bool:
        """Whether the index has entries, or has a file that was not read yet. This never reads the file."""
        return self._entries is None or bool(self._entries)

    @property
    def written_bytes(self) -> int:
        """Size of the entries in the file. Raises CorruptLog."""
        self._encoded()
        return self._saved

    def is_valid(self) -> bool:
        """Return whether recovery can trust this index of a sealed segment, and need not rebuild it.

        An existing index must match its CRC file. Without a CRC file, it must have at least one entry.
        """
        if not self.exists:
            return True
        try:
            crc = self._crc()
            self.lacks_crc = not self._storage.exists(self.crc_path)
            return len(self) > 0 if self.lacks_crc else self._storage.read_bytes(self.crc_path) == crc
        except CorruptLog, OSError:
            return False

    def write_crc(self) -> None:
        """Write and sync the CRC of a sealed segment's entries. Call it from an executor. Raises OSError.

        A CRC that is torn or out of date only causes a rebuild.
        """
        self.lacks_crc = False  # set first, so that a flush meanwhile sets it again
        try:
            with closing(self._storage.open(self.crc_path, create=True)) as file:
                file.truncate(0)
                file.append(self._crc())
                file.sync()
        except OSError:
            self.lacks_crc = True
            raise

    def _crc(self) -> bytes:
        return _CRC.pack(crc32c(self.encoded()))

    def append(self, transaction: AbortedTransaction) -> None:
        """Add a transaction, in memory. Its last offset must be above all others."""
        self._encoded().extend(encode_aborted([transaction]))

    def ended_from(self, offset: Offset) -> Iterator[AbortedTransaction]:
        """Yield the transactions that ended at ``offset`` or later. Raises CorruptLog."""
        entries = self._encoded()
        if entries:
            start = bisect_left(range(len(self)), offset, key=self._last_offset)
            # Not iter_unpack: CPython crashes if it collects an unfinished one over a memoryview in a reference cycle.
            for position in range(start * ENTRY.size, len(entries), ENTRY.size):
                yield _named(ENTRY.unpack_from(entries, position))

    def copied(self) -> Iterator[AbortedTransaction]:
        """Return an iterator over a copy of the current entries, which another thread may use. Raises CorruptLog."""
        return map(_named, ENTRY.iter_unpack(self.encoded()))

    def truncate_to(self, offset: Offset) -> None:
        """Remove the transactions that ended at ``offset`` or later. The file is cut by the next ``flush``."""
        entries = self._encoded()
        del entries[bisect_left(range(len(self)), offset, key=self._last_offset) * ENTRY.size :]
        self._saved = min(self._saved, len(entries))

    def reset(self, saved: bytes = b"") -> None:
        """Keep only the encoded entries ``saved``, with which the file must begin."""
        self._entries, self._saved = bytearray(saved), len(saved)

    def encoded(self) -> bytes:
        """Return all entries as the file has them after ``flush``. Raises CorruptLog."""
        return bytes(self._encoded())

    def flush(self) -> None:
        """Write new entries to the file, without a sync. After an OSError the next flush writes them."""
        entries = self._entries
        if entries is None or (not entries and not self.exists):
            return
        with closing(self._storage.open(self.path, create=True)) as file:
            self.exists = self.lacks_crc = True
            if file.size() != self._saved:
                file.truncate(self._saved)
            if len(entries) > self._saved:
                file.append(bytes(memoryview(entries)[self._saved :]))
                self._saved = len(entries)

    def _encoded(self) -> bytearray:
        if self._entries is None:
            try:
                with closing(self._storage.open(self.path)) as file:
                    data = file.read(0, file.size())
                decode_aborted(data, self._base_offset)
            except (OSError, ValueError) as error:
                raise CorruptLog(f"{self.path}: {error}; restart the node to rebuild the file") from error
            self._entries, self._saved = bytearray(data), len(data)
        return self._entries

    def _last_offset(self, number: int) -> Offset:
        return Offset(_LAST_OFFSET.unpack_from(self._encoded(), number * ENTRY.size + _LAST_OFFSET_AT)[0])


def encode_aborted(transactions: Iterable[AbortedTransaction]) -> bytes:
    """Encode transactions as the entries of a ``.txnindex`` file."""
    return b"".join(ENTRY.pack(VERSION, *transaction) for transaction in transactions)


def decode_aborted(data: bytes, base_offset: Offset) -> list[AbortedTransaction]:
    """Return the entries in the index of the segment at ``base_offset``. Raises ValueError if one is invalid.

    Entries are never skipped, because a reader would then get aborted records.
    """
    if len(data) % ENTRY.size:
        raise ValueError(f"{len(data)} bytes are not a whole number of entries")
    found: list[AbortedTransaction] = []
    for entry in ENTRY.iter_unpack(data):
        if entry[0] != VERSION:
            raise ValueError(f"version {entry[0]} is not known")
        transaction = _named(entry)
        first, last = transaction.first_offset, transaction.last_offset
        if last < base_offset or first > last or (found and last < found[-1].last_offset):
            raise ValueError(f"a transaction from {first} to {last} is out of place")
        found.append(transaction)
    return found


def _named(entry: tuple[int, ...]) -> AbortedTransaction:
    _, producer_id, first, last, stable = entry
    return AbortedTransaction(ProducerId(producer_id), Offset(first), Offset(last), Offset(stable))
