"""Shows what a connector would write, without writing it."""

import asyncio
from collections.abc import AsyncGenerator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, aclosing, suppress
from typing import Any

from ottla.client import ConsumerRecord, OttlaError, RecordColumns, TopicNotFound, connect
from ottla.client.spi.schemas import SchemaCache

from .configuration import Configured
from .connector import Sink, Source
from .model import Bad, Batch, CaughtUp, Item, Position, Record, Records, Waiting
from .secrets import hide
from .tasks.calls import call, iterate
from .tasks.encoding import Form, SchemaForm, encoded
from .tasks.masking import Unmaskable, masked_dead_letters
from .tasks.sink.transformed import SinkTransforms
from .tasks.transforms import Chain, Transform, chain
from .topic_selection import TopicSelection
from .typed_sink import TypedSink, decoded

QUIET_S = 5.0


async def preview(connector: Configured, servers: str, count: int) -> list[str]:
    """Return lines that show a connector's first ``count`` records. Its stored offsets are neither read nor changed.

    Raises OttlaError if the connector fails, for example because the external system does not respond.
    """
    try:
        return await _previewed(connector, servers, count)
    except OttlaError:
        raise
    except Exception as error:
        raise OttlaError(hide(f"{connector.name} failed: {type(error).__name__}: {error}")) from error


async def _previewed(connector: Configured, servers: str, count: int) -> list[str]:
    instance, transform = connector.make(), chain(connector.transforms)
    if isinstance(instance, TypedSink):
        return await _of_typed_sink(instance, connector, servers, count)
    try:
        await call(instance.open)
        if isinstance(instance, Source):
            async with AsyncExitStack() as stack:
                client = await stack.enter_async_context(connect(servers)) if connector.use_schema else None
                form = None if client is None else SchemaForm(client, source=instance).written
                lines = await _of_source(instance, transform, form, count)
                return [*(f"# {note}" for note in instance.sample_notes), *lines]
        assert isinstance(instance, Sink)
        batch = await _first(connector, instance, servers, count)
        batch = SinkTransforms(instance, transform).apply(batch)
        return list(await call(instance.describe, batch)) or ["The topics have no records."]
    finally:
        await call(instance.close)


async def _of_typed_sink(sink: TypedSink, connector: Configured, servers: str, count: int) -> list[str]:
    async with connect(servers) as client:
        sink.attach(client)
        try:
            await call(sink.open)
            batch = await _first(connector, sink, servers, count, of_each_topic=sink.previews_each_topic)
            transforms = SinkTransforms(sink, chain(connector.transforms))
            await transforms.prepare(batch)
            batch = transforms.apply(batch)
            return list(await call(sink.describe, batch)) or ["The topics have no records."]
        finally:
            await call(sink.close)


async def _of_source(source: Source, transform: Transform, form: Form | None, count: int) -> list[str]:
    lines: list[str] = []
    threads = ThreadPoolExecutor(1)
    try:
        for unit in await call(source.units):
            async with aclosing(_until_quiet(iterate(source.sample, threads, unit))) as items:
                async for item in items:
                    if isinstance(item, Position | CaughtUp | Waiting):
                        continue
                    for entry in (item,) if isinstance(item, Item) else item:
                        for record in entry if isinstance(entry, Records) else (entry,):
                            lines += await _shown(record, transform, form)
                            if len(lines) >= count:
                                return lines[:count]
    finally:
        threads.shutdown(wait=False)
    return lines or ["There is nothing to read yet."]


async def _until_quiet(items: AsyncGenerator[Any]) -> AsyncGenerator[Any]:
    """Yield items until none arrives for QUIET_S, since many sources wait for new data indefinitely."""
    async with aclosing(items):
        while True:
            limit = asyncio.timeout(QUIET_S)
            try:
                async with limit:
                    item = await anext(items)
            except StopAsyncIteration:
                return
            except TimeoutError:
                if limit.expired():
                    return
                raise
            yield item


async def _shown(record: Record | Bad, transform: Transform, form: Form | None) -> list[str]:
    if isinstance(record, Bad):
        transforms = Chain.of(transform)
        (shown,) = [record] if transforms is None else masked_dead_letters(transforms, record.record, record)
        return [f"{'stop' if isinstance(shown, Unmaskable) else 'dead letter'}: {shown}"]
    found = []
    try:
        for transformed in transform(record):
            if form is not None:
                await form(transformed)  # the preview shows JSON, so only the errors of serialization matter
            found.append(f"{transformed.topic} {_text(transformed.key)} {_text(transformed.value)}")
    except Bad as bad:
        found.append(f"dead letter: {bad}")
    return found


def _text(given: object) -> str:
    data = encoded(given)
    return "-" if data is None else data.decode("utf-8", "backslashreplace")


async def _first(connector: Configured, sink: Sink, servers: str, count: int, *, of_each_topic: bool = False) -> Batch:
    """Return the first ``count`` records of a sink's topics. With ``of_each_topic``, the limit is per topic."""
    found: list[ConsumerRecord[bytes, bytes]] = []
    async with connect(servers) as client:
        for topic in await TopicSelection(connector.name, connector.topics, connector.topics_regex).existing(client):
            limit = len(found) + count if of_each_topic else count
            if len(found) >= limit:
                break
            with suppress(TopicNotFound):  # it was deleted meanwhile
                async with client.consumer(topic) as consumer:
                    async for record in consumer.read_to_end():
                        found.append(record)
                        if len(found) >= limit:
                            break
        return Batch.of(await decoded(list(RecordColumns.by_partition(found)), SchemaCache(client.cluster), sink))
