"""The follower's stream reports its progress first, repeats failed partitions, and ignores old answers."""

import asyncio
from unittest import mock

import pytest

from ottla.broker.peers.controller_channel import LinkLost
from ottla.broker.replication import log_tasks, replica_fetcher
from ottla.broker.replication.push_messages import Push
from ottla.broker.replication.replica_fetcher import ReplicaFetcher, ReplicaFetcherManager
from ottla.broker.replication.throttle import TokenBucket
from ottla.log.model import LeaderEpoch, Offset
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.fetch import DivergingEpoch, FetchResult, ReplicaFetchRequest
from ottla.protocol.frames import (
    ResponseFrame,
)
from ottla.raft.metadata.commands import FenceBroker

from ..small_quorum import OTHER, TOPIC, A, B, C, HandClock, OneBroker, SmallQuorum
from .fake_link import FakeLink, leaders_batch, named


class World:
    def __init__(self, broker: OneBroker) -> None:
        self.broker = broker
        self.links: asyncio.Queue[FakeLink] = asyncio.Queue()
        self.made = 0
        self.bugs: asyncio.Queue[BaseException] = asyncio.Queue()
        self.fetchers = ReplicaFetcherManager(self.make)

    def make(self, leader) -> ReplicaFetcher:
        self.made += 1

        async def connect() -> FakeLink:
            link = FakeLink()
            self.links.put_nowait(link)
            return link

        return ReplicaFetcher(
            leader,
            connect,
            clock=self.broker.clock,
            wait_s_max=60,
            partition_bytes_max=1 << 20,
            on_bug=self.bugs.put_nowait,
        )

    async def link(self) -> FakeLink:
        return await asyncio.wait_for(self.links.get(), 10)


@pytest.fixture
async def world(monkeypatch):
    monkeypatch.setattr(replica_fetcher, "RETRY_S", 0.001)
    monkeypatch.setattr(replica_fetcher, "RECONNECT_S", (0.001, 0.002))
    quorum = SmallQuorum(A, B, C, flush="os")
    quorum.create("t", TOPIC, B, A, C)
    quorum.create("u", OTHER, B, A, C)
    broker = OneBroker(quorum)
    world = World(broker)
    broker.manager.fetchers = world.fetchers
    await broker.start()
    yield world
    broker.manager.deactivate()
    await world.fetchers.stop()


def result(topic_id=TOPIC, *, size=0, epoch=0, error=ErrorCode.NONE, **more) -> FetchResult:
    return FetchResult(topic_id, 0, error, size=size, leader_epoch=LeaderEpoch(epoch), **more)


async def test_one_stream_for_all_partitions_and_the_next_fetch_acknowledges(world):
    link = await world.link()
    first = await link.next()
    assert named(first) == {"T": 0, "U": 0}
    assert first.forgotten == ()
    batch = leaders_batch(0)
    link.handle(result(size=len(batch), high_watermark=Offset(0)), body=batch)
    assert named(await link.next()) == {"T": 1}, "only what moved"
    assert world.broker.replica().log.log_end_offset == 1
    link.handle(result(high_watermark=Offset(1)))
    assert named(await link.next()) == {}
    assert world.broker.replica().high_watermark == 1
    assert world.made == 1


async def test_an_error_is_asked_about_again_later(world):
    link = await world.link()
    await link.next()
    link.handle(result(error=ErrorCode.UNKNOWN_TOPIC_ID))
    seen = [named(await link.next()), named(await link.next())]
    assert {"T": 0} in seen, "the retry hurries past the long poll that is out"


@pytest.mark.parametrize("bad", [{"error": ErrorCode.UNKNOWN_TOPIC_ID}, {"diverging": DivergingEpoch(0, 0)}], ids=str)
async def test_a_partition_that_the_leader_dropped_is_named_in_full(world, bad):
    """The leader ignores a short request for it, so it would never be fetched again."""
    link = await world.link()
    await link.next()
    for offset in range(2):  # the first one begins an epoch, which the leader must learn
        batch = leaders_batch(offset)
        link.handle(result(size=len(batch), high_watermark=Offset(0)), body=batch)
        await link.next()
    assert link.sent_short == 1
    link.handle(result(**bad))
    while "T" not in named(asked := await link.next()):
        pass
    assert asked.max_bytes > 0, "the long form"


@pytest.mark.parametrize("bad", [{"error": ErrorCode.UNKNOWN_TOPIC_ID}, {"diverging": DivergingEpoch(0, 1)}], ids=str)
async def test_data_that_follows_a_stale_refusal_is_appended(world, bad):
    """The leader sends nothing more until this data is acknowledged, so to drop it would stall the partition."""
    link = await world.link()
    await link.next()
    first, second = leaders_batch(0), leaders_batch(1)
    link.handle(result(size=len(first), high_watermark=Offset(0)), body=first)
    await link.next()
    world.fetchers._fetchers[B].follow(world.broker.replica())
    assert named(await link.next()) == {"T": 1}
    link.handle(result(epoch=-1, **bad))
    link.handle(result(size=len(second), high_watermark=Offset(1)), body=second)
    assert world.broker.replica().log.log_end_offset == 2
    asked = await link.next()
    assert named(asked) == {"T": 2}
    assert asked.max_bytes > 0, "the long form, since the leader may have dropped the partition"


async def test_divergence_truncates_and_asks_again(world):
    link = await world.link()
    await link.next()
    data = leaders_batch(0) + leaders_batch(1)
    link.handle(result(size=len(data), high_watermark=Offset(0)), body=data)
    await link.next()
    link.handle(result(diverging=DivergingEpoch(LeaderEpoch(0), Offset(1))))
    assert named(await link.next()) == {"T": 1}
    assert world.broker.replica().log.log_end_offset == 1


async def test_a_response_of_another_epoch_is_dropped(world):
    link = await world.link()
    await link.next()
    batch = leaders_batch(0)
    link.handle(result(size=len(batch), epoch=4, high_watermark=Offset(1)), body=batch)
    await link.next()
    assert world.broker.replica().log.log_end_offset == 0
    assert world.broker.replica().high_watermark == 0


async def test_a_response_that_overlaps_a_change_of_role_is_dropped(world):
    quorum = world.broker.quorum
    link = await world.link()
    await link.next()
    quorum.decide(FenceBroker(B, quorum.epochs[B]))  # A leads T and U now
    await world.broker.see()
    batch = leaders_batch(0)
    link.handle(result(size=len(batch), high_watermark=Offset(1)), body=batch)
    for _ in range(5):
        await asyncio.sleep(0)
    assert world.broker.replica().log.log_end_offset == 0
    assert link.closed, "nothing is left to pull from there"


def rotten_batch(offset: int) -> bytes:
    batch = bytearray(leaders_batch(offset))
    batch[-1] ^= 1
    return bytes(batch)


@pytest.mark.parametrize("bad", [leaders_batch(7) + leaders_batch(7), rotten_batch(0), leaders_batch(0)[:-1]])
async def test_damaged_batches_are_refetched_on_another_stream_and_then_the_leader_is_notified(world, monkeypatch, bad):
    monkeypatch.setattr(replica_fetcher, "DAMAGED_RETRY_S", 0.001)
    first = await world.link()
    await first.next()
    first.handle(result(size=len(bad), high_watermark=Offset(8)), body=bad)
    second = await world.link()
    assert first.closed, "what is wrong may be the stream"
    assert damaged(await second.next()) == {"T": True, "U": False}
    second.handle(result(size=len(bad), high_watermark=Offset(8)), body=bad)
    while "T" not in (reported := damaged(await second.next())):
        pass
    assert reported == {"T": True}
    assert not second.closed, "other partitions come on it too"
    replica = world.broker.replica()
    assert (replica.log.log_end_offset, replica.high_watermark) == (0, 0)
    good = leaders_batch(0)
    second.handle(result(size=len(good), high_watermark=Offset(0)), body=good)
    while "T" not in (reported := damaged(await second.next())):
        pass
    assert reported == {"T": False}, "it was appended"


def damaged(request: ReplicaFetchRequest) -> dict[str, bool]:
    return {asked.topic_id[0]: asked.damaged for asked in request.changed}


@pytest.mark.parametrize("how", ["lost", "torn body", "not a fetch"])
async def test_a_lost_stream_is_a_new_session_where_everything_is_named(world, how):
    link = await world.link()
    await link.next()
    batch = leaders_batch(0)
    link.handle(result(size=len(batch), high_watermark=Offset(0)), body=batch)
    await link.next()
    if how == "lost":
        link.on_end("broke")
    elif how == "torn body":
        link.handle(result(size=500), body=b"short")
    else:
        link.on_response(ResponseFrame(1, object(), memoryview(b"")))
    again = await world.link()
    assert link.closed
    assert named(await again.next()) == {"T": 1, "U": 0}


async def test_a_silent_leader_is_given_up(world, monkeypatch):
    monkeypatch.setattr(replica_fetcher, "RESPONSE_SLACK_S", -59.999)
    first = await world.link()
    first.abort()  # the next stream waits for a shorter time
    link = await world.link()
    await link.next()
    again = await world.link()
    assert link.closed
    assert named(await again.next()) == {"T": 0, "U": 0}


async def test_never_more_than_two_requests_are_out(world):
    link = await world.link()
    await link.next()
    fetcher = world.fetchers._fetchers[B]
    for _ in range(5):
        fetcher.follow(world.broker.replica())
        await asyncio.sleep(0)
        await asyncio.sleep(0)
    assert link.sent.qsize() == 1
    assert fetcher._outstanding == 2


async def test_a_copy_that_is_only_being_made_asks_for_more_when_the_throttle_lets_it(world, monkeypatch):
    """The other partition is in sync, and is still fetched at once."""
    monkeypatch.setattr(replica_fetcher, "HELD_BACK_S_MAX", 0.001)
    link = await world.link()
    await link.next()
    clock = HandClock()
    fetcher = world.broker.manager.fetchers._fetchers[B]
    fetcher._follower_throttle = bucket = TokenBucket(lambda: 10, clock)
    world.broker.replica().is_throttled = True
    batch = leaders_batch(0)
    link.handle(
        result(size=len(batch), high_watermark=Offset(0)),
        result(OTHER, size=len(batch), high_watermark=Offset(0)),
        body=batch + batch,
    )
    assert named(await link.next()) == {"U": 1}
    assert bucket.allowance() == 0
    link.handle()
    assert named(await link.next()) == {}, "held back, however often it is looked at"
    clock.seconds += 1000
    assert named(await link.next()) == {"T": 1}


async def test_a_deletion_is_reported_once_it_is_on_disk(world):
    """Otherwise a killed leader and a killed follower would bring records back whose deletion was confirmed."""
    link = await world.link()
    await link.next()
    batches = b"".join(leaders_batch(offset) for offset in range(3))
    link.handle(result(size=len(batches), high_watermark=Offset(3)), body=batches)
    await link.next()
    world.broker.executor.free.clear()  # the disk is slow
    link.handle(result(high_watermark=Offset(3), log_start_offset=Offset(2)))
    assert named(await link.next()) == {}
    log = world.broker.replica().log
    assert (log.log_start_offset, log.durable_log_start()) == (2, 0)
    batch = leaders_batch(3)
    link.handle(result(size=len(batch), high_watermark=Offset(3), log_start_offset=Offset(2)), body=batch)
    (asked,) = (await link.next()).changed
    assert (asked.fetch_offset, asked.log_start_offset) == (4, 0), "a fetch for other reasons reports nothing early"
    world.broker.executor.free.set()
    (asked,) = (await link.next()).changed
    assert (asked.topic_id, asked.fetch_offset, asked.log_start_offset) == (TOPIC, 4, 2)
    again = OneBroker(world.broker.quorum, world.broker.storage.kill())
    await again.manager.open_all(world.broker.quorum.image)
    assert again.replica().log.log_start_offset == 2


async def test_batches_that_come_twice_are_appended_once(world):
    """A fetch that only reports a new log start is sent before the last fetch's data arrives, and asks for it again."""
    link = await world.link()
    await link.next()
    batch = leaders_batch(0)
    link.handle(result(size=len(batch), high_watermark=Offset(1)), body=batch)
    assert named(await link.next()) == {"T": 1}
    link.handle(result(high_watermark=Offset(1), log_start_offset=Offset(1)))
    assert named(await link.next()) == {}
    (asked,) = (await link.next()).changed
    assert (asked.fetch_offset, asked.log_start_offset) == (1, 1)
    for known in (1, 2):
        batch = leaders_batch(1)
        link.handle(result(size=len(batch), high_watermark=Offset(known), log_start_offset=Offset(1)), body=batch)
    assert named(await link.next()) == {"T": 2}
    replica = world.broker.replica()
    assert (replica.log.log_end_offset, replica.high_watermark) == (2, 2), "the second answer has news, too"
    batch = leaders_batch(2)
    link.handle(result(size=len(batch), high_watermark=Offset(2), log_start_offset=Offset(1)), body=batch)
    assert named(await link.next()) == {"T": 3}
    assert not link.closed


async def test_a_deletion_that_cannot_be_written_is_tried_again(world, monkeypatch):
    monkeypatch.setattr(log_tasks, "RETRY_S", 0.001)
    link = await world.link()
    await link.next()
    batch = leaders_batch(0)
    link.handle(result(size=len(batch), high_watermark=Offset(1)), body=batch)
    await link.next()
    write, failures = world.broker.logs.checkpoint_log_starts, [OSError("full"), OSError("full")]

    def fail_twice() -> None:
        if failures:
            raise failures.pop()
        write()

    monkeypatch.setattr(world.broker.logs, "checkpoint_log_starts", fail_twice)
    link.handle(result(high_watermark=Offset(1), log_start_offset=Offset(1)))
    assert named(await link.next()) == {}
    (asked,) = (await link.next()).changed
    assert (asked.log_start_offset, failures) == (1, [])


async def test_a_log_that_retention_has_shortened_is_reported_too(world):
    """The leader waits for this report if DeleteRecords asks for less than retention has deleted here."""
    link = await world.link()
    await link.next()
    batches = b"".join(leaders_batch(offset) for offset in range(3))
    link.handle(result(size=len(batches), high_watermark=Offset(3)), body=batches)
    await link.next()
    world.broker.replica().log.advance_log_start(Offset(2))
    world.broker.logs.checkpoint_log_starts()
    link.handle(result(high_watermark=Offset(3), log_start_offset=Offset(1)))
    (asked,) = (await link.next()).changed
    assert asked.log_start_offset == 2


async def test_a_stream_that_cannot_be_closed_ends_the_node_instead_of_replication(world, monkeypatch):
    async def fail(link: FakeLink) -> None:
        raise RuntimeError("a bug of ours")

    link = await world.link()
    await link.next()
    monkeypatch.setattr(FakeLink, "close", fail)
    link.on_end("broke")
    assert str(await asyncio.wait_for(world.bugs.get(), 10)) == "a bug of ours"


@pytest.mark.parametrize("step", ["_request", "_continue_fetching"])
@pytest.mark.interpreted
async def test_a_request_that_cannot_be_made_ends_the_stream(world, monkeypatch, step):
    link = await world.link()
    await link.next()
    fetcher = world.fetchers._fetchers[B]
    with monkeypatch.context() as broken:
        broken.setattr(ReplicaFetcher, "_continued" if step == "_request" else step, lambda *_: 1 / 0)
        if step == "_request":
            fetcher.follow(world.broker.replica())
        else:
            link.handle(result(error=ErrorCode.UNKNOWN_TOPIC_ID))  # asked about again later
        while not link.closed:
            await asyncio.sleep(0)
    assert named(await (await world.link()).next()) == {"T": 0, "U": 0}


async def test_a_push_is_appended_only_at_its_offset_and_always_gets_a_receipt_and_a_fetch(world):
    link = await world.link()
    await link.next()
    number = link.numbers.get((TOPIC, 0))
    for offset, log_end in ((1, 0), (0, 1), (0, 1), (2, 1)):
        link.on_response(Push((offset,), [(number, 0, leaders_batch(offset), 0, 0)]))
        assert link.receipts.get_nowait().confirms
        assert named(await link.next()) == {"T": log_end}
        link.handle()


async def test_an_unreachable_leader_is_a_warning_once_a_minute(monkeypatch):
    monkeypatch.setattr(replica_fetcher, "RECONNECT_S", (0.0001, 0.0001))
    clock, attempts = HandClock(), asyncio.Queue()

    async def connect():
        clock.seconds += 10
        attempts.put_nowait(None)
        raise LinkLost("b:7080: refused")

    with mock.patch.object(replica_fetcher, "log") as log:
        fetcher = ReplicaFetcher(B, connect, clock=clock, wait_s_max=1, partition_bytes_max=1, on_bug=print)
        for _ in range(10):
            await attempts.get()
        await fetcher.stop()
    assert [call.kwargs["problem"] for call in log.warning.call_args_list] == ["b:7080: refused"] * 2
