"""State stores: dictionaries that survive their worker, as Kafka Streams' KeyValueStore with a changelog and a cache.

A ``Store`` is one partition of a store, and belongs to one task. It has two layers. The lower one, ``CommittedEntries``
in memory or in the task's file, has the state as of the last commit. The upper one has the dirty entries: the writes
and deletions since then. Steps read through both layers; interactive queries read only the lower one.

* **Restore:** ``load`` applies changelog records to the lower layer, before the task processes records.
* **Write:** the entry becomes dirty. Within a savepoint, the task's ``Journal`` also gets an undo record, so a record
  that fails leaves no change.
* **Commit:** ``changes`` returns one changelog record for each dirty key, which the task sends in its transaction. Once
  that is committed, ``commit`` applies the same records to the lower layer.
* **Abort:** ``roll_back`` discards the dirty entries.

Keys and values are kept encoded, and each read decodes a new object. The fast path defers the encoding until the
commit, for immutable values whose codec guarantees their round trip and a size limit. A mutable value that a program's
function reads or writes is tracked until the function returns, and written back if it was changed in place.

Invariants:

* The lower layer has only committed state, so the changelog can always rebuild it.
* A value reads back the same before and after a restore. A value that cannot be encoded, or that does not fit into a
  changelog record, is refused when it is written, and not at the commit.
* None is neither a key nor a value: in the changelog, a value of None is a tombstone.
* Iteration is in the order of the encoded keys.
"""

from bisect import bisect_left
from collections.abc import Callable, ItemsView, Iterable, Iterator, MutableMapping, Sequence
from heapq import heapify, heappop, heappush, merge
from typing import Any, NamedTuple, Protocol, TypeVar, cast, overload

from ottla.client import Codec
from ottla.client.spi.records import smallest_batch_bytes

from ..errors import StateRefused, StateTooLarge, StoreUnreadable
from ..legacy import plain_json
from ..runtime.watermarks import NEVER
from ..steps.savepoints import Journal
from ..steps.topic_limits import RecordLimits
from ..values import is_immutable, is_same
from .codecs import BYTES, MARK, ExactCodec, are_plain_keys, bound_of

# --- committed entries ------------------------------------------------------------------------------------------------
# The lower layer of a store: what is committed, as bytes. The upper layer, ``Store``, has the changes since then.

EntryChange = tuple[bytes | None, bytes | None]
"""A key and its new value, as a record of the changelog. A value of None removes the key."""


class CommittedEntries(Protocol):
    """The committed entries of a store. Keys and values are encoded."""

    entry_bytes: float
    """The estimated memory of one changed entry, or 0 if the store has no memory limit."""

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None."""

    def prefetch(self, keys: Iterable[bytes]) -> None:
        """Load the values of these keys into memory, because they will soon be read."""

    def __iter__(self) -> Iterator[bytes]:
        """Iterate over the keys in their order. Other methods may be called meanwhile."""

    def __len__(self) -> int: ...

    def read(self, begin: bytes, end: bytes | None, limit: int) -> list[tuple[bytes, bytes]]:
        """Return up to ``limit`` entries with ``begin <= key < end``, in order. An ``end`` of None is unbounded."""

    def load(self, records: Iterable[EntryChange]) -> None:
        """Apply records of the changelog."""

    def commit(self, records: Sequence[EntryChange]) -> None:
        """Apply the task's own committed changes. Unlike ``load``, this also keeps them in the cache."""


JOIN = "join"
"""The ``StoreSpec.meaning`` of a join's buffer. Each of its keys is a time of TIME_BYTES, and then a record's key."""
TIME_BYTES = 8


class TimeIndex(Protocol):
    """Finds the committed entries of a join's buffer. The file may still have entries that were deleted since."""

    writes: int
    """Changes when entries have moved from memory to the file."""

    @property
    def newest_ms(self) -> int:
        """An upper bound for the times in the file."""

    def unwritten_keys(self) -> Iterable[bytes]:
        """Return the keys of the entries that the file lacks."""

    def keys_after(self, key: bytes) -> Sequence[bytes]:
        """Return the next few keys in the file."""

    def times_of(self, key: bytes, begin_ms: int, end_ms: int) -> Sequence[int]:
        """Return the times of a record key in the file, from ``begin_ms`` to ``end_ms`` (exclusive)."""


class MemoryEntries:
    """The committed entries of a store in memory. See ``CommittedEntries``, and ``TimeIndex`` with an empty file."""

    entry_bytes = 0.0
    writes, newest_ms = 0, NEVER

    def __init__(self) -> None:
        self._data: dict[bytes, bytes] = {}
        self._order: list[bytes] | None = None  # the sorted keys, until one comes or goes

    def get(self, key: bytes) -> bytes | None:
        return self._data.get(key)

    def prefetch(self, keys: Iterable[bytes]) -> None: ...

    def _sorted(self) -> list[bytes]:
        if self._order is None:
            self._order = sorted(self._data)
        return self._order

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._sorted())

    def __len__(self) -> int:
        return len(self._data)

    def read(self, begin: bytes, end: bytes | None, limit: int) -> list[tuple[bytes, bytes]]:
        if end == begin + b"\0":  # a single key
            return [(begin, self._data[begin])] if begin in self._data else []
        keys = self._sorted()
        first = bisect_left(keys, begin)
        return [(key, self._data[key]) for key in keys[first : first + limit] if end is None or key < end]

    def load(self, records: Iterable[EntryChange]) -> None:
        for key, value in records:
            if key is None:
                continue
            if value is None or key not in self._data:
                self._order = None
            if value is None:
                self._data.pop(key, None)
            else:
                self._data[key] = value

    commit = load

    def unwritten_keys(self) -> Iterable[bytes]:
        return self._data

    def keys_after(self, key: bytes) -> Sequence[bytes]:
        return ()

    def times_of(self, key: bytes, begin_ms: int, end_ms: int) -> Sequence[int]:
        return ()


# --- query views ------------------------------------------------------------------------------------------------------

ALWAYS = 0, 1 << 62
"""From the first millisecond to the last."""


class Grouped(Protocol):
    """How queries read a store that has several entries for each record key. ``what`` is "windows" or "timers".

    ``key`` is the codec of the record keys. ``has_events`` is set if each changed entry can be a server-sent event.
    """

    @property
    def what(self) -> str: ...

    @property
    def key(self) -> Codec[Any] | None: ...

    @property
    def has_events(self) -> bool: ...

    def span(self, key: bytes, begin_ms: int, end_ms: int) -> tuple[bytes, bytes]:
        """Return the range of encoded store keys to read for a record key between two times. Its end is exclusive."""

    def shown(self, entries: Sequence[tuple[Any, Any]], begin_ms: int, end_ms: int) -> Sequence[Any]:
        """Convert decoded, sorted ``entries`` into a query's result: the windows or timers between two times."""

    def changed(self, key: Any, value: Any) -> dict[str, Any]:
        """Return the fields of the server-sent event for a changed entry. ``value`` is None if it was deleted."""


# --- store ------------------------------------------------------------------------------------------------------------

K = TypeVar("K")
V = TypeVar("V")
Default = TypeVar("Default")

BATCH_BYTES = smallest_batch_bytes(0)
"""The most bytes that a batch with one changelog record needs in addition to the key and the value."""
_UNKNOWN: Any = object()


def _itself(value: Any) -> Any:
    return value


class StoreSpec(NamedTuple):
    """The description of a store. ``changelog`` is its topic. A codec of None is for bytes.

    * ``keeps_times``: the changelog also has the task's event times, under a key that none of its entries can have.
    * ``result``: returns what queries show of a value.
    * ``meaning``: describes the values. If a version of the application changes the meaning, it needs a new store.
    * ``grouped``: set if a record key has several entries, such as windows.
    * ``tracks_mutations``: set if user functions get the store. What they change in place is then written back.
    * ``ttl_ms``, ``write_times``: the ttl, and the store with the event time of each key's last write.
    * ``framing``: for values that are lists of records, the codec that steps use in place of ``value``. It leaves the
      records encoded, so that a step decodes only those that it needs.
    * ``lossy_fields``: if the store keeps input records encoded again, the sorted, dotted fields of their class. Its
      entries lack all other fields of the records.
    """

    name: str
    changelog: str
    key: Codec[Any] | None
    value: Codec[Any] | None
    keeps_times: bool = False
    result: Callable[[Any], Any] = _itself
    meaning: str = ""
    grouped: Grouped | None = None
    tracks_mutations: bool = False
    ttl_ms: int = 0
    write_times: Any = None  # a StoreSpec
    framing: Codec[Any] | None = None
    lossy_fields: tuple[str, ...] = ()
    arguments: tuple[str, ...] = ()  # see ``Fold``

    @property
    def codecs(self) -> tuple[Codec[Any], Codec[Any]]:
        return self.key or BYTES, self.value or BYTES

    def read_key(self, data: bytes) -> Any:
        """Decode a key. Raises StoreUnreadable."""
        try:
            return (self.key or BYTES).decode(data)
        except Exception as error:  # the codec may be the program's and raise anything
            raise StoreUnreadable(self.name, f"the key {data!r:.100}", error) from error

    def read_value(self, key: bytes, data: bytes, codec: Codec[Any] | None = None) -> Any:
        """Decode a stored value. Raises StoreUnreadable, which names ``key``."""
        try:
            return (codec or self.value or BYTES).decode(data)
        except Exception as error:
            raise StoreUnreadable(self.name, f"the value of {self.describe(key)}", error) from error

    def describe(self, data: bytes) -> str:
        """Format an encoded key for an error message, such as "the key 'alice'"."""
        key = self.read_key(data)
        return f"the key {key if self.grouped is None else self.grouped.changed(key, None)['key']!r:.100}"


class Store(MutableMapping[K, V]):
    """One partition of a state store. Use it as a dictionary.

    It iterates in the order of the encoded keys. A value that a function changes in place is stored when the function
    returns. A write raises StateRefused for a key or value that the store cannot return unchanged, and StateTooLarge.
    """

    def __init__(self, spec: StoreSpec, committed: CommittedEntries | None = None) -> None:
        self.spec = spec
        self.is_changed = False  # whether a key was written or deleted since the last commit
        self.journal = Journal()  # that of the task
        self.expiry: Expiry | None = None
        self.message_bytes_max = RecordLimits().max_message_bytes  # of the changelog
        self._key, self._value = spec.codecs[0], spec.framing or spec.codecs[1]
        self._bound = bound_of(spec.value)
        self._has_tagged_keys = isinstance(spec.key, ExactCodec)
        self._committed = MemoryEntries() if committed is None else committed
        self._dirty: dict[bytes, Any] = {}  # since the last commit: bytes, a value on the fast path, or None if deleted
        # the mutable objects that a function holds, with their stored bytes
        self._tracked: dict[bytes, tuple[Any, bytes]] = {}
        self._changes: list[EntryChange] | None = None
        self._size: int | None = None  # known after the first call of len
        self.position: int | None = None  # in a run, at which writes are logged for ``rewind``
        self._log: list[tuple[int, bytes, Any, Any]] = []  # position, key, and its dirty entry before and after
        self._rewound = 0  # how many writes at the end of the log are undone

    # --- for programs ------------------------------------------------------------------------------------------------

    @overload
    def get(self, key: K) -> V | None: ...
    @overload
    def get(self, key: K, default: Default) -> V | Default: ...
    def get(self, key: K, default: Default | None = None) -> V | Default | None:
        """Return the value of a key, or ``default``."""
        value = None if key is None else self._read(self._encode_key(key))
        return default if value is None else value

    def __getitem__(self, key: K) -> V:
        found: V | None = self.get(key)
        if found is None:
            raise KeyError(key)
        return found

    def __setitem__(self, key: K, value: V) -> None:
        if key is None:
            raise StateRefused(f"the store {self.spec.name} cannot have a key of None")
        self._write(self._encode_key(key), value)

    def __delitem__(self, key: K) -> None:
        if key is None or not self._has(raw_key := self._encode_key(key)):
            raise KeyError(key)
        self.remove(raw_key)

    def __contains__(self, key: object) -> bool:
        try:
            return key is not None and self._has(self._encode_key(key))
        except StateRefused:
            return False

    def __len__(self) -> int:
        if self._size is None:
            before = sum(self._committed.get(raw_key) is not None for raw_key in self._dirty)
            self._size = len(self._committed) - before + sum(held is not None for held in self._dirty.values())
        return self._size if self.expiry is None else self._size - self.expiry.count_hidden()

    def __iter__(self) -> Iterator[K]:
        return (self.spec.read_key(raw_key) for raw_key in self.raw_keys() if self._has(raw_key))

    def items(self) -> "_Items[K, V]":
        """Return a view of all keys and values, which is also an iterator."""
        return _Items(self)

    def clear(self) -> None:
        """Delete all keys."""
        for raw_key in self.raw_keys():
            self.remove(raw_key)

    def __repr__(self) -> str:
        return f"<Store {self.spec.name}>"

    # --- entries -----------------------------------------------------------------------------------------------------

    def _encode_key(self, key: Any) -> bytes:
        try:
            raw_key = self._key.encode(key)
        except Exception as error:  # the codec may be the program's and raise anything
            raise StateRefused(f"the store {self.spec.name} cannot have the key {key!r:.100}: {error}") from error
        if self._has_tagged_keys and MARK in raw_key and self._lookup(raw_key) is None:
            plain_json.adopt_key(self.spec.key, raw_key, self.move)
        return raw_key

    def _lookup(self, raw_key: bytes) -> Any:
        held = self._dirty.get(raw_key, _UNKNOWN)
        return self._committed.get(raw_key) if held is _UNKNOWN else held

    def _has(self, raw_key: bytes) -> bool:
        return self._lookup(raw_key) is not None and (self.expiry is None or not self.expiry.hides(raw_key))

    def _read(self, raw_key: bytes) -> Any:
        if raw_key in self._tracked:
            return self._tracked[raw_key][0]
        held = self._lookup(raw_key)
        if held is None or (self.expiry is not None and self.expiry.hides(raw_key)):
            return None
        if type(held) is not bytes:
            return held
        value = self.spec.read_value(raw_key, held, self._value)
        if self.spec.tracks_mutations:
            self._track(raw_key, value, held)
        return value

    def _write(self, raw_key: bytes, value: Any) -> None:
        bound = None if value is None else self._bound(value)
        if bound is not None and len(raw_key) + bound + BATCH_BYTES <= self.message_bytes_max:
            self._put(raw_key, value)
        else:
            data = self.encoded(raw_key, value, self._value)
            self._put(raw_key, data)
            if self.spec.tracks_mutations:
                self._track(raw_key, value, data)
        if self.expiry is not None:
            self.expiry.touch(raw_key)

    def encoded(self, raw_key: bytes, value: Any, codec: Codec[Any]) -> bytes:
        """Encode the value for an encoded key. Raises StateRefused and StateTooLarge."""
        spec = self.spec
        if value is None:
            raise StateRefused(f"the store {spec.name} cannot have a value of None")
        try:
            data = codec.encode(value)
            if type(data) is not bytes:
                data = BYTES.encode(data)
        except Exception as error:
            raise StateRefused(
                f"the store {spec.name} cannot keep the value of {spec.describe(raw_key)}: {error}"
            ) from error
        if (size := len(raw_key) + len(data) + BATCH_BYTES) > self.message_bytes_max:
            raise StateTooLarge(
                f"the state of {spec.describe(raw_key)} in the store {spec.name} needs {size} bytes, and the limit is "
                f"{self.message_bytes_max}. Keep less for each key, or raise the limit and restart the workers: "
                f"ottla topic set {spec.changelog} max.message.bytes={2 * size}"
            )
        return data

    def _put(self, raw_key: bytes, held: Any) -> None:
        if self.journal.depth:
            self.journal.undos.append((self._restore, (raw_key, self._dirty.get(raw_key, _UNKNOWN), self._size)))
        if self._size is not None:
            self._size += (held is not None) - (self._lookup(raw_key) is not None)
        if self._tracked:
            self._tracked.pop(raw_key, None)
        if self.position is not None:
            self._log.append((self.position, raw_key, self._dirty.get(raw_key, _UNKNOWN), held))
        self._dirty[raw_key] = held
        self.is_changed = True

    def _restore(self, raw_key: bytes, held: Any, size: int | None) -> None:
        if self.position is not None:
            self._log.pop()
        if held is _UNKNOWN:
            del self._dirty[raw_key]
        else:
            self._dirty[raw_key] = held
        self._size = size

    # --- changes in place --------------------------------------------------------------------------------------------

    def _track(self, raw_key: bytes, value: Any, data: bytes) -> None:
        if not is_immutable(value):
            if self.journal.depth and self._write_back not in self.journal.write_backs:
                self.journal.write_backs.append(self._write_back)
            self._tracked[raw_key] = value, data

    def _write_back(self, has_succeeded: bool) -> None:
        """Stop tracking the values that a user function has read, and on success store those it has mutated."""
        tracked, self._tracked = self._tracked, {}
        for raw_key, (value, before) in tracked.items() if has_succeeded else ():
            data = self.encoded(raw_key, value, self._value)
            if data == before:
                continue
            # Equal values may have different bytes, and a read must not extend the life of an entry.
            if self.expiry is None or not is_same(self.spec.read_value(raw_key, before), self._value.decode(data)):
                self._put(raw_key, data)
                if self.expiry is not None:
                    self.expiry.touch(raw_key)

    # --- for steps ---------------------------------------------------------------------------------------------------

    def fold(self, key: K, add: Callable[[Any, Any], V], value: Any) -> V:
        """Store and return ``add(state, value)``, where ``state`` is the key's current value or None."""
        raw_key = self._encode_key(key)
        state = add(self._read(raw_key), value)
        self._write(raw_key, state)
        return state

    def framed(self, key: K, records: Any) -> Any:
        """Return a list of records with each value encoded. Raises StateRefused and StateTooLarge."""
        return self._value.decode(self.encoded(self._encode_key(key), records, self.spec.codecs[1]))

    def unframed(self, key: K, records: Any) -> Any:
        """Decode the values in a list of records: the inverse of ``framed``. Raises StoreUnreadable."""
        return self.spec.read_value(self._encode_key(key), self._value.encode(records))

    def raw_keys(self) -> Iterator[bytes]:
        """Iterate in order over the encoded keys that the store has now, also over those that have expired."""
        known = {raw_key for raw_key, held in self._dirty.items() if held is not None}
        committed = (raw_key for raw_key in self._committed if raw_key not in known)
        return (
            raw_key for raw_key in merge(sorted(known), committed) if self._dirty.get(raw_key, _UNKNOWN) is not None
        )

    def stored(self, raw_key: bytes) -> Any:
        """Return the value for an encoded key, ignoring its ttl. Returns None if there is no entry."""
        held = self._lookup(raw_key)
        return self.spec.read_value(raw_key, held, self._value) if type(held) is bytes else held

    def move(self, old: bytes, new: bytes) -> None:
        """Move the entry of one encoded key to another, with its time of writing. Does nothing if there is none."""
        if (held := self._lookup(old)) is not None:
            self._put(new, held)
            if self.expiry is not None:
                self.expiry.move(old, new)
            self.remove(old)

    def remove(self, raw_key: bytes) -> None:
        """Delete the entry with this encoded key."""
        self._put(raw_key, None)
        if self.expiry is not None:
            self.expiry.forget(raw_key)

    # --- for joins ---------------------------------------------------------------------------------------------------

    def put_raw(self, raw_key: bytes, value: Any) -> None:
        """Write the value for an encoded key, in a store without a ttl. Raises StateRefused and StateTooLarge."""
        self._put(raw_key, self.encoded(raw_key, value, self._value))

    def discard_raw(self, raw_key: bytes) -> None:
        """Like ``remove``, outside of savepoints. An entry that was never committed leaves no tombstone."""
        is_new = raw_key in self._dirty and self._committed.get(raw_key) is None
        self._put(raw_key, None)
        if is_new:
            del self._dirty[raw_key]

    @property
    def time_index(self) -> TimeIndex:
        assert self.spec.meaning == JOIN
        return cast(TimeIndex, self._committed)

    def unwritten_keys(self) -> list[bytes]:
        """Return the encoded keys of a join's entries that are only in memory."""
        committed = [raw_key for raw_key in self.time_index.unwritten_keys() if raw_key not in self._dirty]
        return committed + [raw_key for raw_key, held in self._dirty.items() if held is not None]

    @property
    def has_log(self) -> bool:
        return bool(self._log)

    def rewind(self, position: int) -> None:
        """Undo or redo logged writes, so that the store has exactly those up to ``position``."""
        log = self._log
        at = len(log) - self._rewound
        while at and log[at - 1][0] > position:
            at -= 1
            self._restore(log[at][1], log[at][2], None)
        while at < len(log) and log[at][0] <= position:
            self._restore(log[at][1], log[at][3], None)
            at += 1
        self._rewound = len(log) - at

    def end_log(self) -> None:
        self._log.clear()
        self.position, self._rewound = None, 0

    # --- for queries -------------------------------------------------------------------------------------------------

    def committed(self, begin: bytes, end: bytes | None, limit: int) -> list[tuple[bytes, bytes]]:
        """Return up to ``limit`` committed entries, still encoded, from ``begin`` (inclusive) to ``end``."""
        return self._committed.read(begin, end, limit)

    # --- for the engine ----------------------------------------------------------------------------------------------

    def prefetch(self, keys: Sequence[K]) -> None:
        """Load the committed values of these keys from the file at once, which makes later reads faster."""
        if self._committed.entry_bytes:
            try:
                distinct = set(keys) if are_plain_keys(self.spec.key, keys) else keys
                raw_keys = {self._key.encode(key) for key in distinct if key is not None}
            except Exception:  # ``get`` raises it for the right record
                return
            self._committed.prefetch(raw_key for raw_key in raw_keys if raw_key not in self._dirty)

    def load(self, records: Iterable[EntryChange]) -> None:
        """Apply records of the changelog. A value of None removes the key."""
        self._committed.load(records)
        self._size = None

    def changes(self) -> list[EntryChange]:
        """Return the records that bring the changelog from the last commit to the current state."""
        self._write_back(has_succeeded=True)
        encode = self._value.encode
        self._changes = [
            (raw_key, held if held is None or type(held) is bytes else encode(held))
            for raw_key, held in self._dirty.items()
        ]
        return self._changes

    @property
    def changed_bytes(self) -> float:
        """An estimate of the memory of the changes since the last commit. A store without a memory limit reports 0."""
        return len(self._dirty) * self._committed.entry_bytes

    def commit(self) -> None:
        """Move the dirty entries to the committed layer, once the transaction with ``changes`` has committed."""
        if changes := (self.changes() if self._changes is None else self._changes):
            self._committed.commit(changes)
        self._end()

    def roll_back(self) -> None:
        """Return to the state at the last commit."""
        self._size = None
        self._end()

    def _end(self) -> None:
        self._dirty.clear()
        self._tracked.clear()
        self.end_log()
        self._changes = None
        self.is_changed = False


class _Items(ItemsView[K, V]):
    def __init__(self, store: Store[K, V]) -> None:
        super().__init__(store)
        self._store = store
        self._rest: Iterator[tuple[K, V]] | None = None

    def __iter__(self) -> Iterator[tuple[K, V]]:
        if self._rest is not None:
            return self._rest
        store = self._store
        found = ((raw_key, store._read(raw_key)) for raw_key in store.raw_keys())
        return ((store.spec.read_key(raw_key), value) for raw_key, value in found if value is not None)

    def __next__(self) -> tuple[K, V]:
        self._rest = iter(self)
        return next(self._rest)


# --- expiry -----------------------------------------------------------------------------------------------------------
# An entry of a store with a ttl lives for so long after its last write, in event time. A record at or after that time
# does not see the entry, wherever the watermark is. So results do not depend on when the entry is deleted, which
# happens once the watermark has passed.
#
# The write times are in a store of their own. The values keep their bytes, so a version can add or change a ttl.

WRITE_TIMES = "-ttl"
"""The name suffix of the store with the write times of another store."""
PREFIX = b"k"
"""The prefix of that store's keys, so that none equals the changelog key of the task's event times."""


class Expiry:
    """Enforces the ttl of one store. ``times`` has the event time of each key's last write, by encoded key.

    ``saved`` has the event times that the task commits.
    """

    def __init__(self, store: Store[Any, Any], times: Store[bytes, int], saved: dict[str, int]) -> None:
        self._saved = saved
        self._undated_key = f"undated of {store.spec.name}"  # entries without a write time may be this new
        self._store = store
        self._times = times
        self._ttl_ms = store.spec.ttl_ms
        self._journal = store.journal
        # Invariant: each key with a write time is in the heap with its time in _queued, which is not later.
        self._queued = {key[len(PREFIX) :]: time_ms for key, time_ms in times.items()}
        self._heap = [(time_ms, raw_key) for raw_key, time_ms in self._queued.items()]
        heapify(self._heap)
        self._undated = [raw_key for raw_key in store.raw_keys() if raw_key not in self._queued]  # from before the ttl
        self.on_removed: Callable[[Any, Any, int], None] | None = None  # gets the key, the value and the expiry time

    def restart(self, newest_ms: int) -> None:
        """Forget all write times, because a version without the ttl has written up to the event time ``newest_ms``."""
        self._times.clear()
        self._queued, self._heap, self._undated = {}, [], list(self._store.raw_keys())
        self._saved[self._undated_key] = newest_ms

    def hides(self, raw_key: bytes) -> bool:
        """Return whether an entry has expired as of the event time of the record that is being processed."""
        written_ms = self._times.get(PREFIX + raw_key)
        return written_ms is not None and written_ms + self._ttl_ms <= self._journal.time_ms

    def count_hidden(self) -> int:
        """Return how many entries have expired by the current record's event time, but are not deleted yet."""
        heap, until_ms = self._heap, self._journal.time_ms - self._ttl_ms
        hidden, waiting = set(), [0]
        while waiting:
            if (index := waiting.pop()) < len(heap) and heap[index][0] <= until_ms:
                waiting += 2 * index + 1, 2 * index + 2
                if self.hides(heap[index][1]):
                    hidden.add(heap[index][1])
        return len(hidden)

    def touch(self, raw_key: bytes) -> None:
        """Set an entry's write time to the current record's event time, unless it already has a later one."""
        self._date(raw_key, max(self._journal.time_ms, self._times.get(PREFIX + raw_key, NEVER)))

    def _date(self, raw_key: bytes, time_ms: int) -> None:
        self._times[PREFIX + raw_key] = time_ms
        if raw_key not in self._queued or time_ms < self._queued[raw_key]:
            self._queued[raw_key] = time_ms
            heappush(self._heap, (time_ms, raw_key))

    def move(self, old: bytes, new: bytes) -> None:
        """Copy the write time of the encoded key ``old`` to ``new``, because the entry has moved there."""
        self._date(new, self._times.get(PREFIX + old, self._journal.time_ms))

    def forget(self, raw_key: bytes) -> None:
        self._times.pop(PREFIX + raw_key, None)

    @property
    def due_time_ms(self) -> int | None:
        """A lower bound for the event time at which the next entry expires, or None if no entry is queued."""
        return self._heap[0][0] + self._ttl_ms if self._heap else None

    def next_due_ms(self, time_ms: int) -> int:
        due_ms, first_new_ms = self.due_time_ms, time_ms + self._ttl_ms
        return max(time_ms + 1, first_new_ms if due_ms is None else min(due_ms, first_new_ms))

    def expire(self, watermark_ms: int) -> None:
        """Delete the entries that have expired at a watermark, in the order of their times and encoded keys."""
        if watermark_ms == NEVER:
            return
        while self._undated:
            raw_key = self._undated.pop()
            if PREFIX + raw_key not in self._times and self._store.stored(raw_key) is not None:
                self._date(raw_key, max(watermark_ms, self._saved.get(self._undated_key, NEVER)))
        while self._heap and self._heap[0][0] + self._ttl_ms <= watermark_ms:
            queued_ms, raw_key = heappop(self._heap)
            if self._queued.get(raw_key) != queued_ms:
                continue
            del self._queued[raw_key]
            written_ms = self._times.get(PREFIX + raw_key)
            if written_ms == queued_ms:
                self._remove(raw_key, written_ms + self._ttl_ms)
            elif written_ms is not None:
                self._queued[raw_key] = written_ms
                heappush(self._heap, (written_ms, raw_key))

    def _remove(self, raw_key: bytes, time_ms: int) -> None:
        value = None if self.on_removed is None else self._store.stored(raw_key)
        self._store.remove(raw_key)
        if self.on_removed is not None and value is not None:
            self.on_removed(self._store.spec.read_key(raw_key), value, time_ms)
