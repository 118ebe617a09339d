"""Copying a log: from followers first, and complete in spite of changes meanwhile."""

from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from ottla.backup.locations import DirectoryLocation
from ottla.backup.log_copier import LogCopier, ReadThrottle, TopicGone
from ottla.client.errors import RequestFailed
from ottla.common.progress import Bar
from ottla.log.batch.batch_builder import BatchBuilder
from ottla.log.batch.records import stamp
from ottla.log.model import TopicIdPartition
from ottla.protocol.backups import DescribedLog, LogRead, ReadLogRequest
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.metadata import PartitionMetadata
from tests.log.builders import HandClock

END = 6
Answer = Callable[[ReadLogRequest], tuple[LogRead, memoryview]]


def stored(offset: int) -> bytearray:
    builder = BatchBuilder()
    builder.append(None, b"%d" % offset, timestamp_ms=1)
    data = bytearray(builder.build())
    stamp(data, offset, 0)
    return data


def healthy(request: ReadLogRequest) -> tuple[LogRead, memoryview]:
    """Answer with two batches at a time."""
    end = min(request.offset + 2, request.end)
    return LogRead(END), memoryview(b"".join(stored(offset) for offset in range(request.offset, end)))


def damaged(request: ReadLogRequest) -> tuple[LogRead, memoryview]:
    data = stored(request.offset)
    data[-1] ^= 1
    return LogRead(END), memoryview(data)


def behind(request: ReadLogRequest) -> tuple[LogRead, memoryview]:
    return LogRead(0), memoryview(b"")


def refusing(error: ErrorCode) -> Answer:
    def refuse(request: ReadLogRequest) -> Any:
        raise RequestFailed(error, "no")

    return refuse


class World:
    """Nodes 1 (the leader), 2 and 3 have the log."""

    def __init__(self, *responses: Answer) -> None:
        self.responses = dict(enumerate(responses, 1))
        self.asked: list[int] = []
        state = PartitionMetadata(0, 1, 0, 0, (1, 2, 3), (1, 2, 3))
        self.topics: dict[str, Any] = {"id": SimpleNamespace(name="t", partitions=(state,))}
        self.start = 0

    async def ask(self, node: int, request: ReadLogRequest, kind: type) -> tuple[LogRead, memoryview]:
        self.asked.append(node)
        return self.responses[node](request)

    async def refresh(self) -> None:
        pass

    async def describe_logs(self, places: list[TopicIdPartition]) -> dict[TopicIdPartition, DescribedLog]:
        return {place: DescribedLog("id", 0, 0, start=self.start, end=END) for place in places if self.topics}


def copier(world: Any, directory: Path) -> LogCopier:
    clock = HandClock()
    return LogCopier(world, DirectoryLocation(directory), {}, clock, ReadThrottle(clock, None), Bar())


LOG = DescribedLog("id", 0, 0, end=END)


@pytest.mark.parametrize(
    ("answers", "asked"),
    [
        ((healthy, healthy, healthy), [2, 2, 2]),
        ((healthy, damaged, healthy), [2, 3] * 3),
        ((healthy, behind, refusing(ErrorCode.KAFKA_STORAGE_ERROR)), [2, 3, 1] * 3),
    ],
)
async def test_the_leader_is_asked_last(answers: tuple[Answer, ...], asked: list[int], tmp_path: Path) -> None:
    world = World(*answers)
    copy = await copier(world, tmp_path).copy(LOG, None)
    assert world.asked == asked
    assert [(part.start, part.end) for part in copy.parts] == [(0, END)]
    content = (tmp_path / copy.parts[0].name).read_bytes()
    assert content == b"".join(stored(offset) for offset in range(END))


async def test_retention_may_delete_the_beginning_meanwhile(tmp_path: Path, capsys) -> None:
    world = World(healthy)

    def shortened(request: ReadLogRequest) -> tuple[LogRead, memoryview]:
        if request.offset >= 4:
            return healthy(request)
        world.start = 4
        raise RequestFailed(ErrorCode.OFFSET_OUT_OF_RANGE, "the log starts at 4")

    world.responses = dict.fromkeys((1, 2, 3), shortened)
    copy = await copier(world, tmp_path).copy(LOG, None)
    assert (copy.start, copy.end, [part.start for part in copy.parts]) == (4, END, [4])
    assert "the backup lacks offsets 0 to 3 of t-0" in capsys.readouterr().err


async def test_all_of_it_may_be_deleted_meanwhile(tmp_path: Path) -> None:
    world = World(*[refusing(ErrorCode.OFFSET_OUT_OF_RANGE)] * 3)
    world.start = END + 5
    copy = await copier(world, tmp_path).copy(LOG, None)
    assert (copy.start, copy.end, copy.parts) == (END, END, ())


async def test_the_topic_may_be_deleted_meanwhile(tmp_path: Path) -> None:
    world = World(*[refusing(ErrorCode.UNKNOWN_TOPIC_ID)] * 3)

    async def refresh() -> None:
        world.topics.clear()

    world.refresh = refresh  # type: ignore[method-assign]
    with pytest.raises(TopicGone):
        await copier(world, tmp_path).copy(LOG, None)


async def test_a_limit_spreads_the_reads(monkeypatch: pytest.MonkeyPatch) -> None:
    clock, waits = HandClock(), list[float]()

    async def sleep(seconds: float) -> None:
        waits.append(seconds)

    monkeypatch.setattr("ottla.backup.log_copier.asyncio.sleep", sleep)
    pace = ReadThrottle(clock, 1000)
    for size in (500, 1000):
        await pace.read(size)
    assert waits == [0.5, 1.5], "nobody has waited in between, so that the second read is later by both"
