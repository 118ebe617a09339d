"""Infers the outputs and the fields of the stores of release 0.4.0, which has recorded neither in the registry."""

from collections.abc import Container, Sequence

from ..dsl.topology import Topology
from ..joins.views import VERSIONS
from ..registry.entries import StoreEntry
from ..registry.reader import WorkerRegistry
from ..state.store import JOIN, StoreSpec


def store_entry(name: str, registry: WorkerRegistry, earlier: Container[str], depth: int) -> StoreEntry:
    """Return the entry of a store, and infer it if the registry has none.

    Such a store may have had any output of its program, and any ``depth``, if it is among the ``earlier`` stores.
    """
    if name in registry.lineage:
        return registry.lineage[name]
    outputs = {topic for each in registry.program for topic in each.outputs}
    return StoreEntry(tuple(outputs), depth) if name in earlier else StoreEntry(depth=-1)


class FieldSearch:
    """Finds out which of these fields are new, by the names in a store's entries."""

    def __init__(self, fields: Sequence[str]) -> None:
        self._fields = fields
        self._unseen = {field: b'"%b"' % self._plain(field.rpartition(".")[2].encode()) for field in fields}

    @staticmethod
    def _plain(text: bytes) -> bytes:
        return text.lower().translate(None, b"_-")  # a class may write its names in camel case

    def note(self, data: bytes) -> None:
        """Search an encoded key or value."""
        if self._unseen:
            text = self._plain(data)
            self._unseen = {field: name for field, name in self._unseen.items() if name not in text}

    @property
    def absent(self) -> list[str]:
        """The fields that no entry has, although some have other fields of their class."""
        parents = {field.rpartition(".")[0] for field in self._fields if field not in self._unseen}
        return [field for field in self._unseen if field.rpartition(".")[0] in parents]


def field_searches(graph: Topology, spec: StoreSpec, registry: WorkerRegistry) -> tuple[FieldSearch, FieldSearch]:
    """Return the searches for the fields of a store's keys and values. They are empty if these are recorded."""
    keys, values = ((), ()) if spec.name in registry.lineage else graph.fields[spec.name]
    has_rows = spec.lossy_fields or spec.meaning in ("table", VERSIONS, JOIN)
    return FieldSearch(keys), FieldSearch(values if has_rows else ())
