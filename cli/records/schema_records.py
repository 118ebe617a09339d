"""Encodes the input of `ottla produce --schema` with the newest schema of its topic."""

from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING

from ottla.client.errors import OttlaError

from .input_records import BadPart, InputRecord, RecordParser, kept
from .record_text import BadInputRecord

if TYPE_CHECKING:
    from ottla.client.schemas.from_json import JsonWriter


class SchemaReader:
    """Wraps a parser of records with JSON values, and encodes each value by the schema of ``writer``."""

    def __init__(self, reader: RecordParser, writer: "JsonWriter") -> None:
        self._reader = reader
        self._writer = writer
        self.location = reader.location

    def receive(self, chunk: bytes) -> list[InputRecord]:
        """Return the records that ``chunk`` completes. Raises BadInputRecord if a value does not fit the schema."""
        return self._read(lambda: self._reader.receive(chunk))

    def end(self) -> list[InputRecord]:
        return self._read(self._reader.end)

    def _read(self, read: Callable[[], Iterable[InputRecord]]) -> list[InputRecord]:
        try:
            records = read()
        except BadPart as error:
            raise BadPart(error, kept(self._written(error.before))) from error
        return kept(self._written(records))

    def _written(self, records: Iterable[InputRecord]) -> Iterator[InputRecord]:
        for given in records:
            value = given.record.value
            if value is None:
                yield given
                continue
            try:
                yield given._replace(record=given.record._replace(value=self._writer.encode(value)))
            except OttlaError as error:
                raise BadInputRecord(f"{self.location(given.line)}: {error.args[0]}") from error
