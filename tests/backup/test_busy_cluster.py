"""Backups of a cluster that is busy, or changes while one is made."""

import asyncio
from collections.abc import AsyncIterator, Collection
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

import ottla.client as ottla
from ottla.backup import create
from ottla.backup.contents import image_in
from ottla.backup.create import BackupSelection, make_backup
from ottla.backup.locations import DirectoryLocation
from ottla.backup.nodes import Nodes
from ottla.backup.restored_groups import read_progress
from ottla.client.testing import LocalCluster, cluster
from ottla.log.model import TopicIdPartition
from ottla.protocol.backups import DescribedLog, MetadataRead, ReadMetadataRequest
from tests.client.time_limit import limited
from tests.helpers.polling import until

from .backed_up import committed, committed_offsets, topic_of

pytestmark = pytest.mark.slow


@pytest.fixture
def servers() -> Any:
    with cluster(3) as running:
        yield running


@pytest.fixture
async def client(servers: LocalCluster) -> AsyncIterator[ottla.Client]:
    async with ottla.connect(servers) as connected:
        yield connected


@limited
async def test_no_group_has_read_more_than_the_backup_has(
    client: ottla.Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Between any two steps, a group reads a new record."""
    await client.admin.create_topic("orders", partitions=1)
    async with client.producer() as producer, client.consumer("orders", group="billing", start="earliest") as consumer:

        async def read_one() -> None:
            await producer.send("orders", b"new")
            await anext(aiter(consumer))
            await consumer.commit()

        await read_one()
        describe = Nodes.describe_logs

        async def describe_and_read(
            nodes: Nodes, places: Collection[TopicIdPartition]
        ) -> dict[TopicIdPartition, DescribedLog]:
            found = await describe(nodes, places)
            await read_one()
            return found

        monkeypatch.setattr(Nodes, "describe_logs", describe_and_read)
        _, made, _ = await make_backup(client, DirectoryLocation(tmp_path), BackupSelection())
    offsets = await asyncio.to_thread(committed_offsets, tmp_path, made)
    (log,) = topic_of(made, "orders").logs
    assert log.end >= 2  # more if a stall has made the backup choose another cut
    assert offsets == {("billing", "orders", 0): log.end - 1}


@limited
async def test_a_transaction_is_in_all_its_partitions_or_in_none(
    client: ottla.Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This is also true if some time passes between two partitions."""
    describe = Nodes.describe_logs

    async def describe_slowly(
        nodes: Nodes, places: Collection[TopicIdPartition]
    ) -> dict[TopicIdPartition, DescribedLog]:
        found: dict[TopicIdPartition, DescribedLog] = {}
        for place in places:
            found |= await describe(nodes, [place])
            await asyncio.sleep(0.01)
        return found

    monkeypatch.setattr(Nodes, "describe_logs", describe_slowly)
    await client.admin.create_topic("left", partitions=2)
    await client.admin.create_topic("right", partitions=2)
    going, count = True, 0

    async def transfer(name: str) -> None:
        nonlocal count
        while going:
            with_name = b"%s-%d" % (name.encode(), count)
            count += 1
            async with client.transaction(name) as tx:
                for number in range(2):
                    tx.send_nowait("left", with_name, partition=number)
                    tx.send_nowait("right", with_name, partition=number)

    writers = [asyncio.create_task(transfer(f"t{number}")) for number in range(4)]
    try:
        for _ in range(4):
            so_far = count
            while count < so_far + 10:
                await asyncio.sleep(0.01)
            _, made, _ = await make_backup(client, DirectoryLocation(tmp_path), BackupSelection())
            found = [
                {record.value for record in await asyncio.to_thread(committed, tmp_path, log)}
                for name in ("left", "right")
                for log in topic_of(made, name).logs
            ]
            assert found[0]
            assert all(each == found[0] for each in found)
    finally:
        going = False
        await asyncio.gather(*writers)


async def is_gone_everywhere(client: ottla.Client, topic: str) -> bool:
    nodes = Nodes(client)
    responses = [await nodes.ask(node, ReadMetadataRequest(), MetadataRead) for node in nodes.all]
    return not any(topic in image_in(each.snapshot, client.cluster.latest.cluster_id).topics for each, _ in responses)


@limited
async def test_a_topic_may_be_deleted_meanwhile(
    client: ottla.Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    await client.admin.create_topic("orders")
    await client.admin.create_topic("bills")
    async with client.producer() as producer:
        await producer.send("orders", b"tea")
        await producer.send("bills", b"tea")
    choose = create.RetentionHold.choose

    async def choose_and_delete(*arguments: Any) -> create.ConsistentCut:
        found = await choose(*arguments)
        await client.admin.delete_topic("orders")
        await until(lambda: is_gone_everywhere(client, "orders"))  # a node that is behind still serves its records
        return found

    monkeypatch.setattr(create.RetentionHold, "choose", choose_and_delete)
    _, made, _ = await make_backup(client, DirectoryLocation(tmp_path), BackupSelection())
    assert [topic.name for topic in made.topics if not topic.name.startswith("__")] == ["bills"]
    assert "orders was deleted meanwhile" in capsys.readouterr().err


@pytest.mark.parametrize("times", [1, create.ATTEMPTS])
@pytest.mark.parametrize("is_new_topic", [False, True])
@limited
async def test_a_transaction_may_write_to_a_partition_that_is_created_meanwhile(
    client, tmp_path, monkeypatch, times, is_new_topic
) -> None:
    await client.admin.create_topic("orders", partitions=1)
    choose, numbers = create.RetentionHold.choose, iter(range(1, times + 1))

    async def write_and_choose(*arguments: Any) -> create.ConsistentCut:
        if number := next(numbers, 0):
            topic, partition = (f"new{number}", 0) if is_new_topic else ("orders", number)
            await (client.admin.create_topic if is_new_topic else client.admin.grow_topic)(topic, partition + 1)
            async with client.transaction("t") as tx:
                await tx.send("orders", b"tea", partition=0)
                await tx.send(topic, b"tea", partition=partition)
        return await choose(*arguments)

    monkeypatch.setattr(create.RetentionHold, "choose", write_and_choose)
    _, made, _ = await create.backup_with_retries(client, DirectoryLocation(tmp_path), BackupSelection())
    logs = [log for topic in made.topics if not topic.name.startswith("__") for log in topic.logs]
    assert len([record for log in logs for record in await asyncio.to_thread(committed, tmp_path, log)]) == 2 * min(
        times, 2
    )


@limited
async def test_a_commit_that_cannot_end_is_in_the_backup(tmp_path: Path) -> None:
    """One partition of the transaction has lost its only replica."""
    with cluster(3) as running:
        async with ottla.connect(running) as client:
            await client.admin.create_topic("orders", partitions=1)
            await client.admin.create_topic("lonely", partitions=3, replication=1)
            async with client.transaction("t") as tx:
                for number in range(3):
                    await tx.send("lonely", b"tea", partition=number)
                await tx.send("orders", b"tea")
                await asyncio.to_thread(running.kill, 2)
            _, made, _ = await make_backup(client, DirectoryLocation(tmp_path), BackupSelection("orders"))
    (log,) = topic_of(made, "orders").logs
    assert made.ending
    assert [record.value for record in await asyncio.to_thread(committed, tmp_path, log)] == [b"tea"]


@limited
async def test_a_partition_may_move_meanwhile(
    client: ottla.Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await client.admin.create_topic("orders", partitions=1, replication=1)
    async with client.producer() as producer:
        await producer.send("orders", b"tea")

    async def place() -> tuple[int, ...]:
        (topic,) = [each for each in await client.admin.list_topics() if each.name == "orders"]
        return topic.partitions[0].replicas

    (old,) = await place()
    new = old % 3 + 1
    choose = create.RetentionHold.choose

    async def choose_and_move(*arguments: Any) -> create.ConsistentCut:
        found = await choose(*arguments)
        await client.admin.move_partitions({("orders", 0): [new]})
        while await place() != (new,):
            await asyncio.sleep(0.05)
        return found

    monkeypatch.setattr(create.RetentionHold, "choose", choose_and_move)
    _, made, _ = await make_backup(client, DirectoryLocation(tmp_path), BackupSelection())
    (log,) = topic_of(made, "orders").logs
    assert [record.value for record in await asyncio.to_thread(committed, tmp_path, log)] == [b"tea"]


@limited
async def test_offsets_of_a_commit_that_cannot_end_count(client: ottla.Client, tmp_path: Path) -> None:
    await client.admin.create_topic("orders", partitions=1)
    async with client.transaction("t") as tx:
        await tx.send("orders", b"tea")
        await tx.commit_offsets({("orders", 0): 1}, "shipping")
        _, made, _ = await make_backup(client, DirectoryLocation(tmp_path), BackupSelection())
    ((producer, _, _),) = topic_of(made, "orders").logs[0].uncommitted
    assert not (await read_progress(DirectoryLocation(tmp_path), made)).offsets["shipping"]
    offsets = (await read_progress(DirectoryLocation(tmp_path), replace(made, ending=(producer,)))).offsets
    assert offsets["shipping"]["orders", 0].offset == 1


@limited
async def test_streams_cannot_trim_what_the_backup_has_yet_to_copy(client, tmp_path, monkeypatch):
    await client.admin.create_topic("app-repartition", partitions=1, config={"owner": "streams:app:repartition"})
    async with client.producer() as producer:
        await producer.send("app-repartition", b"tea")
    choose = create.RetentionHold.choose

    async def choose_and_trim(*arguments):
        found = await choose(*arguments)
        with pytest.raises(ottla.OttlaError, match="while a backup runs"):
            await client.admin.delete_records("app-repartition", {0: 1})
        return found

    monkeypatch.setattr(create.RetentionHold, "choose", choose_and_trim)
    _, made, _ = await make_backup(client, DirectoryLocation(tmp_path), BackupSelection())
    assert [(log.log_start, log.end) for log in topic_of(made, "app-repartition").logs] == [(0, 1)]
    await client.admin.delete_records("app-repartition", {0: 1})
