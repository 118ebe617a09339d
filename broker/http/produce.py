"""Produces the records of an HTTP request, with or without a transaction, and responds once they are acknowledged."""

import asyncio
import itertools
from collections.abc import Awaitable, Callable, Sequence
from itertools import islice
from typing import Annotated, Any, NamedTuple, cast

import msgspec
from aiohttp import web

from ottla.client.client import Client
from ottla.client.errors import Fenced, NotAuthorized, OttlaError, TransactionAborted
from ottla.client.producer import Producer, RecordMetadata, send_each
from ottla.common.errors import error_document
from ottla.common.text_files import read_text
from ottla.protocol.json_text import documents
from ottla.protocol.message import INTERNAL_TOPICS, pieces
from ottla.raft.metadata.topic_decisions import topic_name_error

from .authentication import current_caller
from .memory import parse_body
from .middleware import count_errors
from .problem import invalid_request, json_response, problem, problem_for, status_for
from .read_options import flag
from .record_encoding import encode_records
from .record_json import RECORDS_MAX, Outgoing, Posted, RecordBody, decode_json, posted, read_records
from .traffic import note_written

JSON = "application/json"
JSON_TYPES = (JSON, "application/x-ndjson", "application/jsonl", "application/jsonlines", "application/json-lines")
"""Content types that a page of another origin cannot send without being allowed to."""

SendResult = RecordMetadata | OttlaError


class RecordWriter:
    """The handlers of the requests that produce records."""

    def __init__(
        self,
        get_client: Callable[[], Awaitable[Client]],
        get_producer: Callable[[], Awaitable[Producer]],
        cluster_id: str,
    ) -> None:
        self._get_client = get_client
        self._get_producer = get_producer
        self._cluster_id = cluster_id

    async def produce(self, request: web.Request) -> web.Response:
        """Write records as Confluent's REST API v3 does. Several records follow each other in the body.

        The response has a result for each record, in order. If the only record fails, it is an HTTP error instead.
        """
        cluster = request.match_info["cluster"]
        if cluster not in ("-", self._cluster_id):
            return problem(
                404,
                "OTTLA-WRONG-CLUSTER",
                f"this node belongs to cluster {self._cluster_id}, not to {cluster}",
                hint="Use - as the cluster id.",
            )
        records = await read_outgoing(request)
        if isinstance(records, web.Response):
            return records
        results, warning = await self._send(request.match_info["topic"], records)
        if len(results) == 1 and isinstance(results[0], OttlaError):
            raise results[0]
        shown = _with_schema_warning([self._result(result) for result in results], results, warning)
        return web.Response(body=b"\n".join(map(msgspec.json.encode, shown)), content_type=JSON)

    def _result(self, result: SendResult) -> dict[str, Any]:
        if isinstance(result, OttlaError):
            return {"error_code": status_for(result), "message": str(result)}
        return {
            "error_code": 200,
            "cluster_id": self._cluster_id,
            "topic_name": result.topic,
            "partition_id": result.partition,
            "offset": result.offset,
            "timestamp": result.timestamp_ms,
        }

    async def produce_all(self, request: web.Request) -> web.Response:
        """Write records, and return their partitions and offsets. If any fails, return an error with all results."""
        try:
            may_create = flag(request.query.get("create", "true"), "create")
        except ValueError as error:
            return invalid_request(str(error))
        records = await read_outgoing(request)
        if isinstance(records, web.Response):
            return records
        if not may_create:
            await (await self._get_client()).cluster.current_topic(request.match_info["topic"])
        results, warning = await self._send(request.match_info["topic"], records)
        shown = _with_schema_warning([position(result) for result in results], results, warning)
        errors = [result for result in results if isinstance(result, OttlaError)]
        if errors:
            return problem_for(errors[0], failed=len(errors), records=shown)
        return json_response(shown)

    async def _send(self, topic: str, given: Sequence[Posted]) -> tuple[list[SendResult], str]:
        """Return the result of each record, and a warning about a schema that was not applied."""
        records, warning = await encode_records(await self._get_client(), topic, given)
        return await send_records(await self._get_producer(), topic, records), warning


async def send_records(producer: Producer, topic: str, records: Sequence[Outgoing]) -> list[SendResult]:
    """Send the records of the current request, count them, and return the result of each."""
    results = await send_each(producer, [(topic, *record) for record in records])
    refusals = []
    for error in [result for result in results if type(result) is not RecordMetadata]:
        if not isinstance(error, OttlaError):
            raise cast("Exception", error)
        current_caller().note_refusal(error)
        refusals.append(error.code)
    note_written(topic, records, results if refusals else ())
    count_errors(refusals)
    return cast("list[SendResult]", results)


def with_warning(document: dict[str, Any], *warnings: str | None) -> dict[str, Any]:
    """Add any warnings to a JSON object: as the list ``warnings``, and as one text in ``warning``."""
    given = list(filter(None, warnings))
    return {**document, "warning": " ".join(given), "warnings": given} if given else document


def _with_schema_warning(shown: list[dict[str, Any]], results: Sequence[SendResult], text: str) -> list[dict[str, Any]]:
    """Return the results ``shown``, with the warning ``text`` on the first record that was stored."""
    if not text:
        return shown
    first = next((index for index, result in enumerate(results) if not isinstance(result, OttlaError)), None)
    return [with_warning(each, text) if index == first else each for index, each in enumerate(shown)]


def position(result: SendResult) -> dict[str, Any]:
    """Return a send result as JSON: the record's topic, partition, offset and timestamp, or the error."""
    if isinstance(result, OttlaError):
        return error_document(result)
    topic, partition, offset, timestamp_ms = result
    return {"topic": topic, "partition": partition, "offset": offset, "timestamp": timestamp_ms}


def refuse_other_types(request: web.Request) -> web.Response | None:
    """Return a 415 response unless the body is JSON. This prevents CSRF: other types may skip the CORS preflight."""
    if request.content_type in JSON_TYPES:
        return None
    return problem(
        415,
        "OTTLA-UNSUPPORTED-MEDIA-TYPE",
        f"the body is {request.content_type}, not {JSON}",
        hint=f"Send -H 'content-type: {JSON}'.",
    )


async def read_outgoing(request: web.Request) -> list[Posted] | web.Response:
    """Return the records in the request's body, or an error response if it is invalid."""
    if (refused := refuse_other_types(request)) is not None:
        return refused
    hint = 'Send a record, such as {"value":{"data":1}}. See docs/reference/http.md.'
    try:
        records = await parse_body(request, read_records)
    except ValueError as error:
        return invalid_request(f"the body is not a record: {error}", hint=hint)
    if not records:
        return invalid_request("the body is empty", hint=hint)
    return records


# --- The body of a transaction ----------------------------------------------------------------------------------------


class TransactionBody(msgspec.Struct, forbid_unknown_fields=True):
    """The body of `POST /v1/transactions`. Each record must have a topic."""

    records: Annotated[list[RecordBody], msgspec.Meta(min_length=1, max_length=RECORDS_MAX)]


class TopicRecord(NamedTuple):
    """A record with its topic. ``location`` is its position in the body, for error messages."""

    location: str
    topic: str
    record: Outgoing


def read_transaction(body: bytes) -> list[Posted]:
    """Parse the records in the body of a transaction request. Raises ValueError with the first mistake's location."""
    found = list(islice(documents(read_text(body)), 2))
    if len(found) != 1:
        raise ValueError("it must be one object")
    records = decode_json(found[0].text, TransactionBody).records
    return [_topic_record(f"records[{number}]", record) for number, record in enumerate(records)]


def _topic_record(index: str, body: RecordBody) -> Posted:
    reason = "topic is missing" if body.topic is None else topic_name_error(body.topic)
    if body.topic in INTERNAL_TOPICS:
        reason = f"{body.topic} is an internal topic"
    if reason is not None or body.topic is None:
        raise ValueError(f"{index}: {reason}")
    try:
        return posted(body, f"{index}: ")
    except OttlaError as error:  # of its timestamp
        raise ValueError(str(error.args[0])) from error


# --- Writing a transaction --------------------------------------------------------------------------------------------
# All records of a request are written in one transaction, over any topics.

HINT = 'Send {"records": [{"topic": "orders", "value": {"data": 1}}]}. See docs/reference/http.md.'
CONCURRENCY = 16
"""Transactions that a node writes at the same time. Each needs a transactional id of its own, and others wait."""
TIMEOUT_S = 30.0
TOPICS_AT_ONCE = 16
"""The topics of a transaction whose schemas are looked up at the same time."""


class TransactionWriter:
    """Writes transactions. ``name`` is the prefix of their transactional ids, which no other node may use.

    ``timeout_s_max`` is the longest timeout that a transaction may have.
    """

    def __init__(self, client: Callable[[], Awaitable[Client]], name: str, timeout_s_max: float) -> None:
        self._client = client
        self._timeout_s = min(TIMEOUT_S, timeout_s_max)
        self._names = (f"{name}-{number}" for number in itertools.count())
        self._free: list[str] = []  # reused as soon as possible: the cluster keeps each id for days
        self._slots = asyncio.Semaphore(CONCURRENCY)

    async def write(self, request: web.Request) -> web.Response:
        """Write all records of the body or none, and return their partitions and offsets after the commit."""
        if (refused := refuse_other_types(request)) is not None:
            return refused
        try:
            given = await parse_body(request, read_transaction)
        except ValueError as error:
            return invalid_request(f"the body is not a transaction: {error}", hint=HINT)
        client = await self._client()
        records, warnings = await _encode_by_topic(client, given)
        if (missing := await _missing_partition(client, records)) is not None:
            return problem(404, "OTTLA-UNKNOWN-TOPIC-OR-PARTITION", missing, hint="Nothing was written.")
        async with self._slots:
            stored = await self._send(client, records)
        if isinstance(stored, web.Response):
            return stored
        for topic, own in itertools.groupby(records, lambda each: each.topic):
            note_written(topic, [each.record for each in own])
        return json_response([with_warning(position(each), warnings.get(at)) for at, each in enumerate(stored)])

    async def _send(self, client: Client, records: Sequence[TopicRecord]) -> list[RecordMetadata] | web.Response:
        """Write the records in one transaction. Returns their RecordMetadata, or an error response if it fails."""
        name = self._free.pop() if self._free else next(self._names)
        refused = ""
        is_fenced = False
        client.cluster.reads_own_commits = False  # the reads of other callers share it
        try:
            async with client.transaction(
                name, timeout_s=self._timeout_s, linger_ms=0, wait_for_space=False
            ) as transaction:
                results = await send_each(transaction, [(each.topic, *each.record) for each in records])
                if (failed := _first_failure(results)) is not None:
                    number, error = failed
                    refused = f"{records[number].location}: "
                    raise error
                return [result for result in results if isinstance(result, RecordMetadata)]
        except OttlaError as error:
            is_fenced = isinstance(error, Fenced)
            if isinstance(error.__cause__, NotAuthorized):  # this is why it was aborted
                error = error.__cause__
            current_caller().note_refusal(error)
            described = error_document(error)
            return problem(status_for(error), **{**described, "detail": f"{refused}{described['detail']}"})
        finally:
            if not is_fenced:  # by an operator who aborted the transaction; this client cannot use the id any more
                self._free.append(name)


async def _encode_by_topic(client: Client, given: Sequence[Posted]) -> tuple[list[TopicRecord], dict[int, str]]:
    """Return the encoded records in their order, and the warning of each topic by the index of its first record."""
    indexes: dict[str, list[int]] = {}
    for at, each in enumerate(given):
        indexes.setdefault(each.body.topic or "", []).append(at)
    records: dict[int, TopicRecord] = {}
    warnings: dict[int, str] = {}

    async def encode(topic: str, own: list[int]) -> None:
        encoded, warnings[own[0]] = await encode_records(client, topic, [given[at] for at in own])
        records.update((at, TopicRecord(f"records[{at}]", topic, it)) for at, it in zip(own, encoded, strict=True))

    for some in pieces(list(indexes.items()), TOPICS_AT_ONCE):
        for error in filter(None, await asyncio.gather(*(encode(*each) for each in some), return_exceptions=True)):
            raise error
    return [records[at] for at in range(len(given))], warnings


def _first_failure(results: Sequence[RecordMetadata | BaseException]) -> tuple[int, BaseException] | None:
    """Return the index and error of the record that made the transaction fail, or None if no record failed.

    One failure makes all unstored records fail with TransactionAborted, so any other error is preferred as the cause.
    """
    failed = [(number, result) for number, result in enumerate(results) if isinstance(result, BaseException)]
    return min(failed, key=lambda each: isinstance(each[1], TransactionAborted), default=None)


async def _missing_partition(client: Client, records: Sequence[TopicRecord]) -> str | None:
    """Return an error message if a record names a partition that its topic lacks. Unknown topics are not checked."""
    await client.cluster.refresh({each.topic for each in records})
    for index, topic, record in records:
        known = client.cluster.known_topic(topic)
        count = 0 if known is None else len(known.partitions)
        if record.partition is not None and 0 < count <= record.partition:
            return f"{index}: {topic} has partitions 0 to {count - 1}, not {record.partition}"
    return None
