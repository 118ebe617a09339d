"""Steps that keep state for each key."""

from typing import Any

from ..errors import MissingKey, OnError
from ..rows import Rows
from ..steps.operations import MAP, PROCESS, Function
from ..steps.plain import PlainStep
from ..steps.step import TaskParts
from .folds import Fold
from .store import StoreSpec


class FoldStep(PlainStep):
    """Combines each value with what the store has for its key."""

    def __init__(
        self,
        name: str,
        parts: TaskParts,
        spec: StoreSpec,
        fold: Fold,
        on_error: OnError | None = None,
    ) -> None:
        self._store = store = parts.store(spec)
        add, result_of = fold.add, fold.result

        def update(row: tuple[Any, Any]) -> Any:
            key, value = row
            if key is None:
                raise MissingKey("a record without a key has no place in a store")
            state = store[key] = add(store.get(key), value)
            return result_of(state)

        super().__init__(name, parts, MAP, update, on_error)

    def feed(self, rows: Rows) -> None:
        """See Step.feed."""
        self._counts.records += len(rows.values)
        self._store.prefetch(rows.keys)
        results, rows = self._results(list(zip(rows.keys, rows.values, strict=True)), rows)
        self.pass_on(rows._replace(values=results))


def processing(
    name: str, parts: TaskParts, function: Function, specs: tuple[StoreSpec, ...], on_error: OnError | None
) -> PlainStep:
    """Return a step whose function gets whole records, and these stores."""
    stores = [parts.store(spec) for spec in specs]
    return PlainStep(name, parts, PROCESS, lambda record: function(record, *stores), on_error)
