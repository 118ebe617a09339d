"""Steps for keyed state: aggregations, functions with stores, expiry, and the encoding of repartitioned keys."""

import operator
from collections.abc import Callable, Sequence
from functools import reduce
from typing import Any, NamedTuple

from ottla.client import Codec
from ottla.client.spi.records import codec_for

from ..awaitables import synchronous
from ..errors import MissingKey, OnError
from ..rows import Record, Rows
from ..steps.plain import KEY_BY, MAP, PROCESS, PlainStep, UserFunction
from ..steps.step import Step, TaskContext
from ..values import copied
from .codecs import ExactCodec, plain_key, store_codec
from .store import StoreSpec

# --- folds ------------------------------------------------------------------------------------------------------------


class Fold(NamedTuple):
    """The functions and codec of an aggregation.

    ``add(state, value)`` returns the new state; ``state`` is None at first. ``merge`` combines two states, for sessions
    and sliding windows. Both may change states in place, but never the value, which several windows may share.
    ``codec`` encodes states for the store. ``counts`` is true if the state is the number of values.
    """

    add: Callable[[Any, Any], Any]
    merge: Callable[[Any, Any], Any] | None
    codec: Codec[Any] | None
    result: Callable[[Any], Any] = lambda state: state
    counts: bool = False
    name: str = ""
    result_codec: Codec[Any] | None = None  # if results are not states
    arguments: tuple[str, ...] = ()  # the name of the field that each aggregate reads, or ""
    commutes: bool = False  # its states are immutable, and numbers may be added and merged in any order

    @property
    def records(self) -> Codec[Any] | None:
        """The codec of the states if they are input records, as with ``reduce``."""
        return self.codec if self.name == "reduce" else None


def counting() -> Fold:
    """Return the Fold that counts values."""
    return Fold(
        lambda count, _: (count or 0) + 1, operator.add, codec_for(int), counts=True, name="count", commutes=True
    )


def reducing(function: Callable[[Any, Any], Any], value: Any) -> Fold:
    """Return the Fold that reduces values with a two-argument function. ``value`` is the results' type or codec."""
    function = synchronous(function, "reduce")

    def add(state: Any, given: Any) -> Any:
        return copied(given) if state is None else function(state, copied(given))

    return Fold(add, function, store_codec(value), name="reduce")


def aggregating(
    initial: Callable[[], Any], function: Callable[[Any, Any], Any], merge: Callable[[Any, Any], Any] | None, value: Any
) -> Fold:
    """Return the Fold that starts with ``initial()``, and calls ``function`` with the result so far and each value."""
    first, add = synchronous(initial, "aggregate"), synchronous(function, "aggregate")
    return Fold(
        lambda state, given: add(copied(first()) if state is None else state, copied(given)),
        None if merge is None else synchronous(merge, "merge"),
        store_codec(initial if value is None else value),
        name="aggregate",
    )


def merged(fold: Fold, states: Sequence[Any]) -> Any:
    """Combine several states into one with the fold's ``merge``, from left to right."""
    assert fold.merge is not None
    return reduce(fold.merge, states)


# --- steps ------------------------------------------------------------------------------------------------------------

KEY = "ottla.streams.repartition.key"
"""The header with the whole encoded key of a record in a repartition topic. No function sees it."""


class FoldStep(PlainStep):
    """Adds each value to its key's aggregate in the store, and forwards the new result."""

    is_undoable = True

    def __init__(
        self,
        name: str,
        context: TaskContext,
        spec: StoreSpec,
        fold: Fold,
        on_error: OnError | None = None,
    ) -> None:
        self._store = store = context.store(spec)
        self.is_repeatable = fold.counts or fold.name.startswith("agg ")
        add, result_of = fold.add, fold.result

        def update(row: tuple[Any, Any]) -> Any:
            key, value = row
            if key is None:
                raise MissingKey("a record without a key cannot be added to a store")
            return result_of(store.fold(key, add, value))

        super().__init__(name, context, MAP, update, on_error)

    def feed(self, rows: Rows) -> None:
        self._counts.records += len(rows.values)
        self._store.prefetch(rows.keys)
        self._atomically(self._handle, rows)

    def _handle(self, rows: Rows) -> None:
        results, rows = self._results(list(zip(rows.keys, rows.values, strict=True)), rows)
        self.pass_on(rows._replace(values=results))


class ProcessStep(PlainStep):
    """Calls a user function with each whole record and with the stores that ``specs`` describe."""

    is_undoable = True

    def __init__(
        self,
        name: str,
        context: TaskContext,
        function: UserFunction,
        specs: tuple[StoreSpec, ...],
        on_error: OnError | None,
    ) -> None:
        stores = [context.store(spec) for spec in specs]
        super().__init__(name, context, PROCESS, lambda record: function(record, *stores), on_error)

    def feed(self, rows: Rows) -> None:
        self._atomically(super().feed, rows)


# --- keys that plain JSON would change -------------------------------------------------------------------------------


class KeyEncodeStep(PlainStep):
    """Encodes keys for a repartition topic as plain JSON. If that loses types, the header KEY gets the exact key."""

    is_stateless = is_undoable = is_repeatable = True

    def __init__(self, name: str, context: TaskContext, codec: ExactCodec, meets_input: Callable[[], bool]) -> None:
        encode = codec.encode_as_in_topics if meets_input() else codec.encode
        super().__init__(name, context, KEY_BY, lambda key: None if key is None else encode(key))
        self._codec = codec

    def feed(self, rows: Rows) -> None:
        self._counts.records += len(rows.values)
        whole, rows = self._results(rows.keys, rows)
        keys = [key and plain_key(self._codec, key) for key in whole]
        if keys != whole:
            found = zip(keys, whole, rows.headers, strict=True)
            rows = rows._replace(headers=[some if key == data else (*some, (KEY, data)) for key, data, some in found])
        self.pass_on(rows._replace(keys=keys))


class KeyRestoreStep(PlainStep):
    """Restores the exact keys of a repartition topic's records from the KEY header that KeyEncodeStep has added."""

    is_stateless = True

    def __init__(self, name: str, context: TaskContext, codec: ExactCodec) -> None:
        super().__init__(name, context, PROCESS, self._restored)
        self._codec = codec

    def feed(self, rows: Rows) -> None:
        if any(rows.headers):
            super().feed(rows)
        else:
            self._counts.records += len(rows.values)
            self.pass_on(rows)

    def _restored(self, record: Record[Any, Any]) -> list[Record[Any, Any]]:
        data = dict(record.headers).get(KEY)
        if data is None:
            return [record]
        headers = tuple(header for header in record.headers if header[0] != KEY)
        return [record._replace(key=self._codec.decode(data), headers=headers)]


# --- expiry -----------------------------------------------------------------------------------------------------------


class ExpiryStep(Step):
    """Deletes the entries of a store that have expired. It follows the watermarks of all steps that use the store."""

    store_access = "change"
    changes_values = False
    is_undoable = is_repeatable = True

    def __init__(self, name: str, context: TaskContext, spec: StoreSpec) -> None:
        super().__init__(name, context)
        expiry = context.store(spec).expiry
        assert expiry is not None
        self._expiry = expiry

    def feed(self, rows: Rows) -> None: ...

    def next_due_ms(self, time_ms: int) -> int:
        return self._expiry.next_due_ms(time_ms)

    def on_time(self) -> None:
        self._expiry.expire(self.time_ms)
