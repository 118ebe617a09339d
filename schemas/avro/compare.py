"""Finds what a reader's schema could not read of a writer's, by Avro's rules for schema resolution."""

from collections.abc import Iterator

from ..model import READS_OLD, Break, Direction, check_deadline
from .types import AvroField, Type

_WIDER = {
    "long": ("int",),
    "float": ("int", "long"),
    "double": ("int", "long", "float"),
    "bytes": ("string",),
    "string": ("bytes",),
}
"""The types of a writer that a reader with another type understands."""
_OTHER_FIELD = "Add a field with another name, and keep this one."


def type_breaks(reader: Type, writer: Type, direction: Direction = READS_OLD) -> list[Break]:
    """Return all differences because of which ``reader`` could not read what ``writer`` wrote."""
    return list(_Comparison(direction).find(reader, writer, reader.full_name))


class _Comparison:
    """Remembers the pairs of records that it compares, because they may contain each other."""

    def __init__(self, direction: Direction) -> None:
        self._seen: dict[tuple[int, int], None] = {}  # the newest last
        self._failed: set[tuple[int, int]] = set()  # branches of unions that cannot read a type
        self._direction = direction

    def find(self, reader: Type, writer: Type, place: str) -> Iterator[Break]:
        check_deadline()
        if writer.kind == "union":
            for branch in writer.inner:
                yield from self.find(reader, branch, place)
        elif reader.kind == "union":
            if not any(self._fits(branch, writer) for branch in reader.inner):
                yield self._outside(writer, place)
        elif reader.kind != writer.kind:
            if writer.kind not in _WIDER.get(reader.kind, ()):
                yield Break(place, self._direction.changed(reader.full_name, writer.full_name), _OTHER_FIELD)
        elif reader.kind in ("array", "map"):
            yield from self.find(reader.inner[0], writer.inner[0], f"{place}[]")
        elif reader.name:
            yield from self._named(reader, writer, place)

    def _outside(self, writer: Type, place: str) -> Break:
        if self._direction.reads_old:
            return Break(place, f"was {writer.full_name}, which its union does not have now", "Keep it in the union.")
        return Break(place, f"is {writer.full_name} now, which the old union does not have", _OTHER_FIELD)

    def _fits(self, reader: Type, writer: Type) -> bool:
        """Return whether a branch of a union can read this. If not, forget what assumed that it can."""
        if (id(reader), id(writer)) in self._failed:
            return False
        before = len(self._seen)
        fits = next(self.find(reader, writer, ""), None) is None
        if not fits:
            self._failed.add((id(reader), id(writer)))
            while len(self._seen) > before:
                self._seen.popitem()
        return fits

    def _named(self, reader: Type, writer: Type, place: str) -> Iterator[Break]:
        if reader.name != writer.name and writer.full_name not in reader.aliases:
            yield self._renamed(reader, writer, place)
        if reader.kind == "fixed" and reader.size != writer.size:
            yield Break(place, self._direction.changed(f"{reader.size} bytes", f"{writer.size} bytes"), _OTHER_FIELD)
        elif reader.kind == "enum" and reader.default is None:
            missing = [symbol for symbol in writer.symbols if symbol not in reader.symbols]
            if missing:
                yield self._without_symbols(", ".join(missing), place)
        elif reader.kind in ("record", "error") and (id(reader), id(writer)) not in self._seen:
            self._seen[id(reader), id(writer)] = None
            for field in reader.fields:
                yield from self._field(field, writer, f"{reader.name}.{field.name}")

    def _renamed(self, reader: Type, writer: Type, place: str) -> Break:
        hint = "Keep the old name."
        if self._direction.reads_old:
            hint = f'Add the old name as an alias: "aliases": ["{writer.full_name}"].'
        return Break(place, self._direction.changed(f"called {reader.full_name}", f"called {writer.full_name}"), hint)

    def _without_symbols(self, missing: str, place: str) -> Break:
        if self._direction.reads_old:
            return Break(place, f"has no {missing} any more", "Keep the symbols, or give the enum a default.")
        return Break(place, f"has {missing} now, which older programs do not know", "First give the enum a default.")

    def _field(self, field: AvroField, writer: Type, place: str) -> Iterator[Break]:
        names = (field.name, *field.aliases)
        written = next((each for name in names for each in writer.fields if each.name == name), None)
        if written is not None:
            yield from self.find(field.type, written.type, place)
        elif not field.has_default:
            if self._direction.reads_old:
                yield Break(place, "is new and has no default", 'Give it one: "default": ...')
            else:
                yield Break(place, "was removed, and older programs have no default for it", "Keep it.")
