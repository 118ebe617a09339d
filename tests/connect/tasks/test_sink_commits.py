"""A sink commits only records that its destination has confirmed."""

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from ottla.client import RecordColumns
from ottla.connect import Bad, Batch, Record, Sink
from ottla.connect.tasks.sink import group_cluster
from ottla.connect.tasks.sink.group_cluster import GroupCluster
from ottla.connect.tasks.sink.group_inputs import BatchReader
from ottla.connect.tasks.sink.task import SinkTask
from ottla.connect.testing.memory_cluster import MemoryCluster, MemoryInputs
from tests.client.time_limit import limited

Place = tuple[str, int]


class Member:
    """A member of the sink's group, with two partitions. It reads two batches."""

    def __init__(self) -> None:
        self.assignment = frozenset({("t", 0), ("t", 1)})
        self.committed: dict[Place, int] = {}
        self.asked: tuple[int, float] | None = None
        self.requests = 0  # for another list, after which the partitions of the last one may move to other members

    async def column_batches(
        self, count: int, linger_s: float, max_bytes: int
    ) -> AsyncIterator[list[RecordColumns[bytes, bytes]]]:
        self.asked = count, linger_s
        for offset in (0, 1):
            self.requests += 1
            yield [RecordColumns("t", partition, [offset], [0], [None], [b"x"], [()]) for partition in (0, 1)]
        await asyncio.Event().wait()

    async def commit(self, commits: Mapping[Place, tuple[int, str]]) -> None:
        self.committed.update({key: offset for key, (offset, _) in commits.items()})


@pytest.fixture(autouse=True)
def commit_to_member(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(group_cluster, "commit_with_metadata", Member.commit)
    monkeypatch.setattr(group_cluster, "topic_id_of", lambda *_: "id")


class Slow(Sink):
    """Confirms a batch when the test says so."""

    def __init__(self) -> None:
        self.writes: asyncio.Queue[tuple[Batch, asyncio.Future[None]]] = asyncio.Queue()

    async def write(self, batch: Batch) -> None:
        confirmed = asyncio.get_running_loop().create_future()
        self.writes.put_nowait((batch, confirmed))
        await confirmed


def begin(sink: Slow, member: Member) -> "asyncio.Task[None]":
    @asynccontextmanager
    async def join(opened: Sink) -> AsyncIterator[MemoryInputs]:
        cluster = MemoryCluster([Record("t", partition=number, offset=1) for number in (0, 1)])
        async with MemoryInputs(opened, cluster, 1).join(opened) as inputs:
            inputs.read, cluster.commit = (
                BatchReader(member, opened).read,
                GroupCluster(SimpleNamespace(cluster=SimpleNamespace(latest=None)), member, "", "", None).commit,
            )
            yield inputs

    async def write_dead_letters(bad: list[Bad]) -> None:
        raise AssertionError(bad)

    return asyncio.create_task(SinkTask(sink, join, write_dead_letters).run())


@pytest.mark.parametrize("is_confirmed", [True, False])
@limited
async def test_ctrl_c_waits_for_the_destination_and_commits_what_it_confirms(
    is_confirmed: bool, caplog: pytest.LogCaptureFixture
) -> None:
    sink, member = Slow(), Member()
    task = begin(sink, member)
    _, confirmed = await sink.writes.get()
    task.cancel()
    for _ in range(10):
        await asyncio.sleep(0)
    assert (task.done(), member.committed) == (False, {})
    if is_confirmed:
        confirmed.set_result(None)
    else:
        confirmed.set_exception(ConnectionError("gone"))
    await asyncio.wait([task])
    assert sink.writes.empty(), "a failed write is not tried again"
    assert member.committed == ({("t", 0): 1, ("t", 1): 1} if is_confirmed else {})
    assert ("The last batch is not committed" in caplog.text) != is_confirmed


@limited
async def test_a_partition_that_another_member_gets_is_not_committed_any_more() -> None:
    sink, member = Slow(), Member()
    task = begin(sink, member)
    _, confirmed = await sink.writes.get()
    member.assignment = frozenset({("t", 0)})  # the other one reads partition 1 from the last commit on
    confirmed.set_result(None)
    batch, last = await sink.writes.get()
    assert member.committed == {("t", 0): 1}
    assert [(record.partition, record.offset) for record in batch] == [(0, 1)], "nor is it written"
    last.set_result(None)
    task.cancel()
    await asyncio.wait([task])


@limited
async def test_a_batch_ends_by_its_size_or_by_the_clock() -> None:
    sink, member = Slow(), Member()
    sink.batch_records, sink.batch_s, sink.batch_bytes = 7, 3.0, 1
    task = begin(sink, member)
    for _ in range(4):
        batch, confirmed = await sink.writes.get()
        assert len(batch) == 1
        confirmed.set_result(None)
    task.cancel()
    await asyncio.wait([task])
    assert member.asked == (7, 3.0), "the consumer waits no longer than this for more records"


@limited
async def test_no_partition_is_given_up_while_its_records_are_written() -> None:
    sink, member = Slow(), Member()
    task = begin(sink, member)
    for requests in (1, 2):
        _, confirmed = await sink.writes.get()
        for _ in range(20):
            await asyncio.sleep(0)
        assert member.requests == requests
        confirmed.set_result(None)
    task.cancel()
    await asyncio.wait([task])
