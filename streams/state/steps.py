"""Steps that keep state for each key."""

from typing import Any

from ..errors import MissingKey, OnError
from ..rows import Record, Rows
from ..steps.operations import KEY_BY, MAP, PROCESS, UserFunction
from ..steps.plain import PlainStep
from ..steps.step import TaskContext
from .codecs import ExactCodec, plain_key
from .folds import Fold
from .store import StoreSpec

KEY = "ottla.streams.repartition.key"
"""The header with the whole encoded key of a record in a repartition topic. No function sees it."""


class FoldStep(PlainStep):
    """Combines each value with what the store has for its key."""

    is_undoable = True

    def __init__(
        self,
        name: str,
        parts: TaskContext,
        spec: StoreSpec,
        fold: Fold,
        on_error: OnError | None = None,
    ) -> None:
        self._store = store = parts.store(spec)
        self.is_repeatable = fold.counts or fold.name.startswith("agg ")
        add, result_of = fold.add, fold.result

        def update(row: tuple[Any, Any]) -> Any:
            key, value = row
            if key is None:
                raise MissingKey("a record without a key has no place in a store")
            return result_of(store.fold(key, add, value))

        super().__init__(name, parts, MAP, update, on_error)

    def feed(self, rows: Rows) -> None:
        """See Step.feed."""
        self._counts.records += len(rows.values)
        self._store.prefetch(rows.keys)
        self._atomically(self._handle, rows)

    def _handle(self, rows: Rows) -> None:
        results, rows = self._results(list(zip(rows.keys, rows.values, strict=True)), rows)
        self.pass_on(rows._replace(values=results))


class ProcessStep(PlainStep):
    """Calls a function with each whole record, and these stores."""

    is_undoable = True

    def __init__(
        self,
        name: str,
        parts: TaskContext,
        function: UserFunction,
        specs: tuple[StoreSpec, ...],
        on_error: OnError | None,
    ) -> None:
        stores = [parts.store(spec) for spec in specs]
        super().__init__(name, parts, PROCESS, lambda record: function(record, *stores), on_error)

    def feed(self, rows: Rows) -> None:
        """See Step.feed."""
        self._atomically(super().feed, rows)


# --- keys that plain JSON would change -------------------------------------------------------------------------------


class KeyEncodeStep(PlainStep):
    """Encodes keys for a repartition topic. Their plain JSON decides the partition, and a header has their types."""

    is_stateless = is_undoable = is_repeatable = True

    def __init__(self, name: str, parts: TaskContext, codec: ExactCodec) -> None:
        super().__init__(name, parts, KEY_BY, lambda key: None if key is None else codec.encode(key))
        self._codec = codec

    def feed(self, rows: Rows) -> None:
        """See Step.feed."""
        self._counts.records += len(rows.values)
        whole, rows = self._results(rows.keys, rows)
        keys = [key and plain_key(self._codec, key) for key in whole]
        if keys != whole:
            found = zip(keys, whole, rows.headers, strict=True)
            rows = rows._replace(headers=[some if key == data else (*some, (KEY, data)) for key, data, some in found])
        self.pass_on(rows._replace(keys=keys))


class KeyRestoreStep(PlainStep):
    """Gives the keys from a repartition topic the types that their headers have."""

    is_stateless = True

    def __init__(self, name: str, parts: TaskContext, codec: ExactCodec) -> None:
        super().__init__(name, parts, PROCESS, self._restored)
        self._codec = codec

    def feed(self, rows: Rows) -> None:
        """See Step.feed."""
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
