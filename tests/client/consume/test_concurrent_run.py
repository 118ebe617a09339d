"""``run`` handles up to ``concurrency`` partitions at once, each in order, and commits only finished records."""

import asyncio
import signal
import sys
import threading
from collections import defaultdict
from contextlib import asynccontextmanager, nullcontext, suppress
from random import Random

import pytest

from ottla.client import ConfigError, ConsumerBusy, UndecodableRecord, connect, sync
from ottla.client.consume import runner
from ottla.client.runtime import signals, stopping
from ottla.log.model import TopicPartition
from tests.client.consumers import QUICK, SECONDS_MAX, fill, in_group, soon, take_away
from tests.client.fake_broker import FakeCluster
from tests.helpers.polling import until, wait_until

PARTITIONS, RECORDS, STUCK_AT = 4, 10, 3
ALL = list(range(RECORDS))
GROUPS = pytest.mark.parametrize("group", [None, "g"])


def create(cluster, **options):
    topic = cluster.create("t", PARTITIONS)
    for number in range(PARTITIONS):
        fill(topic, number, RECORDS, **{"per_batch": 2, **options})
    return topic


def committed(cluster):
    return [cluster.groups.offsets.get(("t", number), 0) for number in range(PARTITIONS)]


@pytest.fixture
async def filled():
    async with FakeCluster() as cluster, connect(cluster.servers) as client:
        create(cluster)
        yield cluster, client


@asynccontextmanager
async def running(consumer, handler, concurrency=PARTITIONS):
    async with consumer:
        task = asyncio.create_task(consumer.run(handler, concurrency=concurrency))
        try:
            yield task
        finally:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)


class Gate:
    """A handler that waits at STUCK_AT in the ``slow`` partitions, until it is opened."""

    def __init__(self, slow=(0,)):
        self.slow, self.waiting, self.opened = slow, set(), asyncio.Event()
        self.done = defaultdict(list)

    async def __call__(self, record):
        if record.partition in self.slow and record.offset == STUCK_AT:
            self.waiting.add(record.partition)
            await self.opened.wait()
        self.done[record.partition].append(record.offset)

    def has_done_the_rest(self):
        others = set(range(PARTITIONS)) - set(self.slow)
        return self.waiting == set(self.slow) and all(self.done[number] == ALL for number in others)


@GROUPS
async def test_a_slow_record_holds_up_only_its_partition(filled, group, monkeypatch):
    monkeypatch.setattr(runner, "DELIVERY_RECORDS", STUCK_AT + 1)  # so that later batches stay in the buffer
    cluster, client = filled
    gate = Gate()
    async with running(client.consumer("t", group=group, **(QUICK if group else {})), gate, 2):
        await until(gate.has_done_the_rest)
        await until(lambda: not group or committed(cluster) == [STUCK_AT, RECORDS, RECORDS, RECORDS])
        assert gate.done[0] == ALL[:STUCK_AT]
        gate.opened.set()
        await until(lambda: gate.done[0] == ALL)


async def test_the_backlog_of_slow_partitions_leaves_the_buffer_to_the_others(monkeypatch):
    monkeypatch.setattr(runner, "DELIVERY_RECORDS", 4)
    async with FakeCluster() as cluster, connect(cluster.servers) as client:
        topic = cluster.create("t", PARTITIONS)
        for number in range(3):
            fill(topic, number, 100, per_batch=2, size=500)
        gate = Gate(slow=(0, 1, 2))
        consumer = client.consumer("t", prefetch_bytes=4000, partition_bytes=4000, max_wait_ms=10)
        async with running(consumer, gate):
            await until(lambda: len(gate.waiting) == 3)
            fill(topic, 3, RECORDS, per_batch=1, size=3000)
            cluster.wake()
            await until(gate.has_done_the_rest)
            assert all(each.buffered_bytes < 10_000 for each in consumer._fetcher.partitions.values())
            gate.opened.set()
            await until(lambda: all(gate.done[number] == list(range(100)) for number in range(3)))
            assert consumer.metrics().buffered_bytes == 0


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
async def test_members_that_come_fail_and_go_keep_each_partition_in_order(seed, monkeypatch):
    """A record that has returned is never handled again, and no partition is in two handlers."""
    monkeypatch.setattr(runner, "DELIVERY_RECORDS", 5)
    random, ends, busy, wrong, count = Random(seed), [0] * 6, {}, [], 150

    async def member():
        async def handle(record):
            if record.partition in busy or record.offset != ends[record.partition] or [*busy.values()].count(it) >= 3:
                wrong.append(record)
            busy[record.partition] = it
            try:
                await asyncio.sleep(random.choice([0, 0, 0.003]))
                if not random.randrange(60):
                    raise LookupError
                ends[record.partition] += 1
            finally:
                del busy[record.partition]

        async with in_group(client) as it:
            while True:
                with suppress(LookupError):
                    await it.run(handle, concurrency=3)

    async with FakeCluster() as cluster, connect(cluster.servers) as client:
        topic = cluster.create("t", len(ends))
        members = [asyncio.create_task(member())]
        for end in range(30, count + 1, 30):
            members.append(asyncio.create_task(member()))
            for number in range(len(ends)):
                fill(topic, number, 30, per_batch=random.randint(1, 7))
            cluster.wake()
            await until(lambda end=end: wrong or sum(ends) > (end - 15) * len(ends))
            members.pop(random.randrange(2)).cancel()
        await until(lambda: wrong or ends == [count] * len(ends))
        members[0].cancel()
        await asyncio.wait(members)
    assert not wrong
    assert list(cluster.groups.offsets.values()) == ends


async def test_a_revocation_waits_for_all_handlers_and_starts_no_other(filled):
    cluster, client = filled
    gate, consumer = Gate(slow=range(PARTITIONS)), client.consumer("t", group="g", commit_interval_s=SECONDS_MAX)
    async with running(consumer, gate):
        await until(gate.has_done_the_rest)
        take_away(cluster)
        await until(lambda: consumer._assigned._in_transit)
        assert len(consumer.assignment) == PARTITIONS
        gate.opened.set()
        await until(lambda: not consumer.assignment)
        assert committed(cluster) == [STUCK_AT + 1] * PARTITIONS == [len(done) for done in gate.done.values()]


async def test_a_revocation_does_not_wait_for_the_next_record_of_another_partition(filled):
    gate, consumer = Gate(), filled[1].consumer("t", group="g")

    async def handle(record):
        await (asyncio.Event().wait() if gate.opened.is_set() else gate(record))

    async with running(consumer, handle, 1):
        await until(lambda: gate.waiting)
        revoking = asyncio.create_task(consumer._assigned.revoke(frozenset({TopicPartition("t", 0)})))
        await until(lambda: consumer._assigned._in_transit)
        gate.opened.set()
        await soon(revoking)
        assert committed(filled[0])[0] == STUCK_AT + 1


@pytest.mark.parametrize("end", ["stop", "sigterm", "error"])
async def test_the_other_handlers_finish_their_records_at_the_end(filled, end, monkeypatch):
    monkeypatch.setattr(signals, "_sigterm", signals._Sigterm())  # without the workers that a simulation has killed
    monkeypatch.setattr(stopping._termination, "begin", lambda: None)  # which would end this process
    cluster, client = filled
    gate, consumer, ended = Gate(slow=(0, 1, 2)), in_group(client), asyncio.Event()

    async def handle(record):
        if record[1:3] == (3, STUCK_AT):
            await until(lambda: len(gate.waiting) == 3)
            ended.set()
            if end == "error":
                raise LookupError
            consumer.stop() if end == "stop" else signal.raise_signal(signal.SIGTERM)
        await gate(record)

    async with running(consumer, handle) as task:
        await soon(ended.wait())
        assert not task.done()
        gate.opened.set()
        [outcome] = await soon(asyncio.gather(task, return_exceptions=True))
        assert isinstance(outcome, LookupError) if end == "error" else outcome is None
    assert committed(cluster) == [STUCK_AT + 1] * 3 + [STUCK_AT + (end != "error")]


@GROUPS
async def test_a_cancellation_finishes_no_record_in_flight(filled, group):
    _, client = filled
    gate, consumer = Gate(slow=(0, 1)), client.consumer("t", group=group)
    async with running(consumer, gate) as task:
        await until(gate.has_done_the_rest)
        with pytest.raises(ConsumerBusy):
            await consumer.poll(0)
        task.cancel()
        await asyncio.wait([task])
        rest = [(await soon(anext(consumer)))[1:3] for _ in range(2 * (RECORDS - STUCK_AT))]
        assert sorted(rest) == [(number, offset) for number in (0, 1) for offset in ALL[STUCK_AT:]]


async def test_a_commit_covers_the_record_of_its_own_handler_only(filled):
    cluster, client = filled
    gate, consumer = Gate(slow=range(PARTITIONS)), in_group(client, auto_commit=False)

    async def handle(record):
        if record[1:3] == (3, STUCK_AT):
            await until(lambda: len(gate.waiting) == 3)
            await consumer.commit()
            with pytest.raises(ConfigError, match="concurrency"):
                consumer.take_part(print)
        await gate(record)

    async with running(consumer, handle):
        await until(gate.has_done_the_rest)
        await consumer.commit()
        assert committed(cluster) == [STUCK_AT] * 3 + [STUCK_AT + 1]


@GROUPS
@pytest.mark.parametrize("concurrency", [1, 3])
async def test_a_handler_may_seek_and_pause(filled, group, concurrency):
    gate, consumer = Gate(slow=()), filled[1].consumer("t", group=group)

    async def handle(record):
        await gate(record)
        if record[1:3] == (0, 2):
            await consumer.seek("t", 0, 8)
        if record[1:3] == (1, 2):
            consumer.pause(("t", 1) if group else 1)

    async with running(consumer, handle, concurrency):
        await until(lambda: gate.done == {0: [0, 1, 2, 8, 9], 1: [0, 1, 2], 2: ALL, 3: ALL})
        consumer.resume()
        await until(lambda: gate.done[1] == ALL)


async def test_a_record_is_decoded_just_before_its_handler(filled):
    events = []

    def intercept(record):
        events.append(record.offset)
        if record.offset == 2:
            raise UndecodableRecord("t", 0, 2, "value", ValueError())
        return record

    async with filled[1].consumer("t", partitions=[0], value=str, interceptors=[intercept]) as consumer:
        with pytest.raises(UndecodableRecord):
            await consumer.run(lambda record: events.append(record.value))
        assert (events, consumer.position(0)) == ([0, "0", 1, "1", 2], 2)
        await consumer.seek("t", 0, 3)
        assert (await soon(anext(consumer))).value == "3"


@pytest.mark.parametrize("concurrency", [0, -1, 1.5, True, "2"])
async def test_a_wrong_concurrency_is_refused(filled, concurrency):
    with pytest.raises(ConfigError, match="concurrency"):
        await filled[1].consumer("t").run(print, concurrency=concurrency)


async def test_run_makes_few_calls_for_a_record():
    files, count = [], 500

    async def handle(record):
        if record.offset == count - 1:
            consumer.stop()

    async with FakeCluster() as cluster, connect(cluster.servers) as client:
        fill(cluster.create("t"), 0, count, per_batch=count)
        async with client.consumer("t", group="g", value=str) as consumer:
            sys.setprofile(lambda frame, event, _: event == "call" and files.append(frame.f_code.co_filename))
            try:
                await consumer.run(handle)
            finally:
                sys.setprofile(None)
    assert sum("/client/consume/" in file and "/tests/" not in file for file in files) < 3 * count


# --- the blocking SDK -------------------------------------------------------------------------------------------------


@GROUPS
@pytest.mark.parametrize("end", ["stop", "error", "ctrl-c"])
def test_threads_handle_the_other_partitions_meanwhile(fake, group, end):
    create(fake)
    done, is_ending, may_return, main = defaultdict(list), threading.Event(), threading.Event(), threading.get_ident()

    def handle(record):
        assert record.value == str(record.offset)
        if record[1:3] == (0, STUCK_AT):
            (may_return if end == "ctrl-c" else is_ending).wait(SECONDS_MAX)
        if record[1:3] == (1, STUCK_AT):
            wait_until(lambda: len(done[0]) == STUCK_AT and done[2] == done[3] == ALL)
            if end == "error":
                raise LookupError
            consumer.stop() if end == "stop" else signal.pthread_kill(main, signal.SIGINT)
            is_ending.set()
            if end == "ctrl-c":
                may_return.wait(SECONDS_MAX)
        done[record.partition].append(record.offset)

    def on_failure(record, error):
        is_ending.set()

    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        with sync.connect(fake.servers) as client, client.consumer("t", group=group, value=str) as consumer:
            consumer._inner._log_failure = on_failure
            raised = {"error": LookupError, "ctrl-c": KeyboardInterrupt}.get(end)
            with pytest.raises(raised) if raised else nullcontext():
                consumer.run(handle, concurrency=3)
            finished = [len(done[number]) for number in range(PARTITIONS)]
            assert end == "ctrl-c" or consumer.position(*["t"] * bool(group), 1) == finished[1]
    finally:
        may_return.set()
        signal.signal(signal.SIGINT, before)
    assert finished[1:] == [STUCK_AT + (end == "stop"), RECORDS, RECORDS]
    assert (finished[0] > STUCK_AT) == (end != "ctrl-c")
    assert not group or committed(fake) == finished


def test_a_revocation_waits_for_the_threads(fake):
    create(fake)
    waiting, may_return, done = set(), threading.Event(), []

    def handle(record):
        if record.offset == STUCK_AT:
            waiting.add(record.partition)
            may_return.wait(SECONDS_MAX)
        done.append(record)

    with sync.connect(fake.servers) as client, client.consumer("t", group="g") as consumer:
        thread = threading.Thread(target=consumer.run, args=[handle], kwargs={"concurrency": PARTITIONS})
        thread.start()
        wait_until(lambda: len(waiting) == PARTITIONS)
        take_away(fake)
        wait_until(lambda: consumer._inner._assigned._in_transit)
        may_return.set()
        wait_until(lambda: not consumer.assignment)
        consumer.stop()
        thread.join()
    assert (committed(fake), len(done)) == ([STUCK_AT + 1] * PARTITIONS, (STUCK_AT + 1) * PARTITIONS)


async def test_a_long_delivery_ends_if_other_partitions_wait(filled, monkeypatch):
    monkeypatch.setattr(runner, "DELIVERY_S", 0.001)
    _, client = filled
    done, first = defaultdict(list), []

    async def handle(record):
        if len(first) < 2:
            first.append(runner.handled_delivery.get())
            await until(lambda: len(first) == 2 and all(each.withdrawn for each in first))
        done[record.partition].append(record.offset)

    async with running(client.consumer("t"), handle, concurrency=2):
        await until(lambda: [*done.values()] == [ALL] * PARTITIONS)
    assert [each.finished for each in first] == [1, 1]
