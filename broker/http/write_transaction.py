"""Writes the records in the body of an HTTP request as one transaction, over any topics."""

import asyncio
import itertools
from collections.abc import Awaitable, Callable, Sequence

import msgspec
from aiohttp import web

from ottla.client.client import Client
from ottla.client.errors import Fenced, NotAuthorized, OttlaError, TransactionAborted
from ottla.client.producer import RecordMetadata

from .logins.entrance import current_caller
from .memory import parse_body
from .problem import document_for, problem, status_for
from .transaction_json import TopicRecord, read_transaction
from .write_records import JSON, position, refuse_other_types

HINT = 'Send {"records": [{"topic": "orders", "value": {"data": 1}}]}. See docs/http.md.'
AT_ONCE = 16
"""Transactions that a node writes at the same time. Each needs a transactional id of its own, and others wait."""
TIMEOUT_S = 30.0


class TransactionWriter:
    """Writes transactions. ``name`` begins their transactional ids, and must be this node's own.

    ``timeout_s_max`` is the longest timeout that a transaction may have.
    """

    def __init__(self, client: Callable[[], Awaitable[Client]], name: str, timeout_s_max: float) -> None:
        self._client = client
        self._timeout_s = min(TIMEOUT_S, timeout_s_max)
        self._names = (f"{name}-{number}" for number in itertools.count())
        self._free: list[str] = []  # used before, and again as soon as possible: the cluster remembers each for days
        self._room = asyncio.Semaphore(AT_ONCE)

    async def write(self, request: web.Request) -> web.Response:
        """Write all records of the body or none, and return their positions once the transaction is committed."""
        if (refused := refuse_other_types(request)) is not None:
            return refused
        try:
            records = await parse_body(request, read_transaction)
        except ValueError as error:
            return problem(400, "OTTLA-INVALID-REQUEST", f"the body is not a transaction: {error}", hint=HINT)
        client = await self._client()
        if (missing := await _missing_partition(client, records)) is not None:
            return problem(404, "OTTLA-UNKNOWN-TOPIC-OR-PARTITION", missing, hint="Nothing was written.")
        async with self._room:
            stored = await self._send(client, records)
        if isinstance(stored, web.Response):
            return stored
        return web.Response(body=msgspec.json.encode([position(each) for each in stored]), content_type=JSON)

    async def _send(self, client: Client, records: Sequence[TopicRecord]) -> list[RecordMetadata] | web.Response:
        """Return the positions of the records, or a problem that names the record that was refused."""
        name = self._free.pop() if self._free else next(self._names)
        refused = ""
        is_fenced = False
        try:
            async with client.transaction(
                name, timeout_s=self._timeout_s, linger_ms=0, wait_for_space=False
            ) as transaction:
                sending = (transaction.send(each.topic, *each.record) for each in records)
                results = await asyncio.gather(*sending, return_exceptions=True)
                if (failed := _first_failure(results)) is not None:
                    number, error = failed
                    refused = f"{records[number].place}: "
                    raise error
                return [result for result in results if isinstance(result, RecordMetadata)]
        except OttlaError as error:
            is_fenced = isinstance(error, Fenced)
            if isinstance(error.__cause__, NotAuthorized):  # this is why it was aborted
                error = error.__cause__
            current_caller().note_refusal(error)
            described = document_for(error)
            return problem(status_for(error), **{**described, "detail": f"{refused}{described['detail']}"})
        finally:
            if not is_fenced:  # by an operator who aborted the transaction; this client cannot use the id any more
                self._free.append(name)


def _first_failure(results: Sequence[RecordMetadata | BaseException]) -> tuple[int, BaseException] | None:
    """Return the number of the record that made the transaction fail, and its error.

    Afterwards, all others that were not stored yet fail with TransactionAborted.
    """
    failed = [(number, result) for number, result in enumerate(results) if isinstance(result, BaseException)]
    return min(failed, key=lambda each: isinstance(each[1], TransactionAborted), default=None)


async def _missing_partition(client: Client, records: Sequence[TopicRecord]) -> str | None:
    """Return what is wrong if a record names a partition that its topic lacks. Topics may be created later."""
    await client.cluster.refresh({each.topic for each in records})
    for place, topic, record in records:
        known = client.cluster.known_topic(topic)
        count = 0 if known is None else len(known.partitions)
        if record.partition is not None and 0 < count <= record.partition:
            return f"{place}: {topic} has partitions 0 to {count - 1}, not {record.partition}"
    return None
