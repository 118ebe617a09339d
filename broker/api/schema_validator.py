"""Finds records without a registered schema, in topics that require one (``confluent.value.schema.validation``).

Only a record's schema id is checked, not whether its data fits the schema. A valid id is cached for a minute, so a
deleted schema may still be accepted for that long. An unknown id is looked up in the registry each time.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from typing import Any, Literal, NamedTuple
from uuid import UUID

import msgspec

from ottla.log.batch.pieces import decoded_pieces
from ottla.log.batch.record_decoder import DecodedColumns
from ottla.log.batch.records import RecordBatch
from ottla.log.config import LogConfig
from ottla.protocol.config_tables import BY_BOTH, BY_RECORD
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.schemas import PREFIX_SIZE, SchemasRequest, SchemasResponse, guid_in, id_in

from ..errors import ApiError
from ..replication.replica import Replica

VALID_S = 60.0
VALID_MAX = 10_000

RecordPart = Literal["key", "value"]
SendSchemasRequest = Callable[[SchemasRequest], Awaitable[SchemasResponse]]


class SchemaIdentifier(NamedTuple):
    """The id or GUID of the schema that a record's key or value names. ``schema`` is None if it names none."""

    what: RecordPart
    schema: int | UUID | None
    offset: int  # of the first such record in its batch


def named_in(batch: memoryview, config: LogConfig) -> list[SchemaIdentifier]:
    """Return the distinct schema ids of a batch's keys and values, with None for a missing id. Raises CorruptBatch."""
    found: dict[tuple[RecordPart, int | UUID | None], SchemaIdentifier] = {}
    first = 0
    for columns, _ in decoded_pieces(RecordBatch.parse(batch)):
        for each in _named_in_piece(columns, config):
            found.setdefault((each.what, each.schema), each._replace(offset=first + each.offset))
        first += len(columns.offsets)
    return list(found.values())


def records_naming(batch: memoryview, named: SchemaIdentifier) -> Iterator[int]:
    """Yield the index of each record that names the same schema as ``named``. Raises CorruptBatch."""
    first = 0
    for columns, _ in decoded_pieces(RecordBatch.parse(batch)):
        contents = columns.keys if named.what == "key" else columns.values
        for index, (data, headers) in enumerate(zip(contents, columns.headers, strict=True), first):
            if data is not None and _schema_of(named.what, data, headers) == named.schema:
                yield index
        first += len(contents)


def _schema_of(what: Any, data: bytes, headers: Any) -> int | UUID | None:
    return (guid_in(headers, what) if headers else None) or id_in(data)


def _named_in_piece(columns: DecodedColumns, config: LogConfig) -> list[SchemaIdentifier]:
    found: dict[tuple[RecordPart, int | UUID | None], SchemaIdentifier] = {}
    with_headers = any(columns.headers)
    for what, contents in (("key", columns.keys), ("value", columns.values)):
        if not config.checks_schema_of(what):
            continue
        if not with_headers:
            found.update(((each.what, each.schema), each) for each in _named_in_data(what, contents))  # type: ignore[arg-type]
            continue
        for number, (data, headers) in enumerate(zip(contents, columns.headers, strict=True)):
            if data is not None:
                schema = _schema_of(what, data, headers)
                found.setdefault((what, schema), SchemaIdentifier(what, schema, number))  # type: ignore[arg-type]
    return list(found.values())


def _named_in_data(what: RecordPart, contents: list[bytes | None]) -> Iterator[SchemaIdentifier]:
    """Yield the distinct schemas that the prefixes of these keys or values name. Each prefix is parsed once."""
    prefixes = [None if data is None else data[:PREFIX_SIZE] for data in contents]
    first = dict(zip(reversed(prefixes), range(len(prefixes) - 1, -1, -1), strict=True))
    for prefix, number in first.items():
        if prefix is not None:
            yield SchemaIdentifier(what, id_in(prefix), number)


class InvalidSchema(ApiError):
    """A batch is refused for the schema ``named``. ``reason`` is the message for each record that has it."""

    def __init__(self, replica: Replica, named: SchemaIdentifier, problem: str) -> None:
        rule = f"takes only records with a registered schema: the {named.what}"
        self.named, self.reason = named, f"the topic {rule} {problem}"
        message = f"{replica.name} {rule} of record {named.offset} in the batch {problem}"
        super().__init__(ErrorCode.INVALID_RECORD, message, [(named.offset, self.reason)])


class SchemaValidator:
    """Validates the schema ids of produced records against the registry, and caches the valid ones."""

    def __init__(self, send: SendSchemasRequest, now_s: Callable[[], float]) -> None:
        self._send = send
        self._now_s = now_s
        self._valid: dict[tuple[str, RecordPart, int | UUID], float] = {}

    def knows(self, replica: Replica, named: list[SchemaIdentifier]) -> bool:
        """Return whether the registry has recently confirmed all these schemas for the replica's topic."""
        now_s = self._now_s()
        return all(
            each.schema is not None and self._valid.get((replica.topic_id, each.what, each.schema), 0.0) > now_s
            for each in named
        )

    async def check(self, replica: Replica, named: list[SchemaIdentifier]) -> ApiError | None:
        """Return why a batch with these schemas is refused, or None."""
        for used in named:
            if used.schema is None:
                return InvalidSchema(replica, used, "has no schema id")
            if self.knows(replica, [used]):
                continue
            subjects = await self._subjects(used.schema)
            if subjects is None:
                return ApiError(ErrorCode.REQUEST_TIMED_OUT, f"{replica.name}: the schema registry does not respond")
            strategy = getattr(replica.log.config, f"confluent_{used.what}_subject_name_strategy")
            if not any(_fits(subject, replica.name.topic, used.what, strategy) for subject in subjects):
                # Its subjects are not named, because they may be those of another team.
                return InvalidSchema(replica, used, f"has the schema {used.schema}, which is not one of this topic")
            if len(self._valid) >= VALID_MAX:
                self._valid.clear()
            self._valid[replica.topic_id, used.what, used.schema] = self._now_s() + VALID_S
        return None

    async def _subjects(self, schema: int | UUID) -> list[str] | None:
        """Return the subjects in which a schema is registered, or None if a request to the registry fails."""
        found: list[str] = []
        async for number in self._numbers(schema):
            response = None if number is None else await self._get("schemas", "ids", str(number), "subjects")
            if response is None:
                return None
            found += response
        return found

    async def _numbers(self, schema: int | UUID) -> AsyncIterator[int | None]:
        if isinstance(schema, int):
            yield schema
            return
        response = await self._get("schemas", "guids", str(schema), "ids")
        if response is None:
            yield None
        for each in response or ():
            yield each["id"]

    async def _get(self, *path: str) -> list[Any] | None:
        response = await self._send(SchemasRequest("GET", path, {}, b""))
        if response.status == 404:
            return []
        return msgspec.json.decode(response.body, type=list) if response.status == 200 else None


def _fits(subject: str, topic: str, what: RecordPart, strategy: str) -> bool:
    """Return whether the subject name ``strategy`` allows this subject for the topic's key or value (``what``)."""
    if strategy == BY_RECORD:
        return True  # the subject has the name of the record, whatever that is
    return subject.startswith(f"{topic}-") if strategy == BY_BOTH else subject == f"{topic}-{what}"
