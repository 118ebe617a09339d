"""Reading and writing in one transaction: each record has its result once."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Iterator
from typing import Any

import pytest

import ottla.client as ottla
from ottla.client import sync
from ottla.client.group import partitions
from ottla.client.testing import LocalCluster, cluster
from ottla.protocol.transactions import EndTransactionRequest
from tests.client.asked_coordinators import Asked, give_up_commit_soon
from tests.client.time_limit import limited
from tests.helpers.polling import until

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(nodes=1, num_partitions=2) as running:
        yield running


@pytest.fixture
async def client(servers: LocalCluster) -> AsyncIterator[ottla.Client]:
    async with ottla.connect(servers) as connected:
        yield connected


async def fill(client: ottla.Client, topic: str, count: int) -> None:
    async with client.producer() as producer:
        for number in range(count):
            await producer.send(topic, b"%d" % number, partition=number % 2)


async def copied(client: ottla.Client, topic: str, count: int) -> list[int]:
    """Return the first ``count`` committed values, which it waits for, and then all others that are there."""
    async with client.consumer(topic) as consumer:
        values = [(await anext(consumer)).value for _ in range(count)]
        values += [record.value async for record in consumer.read_to_end()]
    return sorted(int(value or b"") for value in values)


@limited
async def test_each_record_is_copied_once_although_transactions_fail(client: ottla.Client) -> None:
    await fill(client, "source", 20)
    done = attempts = 0
    async with client.consumer("source", group="copiers", commit_interval_s=0.01) as consumer:
        async for batch in consumer.batches(max_records=3):
            attempts += 1
            try:
                async with client.transaction("copy", consumer=consumer) as tx:
                    for record in batch:
                        tx.send_nowait("copy", record.value)
                    if attempts % 2:
                        raise KeyError
            except KeyError:
                continue
            done += len(batch)
            if done == 20:
                break
    assert await copied(client, "copy", 20) == list(range(20))
    await until(  # the marker of the offsets may be written after those of the records
        lambda: client.admin.describe_group("copiers"),
        accept=lambda group: {found.committed for found in group.partitions} == {10},
    )


@limited
async def test_columns_are_copied_once_although_transactions_fail(client: ottla.Client) -> None:
    await fill(client, "columns", 20)
    done = attempts = 0
    async with client.consumer("columns", group="columns", commit_interval_s=0.01) as consumer:
        async for found in consumer.columns(max_records=3):
            attempts += 1
            try:
                async with client.transaction("columns", consumer=consumer) as tx:
                    tx.send_columns_nowait("columns-copy", found.values, found.keys)
                    if attempts % 2:
                        raise KeyError
            except KeyError:
                continue
            done += len(found.values)
            if done == 20:
                break
    assert await copied(client, "columns-copy", 20) == list(range(20))


@limited
async def test_leaving_the_consumer_commits_nothing_more(client: ottla.Client) -> None:
    await fill(client, "left", 6)
    for count in (2, 4):
        async with client.consumer("left", group="leavers", commit_interval_s=0.01) as consumer:
            for _ in range(count):
                record = await anext(consumer)
                async with client.transaction("leave", consumer=consumer) as tx:
                    await tx.send("leave", record.value)
            if count == 2:
                await anext(consumer)  # and does nothing with it
    assert await copied(client, "leave", 6) == list(range(6))


@limited
async def test_records_may_wait_for_a_later_transaction(client: ottla.Client) -> None:
    """Only the positions that the program names are committed. After an abort, the records behind them come again."""
    await fill(client, "waiting", 10)  # five in each partition
    done: list[bytes | None] = []
    async with client.consumer("waiting", group="waiters") as consumer:
        records = [await anext(consumer) for _ in range(10)]
        async with client.transaction("wait", consumer=consumer) as tx:
            done += [record.value for record in records if record.offset < 2]
            tx.consumed_up_to({("waiting", 0): 2, ("waiting", 1): 2})
        assert set((await consumer.committed()).values()) == {2}
        with contextlib.suppress(KeyError):
            async with client.transaction("wait", consumer=consumer) as tx:
                tx.consumed_up_to({("waiting", 0): 3})
                raise KeyError
        again = [await anext(consumer) for _ in range(6)]
        assert sorted(record.offset for record in again) == [2, 2, 3, 3, 4, 4]
        async with client.transaction("wait", consumer=consumer) as tx:
            done += [record.value for record in again]
        assert set((await consumer.committed()).values()) == {5}
    assert sorted(int(value or b"") for value in done) == list(range(10))
    with pytest.raises(ottla.ConfigError, match="has no consumer"):
        async with client.transaction("wait") as tx:
            tx.consumed_up_to({})


class Shared:
    """A consumer whose group takes one of its two partitions back."""

    def __init__(self, client: ottla.Client, name: str, **options: Any) -> None:
        self.revoked = asyncio.Event()
        self.consumer = client.consumer(name, group=name, on_revoked=lambda _: self.revoked.set(), **options)

    async def until_taken_back(self) -> None:
        while not self.consumer._assigned._in_transit:
            await asyncio.sleep(0.01)
        for _ in range(100):  # whatever does not wait for the transaction happens now
            await asyncio.sleep(0)


@limited
async def test_a_revocation_waits_for_the_end_of_the_block(client: ottla.Client) -> None:
    await fill(client, "shared", 4)
    shared = Shared(client, "shared")
    second = client.consumer("shared", group="shared")
    async with shared.consumer as first:
        async with client.transaction("share", consumer=first) as tx:
            for _ in range(4):
                tx.send_nowait("share", (await anext(first)).value)
            first._unfinished.finish()  # It has finished its last record, but not the block.
            await second.start()
            await shared.until_taken_back()
            assert not shared.revoked.is_set()
        await shared.revoked.wait()
        while not second.assignment:
            await asyncio.sleep(0.01)
        assert await second.committed() == dict.fromkeys(second.assignment, 2)
        await second.close()
    assert await copied(client, "share", 4) == [0, 1, 2, 3]


@limited
async def test_a_block_that_is_too_slow_for_a_revocation_is_aborted(
    client: ottla.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The revocation waits for 0.45 s. A rebalance timeout as short as that would also remove the member from its group.
    monkeypatch.setattr(partitions, "LEFT_MARGIN", 0.45 / 60)
    await fill(client, "slow", 2)
    shared = Shared(client, "slow", max_poll_interval_s=60)

    async def is_slow(first: ottla.GroupConsumer[bytes, bytes], second: ottla.GroupConsumer[bytes, bytes]) -> None:
        async with client.transaction("slow", consumer=first) as tx:
            for _ in range(2):
                tx.send_nowait("slow-copy", (await anext(first)).value)
            await second.start()
            await shared.revoked.wait()

    async with shared.consumer as first:
        second = client.consumer("slow", group="slow")
        with pytest.raises(ottla.TransactionAborted, match="took partitions back") as caught:
            await is_slow(first, second)
        assert caught.value.retriable
        for consumer in (first, second):
            record = await anext(consumer)
            async with client.transaction("slow", consumer=consumer) as tx:
                tx.send_nowait("slow-copy", record.value)
        await second.close()
    assert await copied(client, "slow-copy", 2) == [0, 1]


@limited
async def test_after_an_unknown_commit_the_consumer_ends(client: ottla.Client, asked: Asked) -> None:
    await fill(client, "unknown", 4)

    async def commits(consumer: ottla.GroupConsumer[bytes, bytes]) -> None:
        async with client.transaction("know", consumer=consumer) as tx:
            give_up_commit_soon(tx)
            await tx.send("know", (await anext(consumer)).value)
            asked.loses = EndTransactionRequest

    async with client.consumer("unknown", group="unknowing") as consumer:
        with pytest.raises(ottla.CommitUnknown):
            await commits(consumer)
        asked.loses = None
        with pytest.raises(ottla.CommitUnknown, match="new consumer"):
            await anext(consumer)
    async with client.consumer("unknown", group="unknowing") as consumer:
        for _ in range(3):
            async with client.transaction("know", consumer=consumer) as tx:
                await tx.send("know", (await anext(consumer)).value)
    assert await copied(client, "know", 4) == [0, 1, 2, 3]


@pytest.mark.parametrize("way", ["records", "batches", "columns", "column_batches"])
@pytest.mark.parametrize("how", ["lose", "revoke"])
@limited
async def test_records_of_a_partition_that_was_lost_before_the_block_abort_it(
    client: ottla.Client, way: str, how: str
) -> None:
    name = f"gone-{way}-{how}"
    await fill(client, name, 1)

    async def copy(consumer: ottla.GroupConsumer[bytes, bytes]) -> None:
        async with client.transaction(name, consumer=consumer) as tx:
            await tx.send(f"{name}-copy", b"0")

    async with client.consumer(name, group=name, auto_commit=False, max_poll_interval_s=0.5) as consumer:
        items = consumer if way == "records" else getattr(consumer, way)()
        await anext(items)
        keys = frozenset(consumer.assignment)
        await getattr(consumer._assigned, how)(keys)  # a revocation goes on without a handler that is too slow
        await consumer._assigned.assign(keys)
        with pytest.raises(ottla.TransactionAborted, match="before the transaction began") as aborted:
            await copy(consumer)
        assert aborted.value.retriable
        with pytest.raises(ottla.OttlaError) as repeated:
            await copy(consumer)
        assert repeated.value.code == "OTTLA-READ-AGAIN"
        await anext(items)
        await copy(consumer)
        assert (await consumer.committed())[name, 0] == 1
    assert await copied(client, f"{name}-copy", 1) == [0]


@limited
async def test_old_records_are_not_sent_in_another_transaction(client: ottla.Client) -> None:
    await fill(client, "retried", 1)

    async def fails(consumer: ottla.GroupConsumer[bytes, bytes]) -> None:
        async with client.transaction("retry", consumer=consumer):
            raise KeyError

    async with client.consumer("retried", group="retriers") as consumer:
        record = await anext(consumer)
        with pytest.raises(KeyError):
            await fails(consumer)
        with pytest.raises(ottla.OttlaError) as caught:
            await client.transaction("retry", consumer=consumer).__aenter__()
        assert caught.value.code == "OTTLA-READ-AGAIN"
        assert await anext(consumer) == record
        async with client.transaction("retry", consumer=consumer) as tx:
            await tx.send("retry", record.value)
    assert await copied(client, "retry", 1) == [0]


@limited
async def test_a_consumer_without_a_group_is_refused(client: ottla.Client) -> None:
    for consumer in (client.consumer("t"), client.consumer(pattern="t.*"), "t"):
        with pytest.raises(ottla.ConfigError, match="in a group"):
            client.transaction("t", consumer=consumer)  # type: ignore[arg-type]


def test_the_blocking_twin(servers: LocalCluster) -> None:
    with sync.connect(servers) as client:
        with client.producer() as producer:
            for number in range(10):
                producer.send("blocking", b"%d" % number, partition=number % 2)
        with client.consumer("blocking", group="blockers") as consumer:
            for count, record in enumerate(consumer):
                try:
                    with client.transaction("block", consumer=consumer) as tx:
                        tx.send_nowait("block", record.value)
                        if count in (0, 4):
                            raise KeyError
                except KeyError:
                    continue
                if count == 11:
                    break
        with client.consumer("block") as copy:
            assert sorted(next(copy).value or b"" for _ in range(10)) == [b"%d" % number for number in range(10)]
            assert list(copy.read_to_end()) == []
