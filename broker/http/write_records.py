"""Writes the records in the body of an HTTP request. The response is sent after they are acknowledged."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

import msgspec
from aiohttp import web

from ottla.client.client import Client
from ottla.client.errors import OttlaError
from ottla.client.expiry import why_expired
from ottla.client.producer import Producer, RecordMetadata

from .logins.entrance import current_caller
from .measuring import count_errors
from .memory import parse_body
from .problem import document_for, problem, problem_for, status_for
from .record_json import Outgoing, read_records

JSON = "application/json"
JSON_TYPES = (JSON, "application/x-ndjson", "application/jsonl", "application/jsonlines", "application/json-lines")
"""Content types that a page of another origin cannot send without being allowed to."""

SendResult = RecordMetadata | OttlaError


class RecordWriter:
    """Answers the requests that write records."""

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

        One record has one result, or the response is a problem. Several have a result each, in the same order.
        """
        cluster = request.match_info["cluster"]
        if cluster not in ("-", self._cluster_id):
            return problem(
                404,
                "OTTLA-WRONG-CLUSTER",
                f"this node belongs to cluster {self._cluster_id}, not to {cluster}",
                hint="Use - as the cluster id.",
            )
        records = await _read(request)
        if isinstance(records, web.Response):
            return records
        results = await self._send(request.match_info["topic"], records)
        if len(results) == 1 and isinstance(results[0], OttlaError):
            raise results[0]
        shown = await self._with_warning([self._result(result) for result in results], results)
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
        """Write records, and return the position of each. If some fail, return a problem that has all results."""
        records = await _read(request)
        if isinstance(records, web.Response):
            return records
        results = await self._send(request.match_info["topic"], records)
        shown = await self._with_warning([position(result) for result in results], results)
        errors = [result for result in results if isinstance(result, OttlaError)]
        if errors:
            return problem_for(errors[0], failed=len(errors), records=shown)
        return web.Response(body=msgspec.json.encode(shown), content_type=JSON)

    async def _with_warning(self, shown: list[dict[str, Any]], results: Sequence[SendResult]) -> list[dict[str, Any]]:
        """Add a warning to the oldest record if its topic deletes records of that age."""
        stored = [
            (result.timestamp_ms, place) for place, result in enumerate(results) if not isinstance(result, OttlaError)
        ]
        if stored:
            oldest_ms, place = min(stored)
            topic = shown[place].get("topic") or shown[place]["topic_name"]
            client = await self._get_client()
            if warning := await why_expired(client.admin, topic, oldest_ms, client.cluster.clock.now_ms()):
                shown[place]["warning"] = warning
        return shown

    async def _send(self, topic: str, records: Sequence[Outgoing]) -> list[SendResult]:
        producer = await self._get_producer()
        sending = (producer.send(topic, *record) for record in records)
        results = await asyncio.gather(*sending, return_exceptions=True)
        for result in results:
            if isinstance(result, BaseException) and not isinstance(result, OttlaError):
                raise result
            if isinstance(result, OttlaError):
                current_caller().note_refusal(result)
        count_errors(result.code for result in results if isinstance(result, OttlaError))
        return [result for result in results if isinstance(result, RecordMetadata | OttlaError)]


def position(result: SendResult) -> dict[str, Any]:
    """Return where a record is stored, or the error if it is not."""
    if isinstance(result, OttlaError):
        return document_for(result)
    return {
        "topic": result.topic,
        "partition": result.partition,
        "offset": result.offset,
        "timestamp": result.timestamp_ms,
    }


def refuse_other_types(request: web.Request) -> web.Response | None:
    """Return a problem unless the body is JSON. Pages of another origin can send other types without being allowed."""
    if request.content_type in JSON_TYPES:
        return None
    return problem(
        415,
        "OTTLA-UNSUPPORTED-MEDIA-TYPE",
        f"the body is {request.content_type}, not {JSON}",
        hint=f"Send -H 'content-type: {JSON}'.",
    )


async def _read(request: web.Request) -> list[Outgoing] | web.Response:
    """Return the records in the body, or a problem."""
    if (refused := refuse_other_types(request)) is not None:
        return refused
    hint = 'Send a record, such as {"value":{"data":1}}. See docs/http.md.'
    try:
        records = await parse_body(request, read_records)
    except ValueError as error:
        return problem(400, "OTTLA-INVALID-REQUEST", f"the body is not a record: {error}", hint=hint)
    if not records:
        return problem(400, "OTTLA-INVALID-REQUEST", "the body is empty", hint=hint)
    return records
