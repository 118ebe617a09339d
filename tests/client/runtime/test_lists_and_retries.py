"""``run`` with ``batch``, the retries and dead letters of consumers, and stopping from other threads."""

import asyncio
import threading
from collections import Counter

import pytest

import ottla.client as ottla
from ottla.client.consume import failed_records
from ottla.client.testing import cluster
from ottla.protocol.jobs import DEFAULT_ATTEMPTS
from tests.client.both_apis import both_apis, connect_with
from tests.client.queue.queues import SECONDS_MAX, dead_letters
from tests.helpers.polling import until

pytestmark = pytest.mark.slow

QUICK = {"retry_s": (0, 0)}
KINDS = pytest.mark.parametrize("kind", ["consumer", "queue"])


@pytest.fixture(scope="module")
def servers():
    with cluster() as running:
        yield running


@pytest.fixture
async def client(servers, api):
    async with asyncio.timeout(SECONDS_MAX), connect_with(api, servers) as connected:
        yield connected


@pytest.fixture
def topic(request):
    return "".join(filter(str.isalnum, request.node.name))[-60:]


async def fill(client, topic, count, partitions=1):
    await client.admin.create_topic(topic, partitions=partitions)
    async with client.producer(value=str) as producer:
        for number in range(partitions):
            await producer.send_columns(topic, list(map(str, range(count))), partition=number)


async def committed(client, topic):
    return [each.committed for each in (await client.admin.describe_group(topic)).partitions]


# --- lists ------------------------------------------------------------------------------------------------------------


@both_apis
@KINDS
async def test_a_handler_gets_the_items_that_are_ready(client, topic, kind):
    await fill(client, topic, 250)
    lists = []

    def handle(items):
        lists.append([int(item.value) for item in items])
        items.clear()
        if sum(map(len, lists)) == 250:
            reader.stop()

    async with getattr(client, kind)(topic, group=topic, value=str) as reader:
        await reader.run(handle, batch=100, concurrency=1)
    assert [value for each in lists for value in each] == list(range(250))
    assert max(map(len, lists)) == 100
    assert (await client.admin.describe_group(topic)).lag == 0


@both_apis
@KINDS
@pytest.mark.parametrize("error", [LookupError, ottla.Reject])
async def test_one_bad_item_of_a_list_fails_alone(client, topic, kind, error):
    await fill(client, topic, 30)
    done, retries = [], {"attempts": 1}
    if kind == "queue":
        await client.admin.set_queue(topic, **retries)

    def handle(items):
        if "7" in (values := [item.value for item in items]):
            raise error("bad")
        done.extend(map(int, values))
        if len(done) == 29:
            reader.stop()

    async with getattr(client, kind)(topic, group=topic, value=str) as reader:
        more = retries | {"dead_letters": "dlq.*"} if kind == "consumer" else {}
        await reader.run(handle, batch=10, concurrency=1, **more)
    assert done == [number for number in range(30) if number != 7]
    assert [letter.value for letter in await dead_letters(client, topic, 1)] == [b"7"]
    assert (await client.admin.describe_group(topic)).lag == 0


@KINDS
async def test_retry_applies_to_the_whole_list(client, topic, kind):
    await fill(client, topic, 10)
    lists = []

    async def handle(items):
        lists.append(len(items))
        if len(lists) == 1:
            raise ottla.Retry(delay_s=0.05)
        if sum(lists[1:]) == 10:
            reader.stop()

    async with getattr(client, kind)(topic, group=topic) as reader:
        await reader.run(handle, batch=10, concurrency=1)
    assert lists[0] == sum(lists[1:]) == 10


async def test_by_default_a_failed_list_ends_the_run_and_stays_unfinished(client, topic):
    await fill(client, topic, 30)

    async def handle(records):
        if records[0].offset == 10:
            raise LookupError

    async with client.consumer(topic, group=topic) as consumer:
        with pytest.raises(LookupError):
            await consumer.run(handle, batch=10)
    assert await committed(client, topic) == [10]


# --- retries of consumers ---------------------------------------------------------------------------------------------


@both_apis
@pytest.mark.parametrize("concurrency", [1, 2])
async def test_only_its_partition_waits_for_a_retry_and_a_stop_does_not(client, topic, concurrency):
    await fill(client, topic, 10, partitions=3)
    calls = []

    def handle(record):
        calls.append(record[1:3])
        if record[1:3] == (0, 3):
            raise LookupError

    async with client.consumer(topic, group=topic) as consumer:
        running = asyncio.create_task(consumer.run(handle, concurrency=concurrency, retry_s=("1h", "1h")))
        await until(lambda: len(calls) == 24)
        consumer.stop()
        await running
    assert [offset for partition, offset in calls if partition == 0] == [0, 1, 2, 3]
    assert await committed(client, topic) == [3, 10, 10]


async def test_the_delays_double_and_the_last_error_ends_a_run_without_dead_letters(client, topic, monkeypatch):
    await fill(client, topic, 5)
    delays, delay = [], failed_records.FailedRecords._delay
    monkeypatch.setattr(
        failed_records.FailedRecords, "_delay", lambda self, key, seconds: delays.append(seconds) or delay(self, key, 0)
    )

    async def handle(record):
        if record.offset == 2:
            raise LookupError

    async with client.consumer(topic, group=topic) as consumer:
        with pytest.raises(LookupError):
            await consumer.run(handle, retry_s=(1, 8))
    longest = [1, 2, 4] + [8] * (DEFAULT_ATTEMPTS - 4)
    assert all(most / 2 <= found <= most for found, most in zip(delays, longest, strict=True))
    assert await committed(client, topic) == [2]


async def test_a_dead_letter_has_the_stored_record_also_if_that_cannot_be_decoded(client, topic):
    await client.admin.create_topic(topic, partitions=1)
    async with client.producer() as producer:
        for value in (b"{", b'{"bad": 1}', b"{}"):
            await producer.send(topic, value, b"key", {"from": "shop"})

    async def handle(record):
        if record.value.pop("bad", None):
            raise LookupError("no such customer")
        consumer.stop()

    async with client.consumer(topic, group=topic, value=dict) as consumer:
        await consumer.run(handle, attempts=3, dead_letters="dlq.*", **QUICK)
    letters = await dead_letters(client, topic, 2)
    assert [(letter.key, letter.value) for letter in letters] == [(b"key", b"{"), (b"key", b'{"bad": 1}')]
    about = {name.removeprefix("__dlq.errors."): value.decode() for name, value in letters[1].headers}
    assert about == {
        "from": "shop",
        "topic": topic,
        "partition": "0",
        "offset": "1",
        "group": topic,
        "delivery.count": "3",
        "message": "LookupError: no such customer",
    }
    assert await committed(client, topic) == [3]


async def test_a_record_whose_dead_letter_cannot_be_written_is_not_finished(client, topic):
    await fill(client, topic, 3)
    await client.admin.create_topic(f"{topic}-keyed", config={"cleanup.policy": "compact"})
    async with client.consumer(topic, group=topic) as consumer:
        with pytest.raises(ottla.OttlaError):
            await consumer.run(lambda record: 1 / (1 - record.offset), attempts=1, dead_letters=f"{topic}-keyed")
    assert await committed(client, topic) == [1]


@pytest.mark.parametrize("kind", ["consumer", "queue"])
async def test_a_flush_in_a_handler_raises_for_all_tasks_that_it_has_started(client, topic, kind):
    await fill(client, topic, 1)
    outcomes = []

    async def send(to):
        producer.send_nowait(to, b"v")

    async def handle(_):
        for task in [asyncio.create_task(send(to)) for to in (f"{topic}-out", "no such name")]:
            await task
        outcomes.extend(await asyncio.gather(producer.flush(), return_exceptions=True))
        reader.stop()

    async with client.producer() as producer, getattr(client, kind)(topic, group=topic) as reader:
        await reader.run(handle)
    assert [outcome.count for outcome in outcomes] == [1]


async def test_a_consumer_that_would_read_its_dead_letters_does_not_start(client, topic):
    await fill(client, topic, 1)
    await fill(client, f"{topic}-2", 1)
    for reads, target in (
        ({"pattern": f".*{topic}"}, "dlq.*"),
        ({"topic": [topic, f"{topic}-2"]}, f"{topic}-2"),
        ({"topic": topic, "group": None}, topic),
    ):
        async with client.consumer(**{"group": topic} | reads) as consumer:
            with pytest.raises(ottla.ConfigError, match="read again for ever"):
                await consumer.run(lambda _: consumer.stop(), dead_letters=target)


async def test_the_record_of_an_aborted_transaction_gets_one_dead_letter(client, topic):
    await fill(client, topic, 4)
    calls = Counter()

    async def handle(record):
        calls[record.offset] += 1
        if record.offset == 1:
            raise LookupError
        async with client.transaction(topic, consumer=consumer) as transaction:
            await transaction.send(f"{topic}-out", record.value)
            if record.offset == 2:
                raise LookupError
        if record.offset == 3:
            consumer.stop()

    async with client.consumer(topic, group=topic) as consumer:
        await consumer.run(handle, attempts=2, dead_letters="dlq.*", **QUICK)
    assert calls == {0: 1, 1: 2, 2: 2, 3: 1}
    assert await committed(client, topic) == [4]


# --- threads and stopping ---------------------------------------------------------------------------------------------


@both_apis
@KINDS
async def test_a_stop_from_the_handlers_thread_begins_no_other_call(client, topic, kind):
    await fill(client, topic, 2000)
    calls = []

    def handle(item):
        calls.append(item.offset)
        if len(calls) in (1500, 2000):
            reader.stop()

    for count in (1500, 2000):
        async with getattr(client, kind)(topic, group=topic) as reader:
            await reader.run(handle, concurrency=1)
        assert len(calls) == len(set(calls)) == count


@KINDS
@pytest.mark.parametrize("form", ["coroutine", "plain"])
async def test_the_work_before_a_call_that_outlasts_the_grace_period_is_committed(client, topic, kind, form, caplog):
    await fill(client, topic, 900)
    may_return, calls = threading.Event(), []

    def plain(item):
        calls.append(item.offset)
        if item.offset == 700:
            reader.stop(grace_s=0.05)
            may_return.wait(SECONDS_MAX)

    async def coroutine(item):
        calls.append(item.offset)
        if item.offset == 700:
            reader.stop(grace_s=0.05)
            await asyncio.Event().wait()

    try:
        async with getattr(client, kind)(topic, group=topic) as reader:
            await reader.run(locals()[form], concurrency=1)
    finally:
        may_return.set()
    await until(lambda: "grace period" in caplog.text)
    assert calls == list(range(701))
    async with getattr(client, kind)(topic, group=topic) as reader:
        assert (await anext(reader)).offset == 700


async def test_a_slow_job_does_not_keep_the_jobs_that_its_thread_was_lent(client, topic):
    await fill(client, topic, 2000)
    others, calls = threading.Event(), []

    def handle(job):
        calls.append(job.offset)
        if job.offset == 1500:
            assert others.wait(SECONDS_MAX)
            queue.stop()
        elif len(calls) == 2000:
            others.set()

    async with client.queue(topic, group=topic) as queue:
        await queue.run(handle, concurrency=2)
    assert (sorted(calls), queue.outcomes.done) == (list(range(2000)), 2000)


@pytest.mark.parametrize("wrong", [{"batch": 0}, {"attempts": 0}, {"retry_s": 5}, {"dead_letters": ""}], ids=repr)
async def test_wrong_options_are_refused(client, wrong):
    with pytest.raises(ottla.ConfigError, match=next(iter(wrong))):
        await client.consumer("any", group="any").run(print, **wrong)
