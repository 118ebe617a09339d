"""Writes the dead letters of queues, as a client of the cluster.

A dead-letter topic can be a queue too, so the groups' settings may form a cycle. No node knows all subscriptions, and
they change. Instead each dead letter carries its path, and is never written to a topic that it has come through.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress

import structlog

from ottla.client.client import Client
from ottla.client.errors import OttlaError, RecordTooLarge, TopicExists
from ottla.client.producer import Producer
from ottla.client.spi.dead_letters import raise_size_limit
from ottla.common.backoff import Backoff
from ottla.common.dead_letters import queue_topic
from ottla.common.owners import QUEUE, Owner
from ottla.log.batch.batch_format import Record
from ottla.log.model import Offset
from ottla.protocol.group_configs import DEAD_LETTERS_PREFIX
from ottla.protocol.jobs import ACQUISITION_HEADER, DEAD_LETTER_HEADER, INCOMPLETE_HEADER, PATH_HEADER, REASON_LOST

from ..errors import ApiError
from ..share.record_states import InFlightRecord
from ..share.share_partition import SharePartition
from .records import LAST_FLUSH_S

log = structlog.get_logger(__name__)

RETRY_S_MIN, RETRY_S_MAX = 0.1, 10.0
PATH_BYTES_MAX = 10_000
"""Any sender can set the header, and even a dead letter without a copy of its job repeats it."""


class DeadLetterWriter:
    """Produces the dead jobs of queues to their dead letter topics. ``client`` returns this node's own SDK client."""

    def __init__(self, client: Callable[[], Awaitable[Client]]) -> None:
        self._client = client
        self._producer: Producer | None = None
        self._known: set[str] = set()  # topics that exist

    async def write_dead_letter(self, share_partition: SharePartition, offset: Offset) -> None:
        """Write a job to its dead-letter topic, if any. Retries while this broker leads the job's partition."""
        backoff = Backoff(RETRY_S_MIN, RETRY_S_MAX)
        while (
            share_partition.leads
            and share_partition.in_flight is not None
            and (job := share_partition.in_flight.archiving.get(offset)) is not None
        ):
            limits, source = share_partition.limits(), share_partition.replica.name.topic
            topic = queue_topic(source) if limits.dead_letters_per_topic else limits.dead_letter_topic
            if not topic:
                return
            try:
                await self._write(share_partition, offset, job, topic)
            except (OttlaError, ApiError) as error:  # the latter if the job's record cannot be read
                log.warning(
                    "queue.dead_letter_failed",
                    topic=topic,
                    group=share_partition.key.group,
                    offset=offset,
                    problem=str(error),
                )
            else:
                return
            await asyncio.sleep(backoff.next_s())

    async def _write(self, share_partition: SharePartition, offset: Offset, job: InFlightRecord, topic: str) -> None:
        client = await self._client()
        if self._producer is None:
            self._producer = client.producer(linger_ms=0, delivery_timeout_s=30, on_error="log")
        if topic not in self._known:
            with suppress(TopicExists):
                await client.admin.create_topic(
                    topic, config=Owner(QUEUE, share_partition.key.group, "dead-letters").config
                )
            self._known.add(topic)
        source, group = share_partition.replica.name.topic, share_partition.key.group
        record, copies = None, share_partition.limits().copy_dead_records
        if copies or source.startswith(DEAD_LETTERS_PREFIX):
            record = await share_partition.replica.loader.read(share_partition.reader.record, offset)
        path = _path_of(record, source)
        if topic.encode() in path:
            log.warning(
                "queue.dead_letter_cycle",
                topic=topic,
                group=group,
                partition=str(share_partition.replica.name),
                offset=offset,
                hint="The job was already a dead letter in this topic, and gets no further one. "
                "Give the group another topic: ottla queue set --dead-letters",
            )
            return
        record = record if copies else None
        about = {
            "topic": source,
            "partition": str(share_partition.replica.partition),
            "offset": str(offset),
            "group": group,
            "delivery.count": str(job.attempts),
            "message": job.reason or REASON_LOST,
        }
        headers: list[tuple[str, bytes | None]] = [
            (DEAD_LETTER_HEADER + name, value.encode()) for name, value in about.items()
        ]
        headers.append((ACQUISITION_HEADER, str(job.acquisition).encode()))
        headers.append((PATH_HEADER, b",".join([*path, topic.encode()])))
        with suppress(RecordTooLarge):
            return await self._send(topic, record, headers)
        await raise_size_limit(client, topic)
        await client.cluster.current_topic(topic)  # another node may have raised it just now
        try:
            await self._send(topic, record, headers)
        except RecordTooLarge as error:  # a retry reads the job's own record, so it needs no copy
            await self._send(topic, None, [*headers, (INCOMPLETE_HEADER, b"true")])
            log.warning("queue.dead_letter_without_copy", topic=topic, group=group, offset=offset, problem=str(error))

    async def _send(self, topic: str, record: Record | None, headers: list[tuple[str, bytes | None]]) -> None:
        assert self._producer is not None
        key, value, own = (None, None, ()) if record is None else (record.key, record.value, record.headers)
        await self._producer.send(topic, value, key=key, headers=[*own, *headers])

    async def close(self) -> None:
        if self._producer is not None:
            await self._producer.close(timeout_s=LAST_FLUSH_S)


def _path_of(record: Record | None, source: str) -> list[bytes]:
    """Return the dead-letter topics through which a job has come to ``source``. A resent copy begins a new path."""
    header = None if record is None else dict(record.headers).get(PATH_HEADER)
    path = (header or b"")[-PATH_BYTES_MAX:].split(b",")
    return path if path[-1] == source.encode() else []
