"""Flush policies: records that count only when they are durable, requests that wait for that, and power cuts."""

import asyncio
import errno
from pathlib import Path

import msgspec
import pytest

from ottla.broker.replication.replica_fetcher import ReplicaFetcher
from ottla.broker.replication.replica_session import ReplicaSession
from ottla.log.model import LeaderEpoch
from ottla.log.partition.durability import FLUSH_MARKER_FILE
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.fetch import FetchPartition, FetchResult, ReplicaFetchRequest
from ottla.protocol.frames import UNSYNCED
from ottla.raft.metadata.commands import UnfenceBroker

from ...simulation.crashing_storage import CrashingStorage, count_syncs
from ..small_quorum import TOPIC, A, B, OneBroker, SmallQuorum
from .fake_link import FakeLink, leaders_batch, named
from .flushing import a_broker, idle, produce, set_config

FLUSH_MARKER = Path("/data/logs/t-0") / FLUSH_MARKER_FILE


@pytest.mark.parametrize("config", [{"flush": "ack"}, {"flush_messages": "1"}])
@pytest.mark.parametrize("acks", [1, -1])
async def test_an_acknowledgement_waits_for_the_sync(config: dict[str, str], acks: int) -> None:
    broker = await a_broker(**config)
    broker.executor.free.clear()
    task = produce(broker, acks)
    await idle()
    assert not task.done()
    assert broker.replica().high_watermark == 0, "nor does a consumer see it"
    await broker.release()
    (result,) = (await task).partitions
    assert result.error is ErrorCode.NONE
    assert broker.replica().log.tail.durable_end == 1
    assert broker.replica().high_watermark == 1


@pytest.mark.parametrize("acks", [1, -1])
async def test_with_flush_os_nobody_waits(acks: int) -> None:
    broker = await a_broker()
    broker.executor.free.clear()
    (result,) = (await produce(broker, acks)).partitions
    assert (result.error, broker.replica().log.recovery_point) == (ErrorCode.NONE, 0)


async def test_what_comes_during_a_sync_shares_the_next() -> None:
    broker = await a_broker(flush="ack")
    await produce(broker)
    await produce(broker)
    synced = count_syncs(broker.storage)
    broker.executor.free.clear()
    tasks = []
    for _ in range(11):
        tasks.append(produce(broker))
        await idle()
    await broker.release()
    await asyncio.gather(*tasks)
    assert synced == ["journal.0"] * 2


async def test_a_commit_that_the_journal_has_no_space_for_is_made_in_the_segment() -> None:
    broker = await a_broker(flush="ack")
    await produce(broker)
    broker.storage.fail("write", error=errno.ENOSPC, name_contains="journal")
    synced = count_syncs(broker.storage)
    assert (await produce(broker)).partitions[0].error is ErrorCode.NONE
    assert synced[-1] == f"{0:020}.log"


async def test_a_fetch_of_an_unsynced_follower_gets_records_and_acknowledges_none() -> None:
    broker = await a_broker(A, B, flush="ack")
    session = ReplicaSession(B, broker.quorum.epochs[B], broker.manager.find, broker.clock)
    epoch = broker.replica().leader_epoch
    session.receive(ReplicaFetchRequest(0, 1, (FetchPartition(TOPIC, 0, 0, epoch, epoch),)))
    tasks = []
    for offset in (1, 2):
        tasks.append(produce(broker))
        assert len(session.collect_short(1 << 20)[1]) == 1
        session.receive_short([(UNSYNCED, offset)])
    tasks.append(produce(broker))
    await idle()
    for offset, done in ((0, 0), (1, 1), (3, 1), (2, 2)):  # it has not fetched at 3
        session.receive_synced([(0, offset)])
        await idle()
        assert sum(task.done() for task in tasks) == done
    tasks[-1].cancel()


async def test_the_leaders_own_copy_counts_once_durable_as_the_followers_do() -> None:
    broker = await a_broker(A, B, flush="ack")
    broker.executor.free.clear()
    task = produce(broker)
    session = ReplicaSession(B, broker.quorum.epochs[B], broker.manager.find, broker.clock)
    epoch = broker.replica().leader_epoch
    for offset in (0, 1):
        session.receive(ReplicaFetchRequest(0, 1, (FetchPartition(TOPIC, 0, offset, epoch),)))
    await idle()
    assert not task.done(), "the follower has it, and our disk has not"
    await broker.release()
    assert (await task).partitions[0].error is ErrorCode.NONE


@pytest.mark.parametrize("is_leader_old", [False, True])
async def test_a_follower_acknowledges_once_durable(is_leader_old: bool) -> None:
    quorum = SmallQuorum(A, B)
    quorum.create("t", TOPIC, B, A)
    broker = OneBroker(quorum)
    link = FakeLink()

    async def connect() -> FakeLink:
        return link

    await broker.start()
    set_config(broker, flush="ack")
    fetcher = ReplicaFetcher(
        B,
        connect,
        clock=broker.clock,
        wait_s_max=60,
        partition_bytes_max=1 << 20,
        on_bug=broker.manager.on_bug,
        fetches_unsynced=lambda: not is_leader_old,
    )  # type: ignore[arg-type]
    fetcher.follow(broker.replica())
    assert named(await link.next()) == {"T": 0}
    await idle()
    broker.executor.free.clear()
    data = leaders_batch(0)
    link.handle(
        FetchResult(TOPIC, 0, ErrorCode.NONE, size=len(data), high_watermark=0, leader_epoch=LeaderEpoch(0)), body=data
    )
    assert named(await link.next()) == {}, "the session goes on for the other partitions"
    assert broker.replica().log.log_end_offset == 1
    await broker.release()
    assert named(await link.next()) == {"T": 1}
    link.handle()
    broker.executor.free.clear()
    link.handle(FetchResult(TOPIC, 0, ErrorCode.NONE, size=len(data), leader_epoch=0), body=leaders_batch(1))
    assert named(await link.next()) == ({} if is_leader_old else {"T": 2})
    fetcher.follow(broker.replica())  # as after a deletion of records
    await idle()
    assert link.acknowledged == {0: 1}
    link.handle()
    await broker.release()
    await idle()
    assert link.acknowledged == {0: 2}
    await fetcher.stop()


async def test_records_and_time_are_limits_too() -> None:
    broker = await a_broker(flush_messages="3")
    for expected in (0, 0, 3, 3, 3, 6):
        await produce(broker)
        await idle()
        assert broker.replica().log.recovery_point == expected
    set_config(broker, flush_messages=None, flush_ms="1")
    await produce(broker)
    while broker.replica().log.recovery_point < 7:
        await asyncio.sleep(0.001)


async def test_a_limit_of_time_works_without_other_flush_settings() -> None:
    broker = await a_broker(flush_ms="1")
    await produce(broker)
    async with asyncio.timeout(10):
        while not broker.replica().log.recovery_point:
            await asyncio.sleep(0.001)


async def test_the_flush_guarantee_of_an_earlier_run_holds_until_it_is_revoked() -> None:
    broker = await a_broker(flush="ack")
    broker.executor.free.clear()
    set_config(broker, flush="os")
    broker.quorum.decide(UnfenceBroker(A, broker.quorum.register(A)))
    again = OneBroker(broker.quorum, broker.storage.kill())
    await again.start()
    again.executor.free.clear()
    task = produce(again)
    await idle()
    assert again.storage.exists(FLUSH_MARKER)
    assert not task.done()
    await again.release()
    assert (await task).partitions[0].error is ErrorCode.NONE


async def test_the_flush_guarantee_is_given_after_a_sync_and_revoked_before_it_is_broken() -> None:
    broker = await a_broker()
    await produce(broker)
    assert not broker.storage.exists(FLUSH_MARKER)
    broker.executor.free.clear()
    set_config(broker, flush="ack")
    await idle()
    assert not broker.storage.exists(FLUSH_MARKER), "the record from before is not durable"
    await broker.release()
    await idle()
    assert broker.replica().log.recovery_point == 1
    assert broker.storage.exists(FLUSH_MARKER)
    broker.executor.free.clear()
    set_config(broker, flush="os")
    task = produce(broker)
    await idle()
    assert not task.done(), "the word still stands"
    await broker.release()
    assert (await task).partitions[0].error is ErrorCode.NONE
    await idle()
    assert not broker.storage.exists(FLUSH_MARKER)


@pytest.mark.parametrize("seed", range(5))
async def test_a_power_cut_takes_nothing_that_was_acknowledged(seed: int) -> None:
    quorum = SmallQuorum(A)
    quorum.create("t", TOPIC, A)
    storage = CrashingStorage(seed, holes=True)
    storage.mkdir(Path("/data"))
    storage.sync_directory(Path("/"))  # like a node that formats its directory
    broker = OneBroker(quorum, storage)
    await broker.start()
    await asyncio.gather(*(produce(broker) for _ in range(seed % 3)))
    set_config(broker, flush="ack")
    await idle()
    done = [produce(broker) for _ in range(1 + seed % 5)]
    if seed % 2:
        await asyncio.gather(*done)
    else:
        await asyncio.sleep(0)
    acknowledged = seed % 3 + sum(task.done() for task in done)
    broker.manager.deactivate()
    again = OneBroker(quorum, broker.storage.crash(seed))
    await again.start()
    assert again.replica().log.survives_power_loss
    assert again.replica().log.log_end_offset >= acknowledged
    for task in done:
        task.cancel()


async def test_a_failed_sync_acknowledges_nobody_and_is_noticed_at_once() -> None:
    broker = await a_broker(flush="ack")
    flusher = asyncio.create_task(broker.logs.run_flusher(broker.executor))
    await idle()
    broker.storage.fail("sync")
    task = produce(broker)
    await flusher
    assert broker.logs.failed is not None
    assert not task.done()
    assert broker.replica().high_watermark == 0
    task.cancel()


async def test_a_leader_makes_durable_what_an_earlier_run_left_without_being_asked() -> None:
    """All later requests may be retries of stored records, which would wait for a sync that nothing else begins."""
    broker = await a_broker(flush="ack")
    broker.executor.free.clear()
    task = produce(broker)
    await idle()
    broker.quorum.decide(UnfenceBroker(A, broker.quorum.register(A)))
    again = OneBroker(broker.quorum, broker.storage.kill())
    await again.start()
    await idle()
    assert again.replica().leader is not None
    assert again.replica().log.log_end_offset == 1
    assert again.replica().high_watermark == 1
    task.cancel()


async def test_a_sync_that_began_before_the_change_gives_no_guarantee() -> None:
    broker = await a_broker()
    log = broker.replica().log
    await produce(broker)
    log.sync()
    await produce(broker)  # acknowledged, but not durable
    log.config = msgspec.structs.replace(log.config, flush="ack")
    log.store_flush_policy()
    assert not log.survives_power_loss
    log.sync()
    log.store_flush_policy()
    assert log.survives_power_loss
