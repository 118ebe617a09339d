"""What holds when a block is entered and left: the start is fixed, cleanup completes, and commits can be read."""

import asyncio
import threading
from contextlib import nullcontext
from datetime import UTC, datetime, timedelta

import pytest

import ottla.client as ottla
from ottla.client import sync
from ottla.client.consume import offsets
from ottla.client.runtime.cleanup import despite_cancellation
from ottla.client.testing import cluster
from tests.client.consumers import SECONDS_MAX, soon
from tests.helpers.polling import until

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def servers():
    with cluster(num_partitions=2) as running:
        yield running


@pytest.fixture
async def client(servers):
    async with ottla.connect(servers) as connected:
        yield connected


@pytest.fixture
async def topic(client, request):
    name = "".join(filter(str.isalnum, request.node.name))
    await client.admin.create_topic(name)
    return name


async def values(client, topic, **options):
    async with client.consumer(topic, **options) as consumer:
        return [record.value async for record in consumer.read_to_end()]


# --- start ------------------------------------------------------------------------------------------------------------

READERS = {
    "alone": lambda client, topic, start: client.consumer(topic, start=start),
    "group": lambda client, topic, start: client.consumer(topic, group=topic, start=start),
    "pattern": lambda client, topic, start: client.consumer(pattern=topic, start=start),
}


@pytest.mark.parametrize("reader", READERS)
async def test_latest_is_fixed_when_the_block_is_entered(servers, client, topic, reader):
    def send(value):  # it blocks the event loop, so nothing is looked up meanwhile
        with sync.connect(servers) as other, other.producer() as producer:
            producer.send(topic, value, partition=0)

    def blocked(value):
        thread = threading.Thread(target=send, args=[value])
        thread.start()
        thread.join()

    blocked(b"before")
    async with READERS[reader](client, topic, "latest") as consumer:
        blocked(b"first")
        assert (await consumer.poll(SECONDS_MAX)).value == b"first"


@pytest.mark.parametrize("reader", READERS)
@pytest.mark.parametrize("form", ["ago", "timedelta", "by_duration", "text", "datetime", "offset", "numbers", "pairs"])
async def test_all_consumers_accept_all_starts(client, topic, reader, form):
    at = datetime.now(UTC) - timedelta(hours=1)
    async with client.producer() as producer:
        await producer.send(topic, b"", partition=0, timestamp_ms=1)
        for minutes in (-30, 30):
            await producer.send(topic, b"", partition=1, timestamp_ms=int(at.timestamp() + minutes * 60) * 1000)
    start = {
        "ago": "-1h",
        "timedelta": timedelta(hours=1),
        "by_duration": "by_duration:PT1H",
        "text": at.isoformat(),
        "datetime": at,
        "offset": 1,
        "numbers": {0: 1, 1: 1},
        "pairs": {(topic, 0): 1, (topic, 1): 1},
    }[form]
    if (reader, form) == ("pattern", "numbers"):
        with pytest.raises(ottla.ConfigError, match="without its topic"):
            READERS[reader](client, topic, start)
        return
    async with READERS[reader](client, topic, start) as consumer:
        assert (await consumer.poll(SECONDS_MAX))[1:3] == (1, 1)
    if form in ("ago", "timedelta", "by_duration"):
        async with client.queue(topic, group=f"{topic}-queue", start=start) as queue:
            assert (await soon(queue.take())).record.offset == 1
    else:
        with pytest.raises(ottla.ConfigError, match="a queue cannot begin"):
            client.queue(topic, group="refused", start=start)


async def test_a_start_in_an_unknown_partition_is_refused(client, topic):
    with pytest.raises(ottla.TopicNotFound, match="start names"):
        await client.consumer(topic, start={2: 0}).start()


async def test_a_group_commits_no_start_beyond_the_end(client, topic, caplog):
    with pytest.raises(ottla.ConfigError, match="ends at"):
        await client.consumer(topic, group=topic, start=1_800_000_000_000).start()
    async with client.consumer(topic, start=99):
        assert "start is the offset 99" in caplog.text
    async with client.producer() as producer:
        await producer.send(topic, b"skipped", partition=0)
        async with client.consumer(topic, group=topic, start=1) as consumer:
            await producer.send(topic, b"first", partition=1)
            assert (await consumer.poll(SECONDS_MAX)).value == b"first"


# --- cleanup ----------------------------------------------------------------------------------------------------------


async def cancelled_at_each_await(block):
    """Cancel as anyio does, once the block waits."""
    is_waiting = asyncio.Event()

    async def wait():
        is_waiting.set()
        await asyncio.Event().wait()

    task = asyncio.create_task(block(wait))
    await soon(is_waiting.wait())
    while task.cancel():
        await asyncio.sleep(0)
    assert task.cancelled()
    return task


@pytest.mark.parametrize("closer", ["block", "close", "client"])
async def test_a_cancelled_producer_sends_its_last_records(servers, client, topic, closer):
    async def block(wait):
        async with ottla.connect(servers) as own, own.producer() if closer == "block" else nullcontext() as producer:
            producer = producer or own.producer()
            try:
                await wait()
            finally:
                producer.send_nowait(topic, b"usage")
                if closer == "close":
                    await producer.close()

    await cancelled_at_each_await(block)
    assert await values(client, topic) == [b"usage"]


async def test_a_cancelled_transaction_is_aborted(client, topic):
    async def block(wait):
        async with client.transaction(topic, timeout_s=600) as transaction:
            await transaction.send(topic, b"aborted", partition=0)
            await wait()

    await cancelled_at_each_await(block)
    async with client.producer() as producer, client.consumer(topic) as consumer:
        await producer.send(topic, b"later", partition=0)
        assert (await consumer.poll(SECONDS_MAX)).value == b"later"


async def test_a_cancelled_consumer_commits_and_leaves(client, topic):
    async def block(wait):
        async with client.consumer(topic, group=topic, commit_interval_s=600) as consumer:
            await anext(consumer), await anext(consumer)
            await wait()

    async with client.producer() as producer:
        await producer.send_columns(topic, [b"0", b"1"], partition=0)
    await cancelled_at_each_await(block)
    group = await client.admin.describe_group(topic)
    assert (len(group.members), group.partitions[0].committed) == (0, 1)


async def test_a_cleanup_that_hangs_is_cancelled_after_its_grace_period():
    async def block(wait):
        await despite_cancellation(wait(), grace_s=0)

    await cancelled_at_each_await(block)


# --- own commits ------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("read", ["read_to_end", "table", "seek_to_last"])
async def test_a_client_reads_its_commit_even_behind_an_older_transaction(servers, client, topic, read, monkeypatch):
    async def last_value():
        if read == "table":
            return (await client.table(topic, value=bytes).to_arrow())["value"].to_pylist()[-1]
        async with client.consumer(topic) as consumer:
            if read == "seek_to_last":
                await consumer.seek_to_last(1)
            return [record.value async for record in consumer.read_to_end()][-1]

    lookups, look_up = [], offsets._list_offsets
    monkeypatch.setattr(offsets, "_list_offsets", lambda *given, **more: lookups.append(1) or look_up(*given, **more))
    async with ottla.connect(servers) as other, other.transaction(f"{topic}-older") as older:
        await older.send(topic, b"older", partition=0)
        async with client.transaction(topic) as own:
            await own.send(topic, b"own", partition=0)
        with pytest.raises(ottla.OttlaError, match="older transaction"):
            await values(client, topic, request_timeout_s=0.01)
        lookups.clear()
        reading = asyncio.create_task(last_value())
        await until(lambda: reading.done() or len(lookups) > 3)
    assert await soon(reading) == b"own"
    assert not client.cluster.unstable_commits
