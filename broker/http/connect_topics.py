"""Reads and writes Connect's shared topics with this node's own client, for users who have no ACL on these topics.

Requests arrive authorized, and the authorizer filters the returned table descriptions. See ``protocol.connectors``.
"""

import asyncio
from contextlib import suppress

from ottla.client.capture.captured_tables import TABLES_CONFIG, captured_key, current_topic_id, parse_captured
from ottla.client.client import Client
from ottla.client.errors import OttlaError, RecordTooLarge, TopicExists
from ottla.common.connect_topics import TABLES_TOPIC
from ottla.connect import management
from ottla.protocol.connectors import (
    ConnectRecordsRequest,
    ConnectResponse,
    DescriptionStored,
    ReadPositionsRequest,
    ReadTablesRequest,
    StoredDescription,
    StoredDescriptions,
    StoreDescriptionRequest,
    StoredPositions,
)
from ottla.protocol.error_codes import ErrorCode

from ..errors import ApiError

PAGE_BYTES = 4 << 20
PAGE_DESCRIPTIONS = 500
TIMEOUT_S = 25.0


async def handle(client: Client, request: ConnectRecordsRequest) -> ConnectResponse:
    """Read a connector's positions, or read or store descriptions of captured tables. Raises ApiError."""
    try:
        async with asyncio.timeout(TIMEOUT_S):
            if isinstance(request, ReadPositionsRequest):
                return await _read_positions(client, request)
            if isinstance(request, ReadTablesRequest):
                return await _read_tables(client, request)
            return await _store(client, request)
    except TimeoutError:
        reason = "Connect's shared topic has no leader, or a transaction in it is still open"
        raise ApiError(ErrorCode.REQUEST_TIMED_OUT, reason) from None
    except RecordTooLarge as error:
        raise ApiError(ErrorCode.MESSAGE_TOO_LARGE, str(error)) from error
    except OttlaError as error:
        code = ErrorCode.REQUEST_TIMED_OUT if error.retriable else ErrorCode.UNKNOWN_SERVER_ERROR
        raise ApiError(code, str(error)) from error


async def _read_positions(client: Client, request: ReadPositionsRequest) -> StoredPositions:
    if request.notes_move:
        await management.store_move(client, request.connector)
        return StoredPositions((), has_more=False)
    stored = await management.shared_positions(client, request.connector, waits=request.waits)
    page, size = list[tuple[bytes, bytes]](), 0
    for key in sorted(key for key in stored if key > request.after):
        if size >= PAGE_BYTES:
            return StoredPositions(tuple(page), has_more=True)
        page.append((key, stored[key]))
        size += len(key) + len(stored[key])
    return StoredPositions(tuple(page), has_more=False)


async def _read_tables(client: Client, request: ReadTablesRequest) -> StoredDescriptions:
    if not (topic_id := await current_topic_id(client.cluster, TABLES_TOPIC)):
        return StoredDescriptions("", 0, has_more=False, descriptions=())
    next_offset = request.start if topic_id == request.topic_id else 0
    page, count, size = list[StoredDescription](), 0, 0
    consumer = client.consumer(TABLES_TOPIC, partitions=[0], start=next_offset or "earliest", max_wait_ms=20)
    async with consumer:
        async for record in consumer.read_to_end():
            if count >= PAGE_DESCRIPTIONS or size >= PAGE_BYTES:
                return StoredDescriptions(topic_id, next_offset, has_more=True, descriptions=tuple(page))
            value = record.value or b""
            page += (StoredDescription(table.topic, value, record.timestamp_ms) for table in parse_captured([value]))
            next_offset, count, size = record.offset + 1, count + 1, size + len(value)
    return StoredDescriptions(topic_id, next_offset, has_more=False, descriptions=tuple(page))


async def _store(client: Client, request: StoreDescriptionRequest) -> DescriptionStored:
    table = next(parse_captured([request.value]), None)
    if table is None or table.topic != request.topic:  # the caller's permission is that for ``request.topic``
        raise ApiError(ErrorCode.INVALID_REQUEST, f"this is no description of a table in {request.topic}")
    if not await current_topic_id(client.cluster, TABLES_TOPIC):
        with suppress(TopicExists):
            await client.admin.create_topic(TABLES_TOPIC, 1, config=TABLES_CONFIG)
    async with client.producer(linger_ms=0) as producer:
        await producer.send(TABLES_TOPIC, request.value, captured_key(table), partition=0)
    return DescriptionStored()
