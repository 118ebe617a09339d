"""The blocking SDK has the same names and promises as the asyncio SDK, and no deadlock."""

import asyncio
import contextlib
import inspect
import signal
import socket
import threading
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Any

import pytest

import ottla.client as asyncio_sdk
from ottla.client import admin, client, consumer, group_consumer, producer, schedule, sync, transaction
from ottla.client.blocking.threads import LoopThread
from ottla.client.cluster.late_imports import LateAttribute
from ottla.client.consume.unfinished_records import Delivery
from ottla.client.errors import OttlaError, TopicNotFound
from ottla.client.queue import queue
from ottla.client.records import ConsumerRecord
from ottla.client.sync import connect
from ottla.client.testing import LocalCluster, cluster
from ottla.log.model import TopicPartition
from ottla.protocol.error_codes import ErrorCode
from tests.client.consumers import fill
from tests.client.fake_broker import FakeCluster
from tests.helpers.nobody import NOBODY
from tests.helpers.polling import wait_until

PAIRS = [
    (admin.Admin, sync.Admin),
    (producer.Producer, sync.Producer),
    (transaction.Transaction, sync.Transaction),
    (consumer.Consumer, sync.Consumer),
    (group_consumer.GroupConsumer, sync.GroupConsumer),
    (client.Client, sync.Client),
    (queue.Queue, sync.Queue),
    (schedule.Schedule, sync.Schedule),
]
NOT_FOR_USERS = {
    consumer.Consumer: {"handed_over", "decode_elsewhere", "stretches_to_end", "take_records"},
    group_consumer.GroupConsumer: {"decode_elsewhere", "take_part"},
    producer.Producer: {"encoded", "send_encoded", "encoded_columns", "send_encoded_columns"},
    queue.Queue: {"settle", "entered", "interrupted"},
    transaction.Transaction: {"encoded", "send_encoded", "encoded_columns", "send_encoded_columns"},
}
SECONDS_MAX = 120
KEY = TopicPartition("t", 0)


def public(kind: type) -> dict[str, Any]:
    named = {name: value for base in reversed(kind.__mro__) for name, value in vars(base).items()}
    return {name: value for name, value in named.items() if not name.startswith("_")}


@pytest.mark.parametrize(("original", "mirror"), PAIRS, ids=lambda kind: kind.__module__ + "." + kind.__name__)
def test_the_mirror_has_every_name_with_the_same_parameters_and_no_other(original: type, mirror: type) -> None:
    names = set(public(original)) - NOT_FOR_USERS.get(original, set())
    assert set(public(mirror)) == names
    for name in names:
        ours, theirs = public(mirror)[name], public(original)[name]
        assert isinstance(ours, property) == isinstance(theirs, property), name
        if not isinstance(theirs, property | LateAttribute):
            parameters = [
                [(p.name, p.kind, p.default) for p in inspect.signature(one).parameters.values()]
                for one in (ours, theirs)
            ]
            assert parameters[0] == parameters[1], name
            assert not inspect.iscoroutinefunction(inspect.unwrap(ours)) or ours is not inspect.unwrap(ours), name


def test_the_module_has_every_name_of_the_asyncio_sdk() -> None:
    assert sync.__all__ == asyncio_sdk.__all__
    assert set(sync.__all__) <= set(dir(sync))
    blocking = {mirror.__name__ for _, mirror in PAIRS} | {"Job", "PatternConsumer", "connect"}
    assert {name for name in sync.__all__ if getattr(sync, name) is not getattr(asyncio_sdk, name)} == blocking
    assert not hasattr(sync, "Absent")


def test_send_nowait_delays_a_record_as_send_does() -> None:
    at = datetime(2100, 1, 1, tzinfo=UTC)

    async def send(servers: LocalCluster) -> None:
        async with asyncio_sdk.connect(servers) as connected:
            async with connected.producer(on_error="log") as sender:
                await sender.send("later", b"", deliver_at=at)
                await sender.send_nowait("later", b"", deliver_at=at)
            async with connected.transaction("later") as sender:
                await sender.send_nowait("later", b"", deliver_at=at)

    with cluster(num_partitions=1) as servers, connect(servers) as connected:
        asyncio.run(send(servers))
        with connected.producer(on_error="log") as sender:
            sender.send_nowait("later", b"", deliver_at=at).result()
            sender.send_nowait("later", b"", delay_s=3600).result()
            assert isinstance(sender.send_nowait("later", b"", delay_s=-1).exception(), sync.ConfigError)
        with connected.consumer("later") as reader:
            *fixed, delayed = (next(reader) for _ in range(5))
    [(name, due)] = fixed[0].headers
    assert int(due) == at.timestamp() * 1000
    assert {record.headers for record in fixed} == {fixed[0].headers}
    assert int(dict(delayed.headers)[name]) > delayed.timestamp_ms


def test_produce_and_consume(fake: FakeCluster) -> None:
    fake.create("t", 2)
    with connect(fake.servers) as client:
        with client.producer() as producer:
            assert producer.send("t", b"0", partition=0).offset == 0
            futures = [producer.send_nowait("t", b"%d" % number, partition=0) for number in range(1, 300)]
            assert [future.result().offset for future in futures] == list(range(1, 300))
            producer.flush()
            assert producer.metrics().records_acknowledged == 300
        with client.consumer("t") as consumer:
            assert [record.offset for record in consumer.read_to_end()] == list(range(300))
            consumer.seek("t", 0, 10)
            assert [next(consumer).offset for _ in range(150)] == list(range(10, 160))
            assert consumer.position(0) == 160
            consumer.pause()
            consumer.resume()
            assert next(consumer).offset == 160  # records that had already reached this thread were given back
            assert [len(batch) for _, batch in zip(range(2), consumer.batches(max_records=7), strict=False)] == [7, 7]
            consumer.seek_to_last(5)
            assert [next(consumer).offset for _ in range(5)] == list(range(295, 300))
        assert len(client.admin.list_topics()) == 1
        with pytest.raises(TopicNotFound):
            client.admin.delete_topic("nope")
    assert not [thread for thread in threading.enumerate() if thread.name == "ottla-client"]


def test_a_group_commits_what_was_finished_and_no_more(fake: FakeCluster) -> None:
    fill(fake.create("t"), 0, 50)
    with connect(fake.servers) as client:
        with client.consumer("t", group="g", commit_interval_s=0.01) as consumer:
            assert [next(consumer).offset for _ in range(8)] == list(range(8))
            wait_until(lambda: fake.groups.offsets.get(("t", 0)) == 7)  # 7 is in hand, the others of its batch unseen
            consumer.commit()
            assert fake.groups.offsets["t", 0] == 8
            seen = len(fake.groups.heartbeats)
            wait_until(lambda: len(fake.groups.heartbeats) > seen + 3)
            assert fake.groups.offsets["t", 0] == 8
            assert consumer.position("t", 0) == 8
            assert [record.offset for record in next(consumer.batches(max_records=3))] == [8, 9, 10]
            consumer.seek("t", 0, 20)
            assert next(consumer).offset == 20
            consumer.commit_nowait({("t", 0): 21}).result(SECONDS_MAX)
        assert fake.groups.offsets["t", 0] == 21
        assert not fake.groups.members


def test_what_is_revoked_is_handed_out_no_more(fake: FakeCluster) -> None:
    fill(fake.create("t"), 0, 50)
    with connect(fake.servers) as client, client.consumer("t", group="g", commit_interval_s=0.01) as consumer:
        assert [next(consumer).offset for _ in range(5)] == list(range(5))
        next(iter(fake.groups.members.values())).target = set()
        fake.groups.epoch += 1
        seen = len(fake.groups.heartbeats)
        wait_until(lambda: len(fake.groups.heartbeats) > seen + 3)
        assert len(consumer.assignment) == 1  # record 4 is in hand

        def wait() -> None:
            with contextlib.suppress(OttlaError):
                next(consumer)

        waiting = threading.Thread(target=wait)
        waiting.start()
        wait_until(lambda: not consumer.assignment)
        assert fake.groups.offsets["t", 0] == 5
        consumer.close()
        waiting.join(SECONDS_MAX)
        assert not waiting.is_alive()


def test_an_exception_leaves_the_record_in_hand_to_the_next(fake: FakeCluster) -> None:
    fill(fake.create("t"), 0, 10)

    def fail_at(offset: int) -> None:
        with connect(fake.servers) as client, client.consumer("t", group="g") as consumer:
            for record in consumer:
                if record.offset == offset:
                    raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        fail_at(4)
    assert fake.groups.offsets["t", 0] == 4
    assert not fake.groups.members


async def test_within_a_coroutine_it_raises_at_once() -> None:
    with pytest.raises(OttlaError) as raised:
        connect(NOBODY).admin.list_topics()
    assert raised.value.code == "OTTLA-BLOCKING-IN-LOOP"
    assert ErrorCode.NONE == 0


def test_nothing_runs_after_the_close(fake: FakeCluster) -> None:
    with connect(fake.servers) as client:
        pass
    with pytest.raises(OttlaError) as raised:
        client.admin.list_topics()
    assert raised.value.code == "OTTLA-CLOSED"
    client.close()


@pytest.fixture
def heeding_ctrl_c() -> Iterator[None]:
    """Let this process react to Ctrl-C. Shells let programs in the background ignore it, so tests may begin so."""
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield
    signal.signal(signal.SIGINT, before)


@pytest.mark.usefixtures("heeding_ctrl_c")
def test_ctrl_c_ends_a_wait(fake: FakeCluster) -> None:
    fake.create("t")
    me = threading.get_ident()
    with connect(fake.servers) as client, client.consumer("t") as consumer:
        timer = threading.Timer(0.1, lambda: signal.pthread_kill(me, signal.SIGINT))
        with pytest.raises(KeyboardInterrupt):  # noqa: PT012 - an early signal must not end the whole run
            timer.start()
            next(consumer)


class LoopBetween(Delivery):
    """A delivery whose pending records are withdrawn right after the record at the index ``at`` is delivered."""

    def __init__(self, at: int) -> None:
        self.at, self.taken = at, []
        super().__init__([ConsumerRecord("t", 0, offset, 1, None, b"", ()) for offset in range(4)])

    @property
    def delivered(self) -> int:
        return self.went_to

    @delivered.setter
    def delivered(self, count: int) -> None:
        self.went_to = count
        if count - 1 == self.at > 0:
            self.taken, _ = self.withdraw({KEY})


@pytest.mark.parametrize("at", [0, 1, 2])
def test_a_record_that_is_revoked_while_the_handler_advances_to_it_is_handled_or_read_again(at: int) -> None:
    delivery = LoopBetween(at)
    if at == 0:  # after the delivery was made, and before the handler has seen it
        delivery.taken, _ = delivery.withdraw({KEY})
    handled = [record.offset for record in delivery.each(None, lambda: None)]
    assert handled == list(range(delivery.taken[0].offset)), "and what is read again begins there"


def test_a_stopped_loop_leaves_no_socket_open() -> None:
    """A closed TLS connection stays open while it waits for its peer."""
    thread, (near, far) = LoopThread(), socket.socketpair()
    with far:
        loop = thread.call(asyncio.get_running_loop)
        transport, _ = thread.run(lambda: loop.create_connection(asyncio.Protocol, sock=near))
        thread.stop()
        assert (transport.is_closing(), near.fileno()) == (True, -1)
