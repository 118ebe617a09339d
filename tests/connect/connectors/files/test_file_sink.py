"""The sink for files writes every line exactly once."""

import shutil
from functools import partial
from pathlib import Path

import pytest

from ottla.connect import Bad, Batch, CheckpointConflict, Record
from ottla.connect.connectors.files import FileSink, sink as file_sink
from ottla.connect.connectors.rows import line_of
from ottla.connect.settings import configured
from ottla.connect.testing import check_sink, memory_cluster
from tests.connect.driven import Driven


async def test_a_killed_sink_loses_and_repeats_nothing(tmp_path: Path) -> None:
    directory = tmp_path / "out"

    def make() -> FileSink:
        made = configured(FileSink, {"directory": str(directory)})
        assert isinstance(made, FileSink)
        return made

    async def read() -> dict[str, str]:
        found = {path.name: path.read_text() for path in directory.glob("*.jsonl")}
        shutil.rmtree(directory)
        return found

    records = [Record("a/b", {"n": number}, partition=number % 2) for number in range(6)]
    found = await check_sink(make, records, read)
    assert found["a%2Fb-1.jsonl"].splitlines() == [f'{{"n":{number}}}' for number in (1, 3, 5)]
    assert found.keys() == {"a%2Fb-0.jsonl", "a%2Fb-1.jsonl"}


async def test_routed_dropped_and_multiplied_records_are_written_once(tmp_path, monkeypatch):
    def route(record):
        return [Record(f"day{int(record.value) % 2}", record.value)] * (int(record.value) % 3)

    async def read():
        found = {path.name: path.read_text().split() for path in tmp_path.glob("out/*.jsonl")}
        shutil.rmtree(tmp_path / "out")
        return found

    def make():
        return configured(FileSink, {"directory": str(tmp_path / "out")})

    monkeypatch.setattr(memory_cluster, "SinkTask", partial(memory_cluster.SinkTask, transform=route))
    expected = {"day0-0.jsonl": ["2", "2", "4"], "day1-0.jsonl": ["1", "5", "5"]}
    await check_sink(make, [Record("t", number) for number in range(6)], read, every=3, expected=expected)


def opened(directory):
    sink = Driven(configured(FileSink, {"directory": str(directory)}))
    sink.open()
    return sink


def batch(partition, *offsets):
    return Batch(Record("t", b"%d" % offset, partition=partition, offset=offset) for offset in offsets)


async def test_two_processes_share_a_directory(tmp_path):
    first, second = opened(tmp_path), opened(tmp_path)
    await first.write(batch(0, 0))
    await second.write(batch(1, 0))
    assert await first.offsets([("t", 0), ("t", 1)]) == {("t", 0): 1, ("t", 1): 1}
    await second.write(batch(1, 1))  # after it has lost the partition
    with pytest.raises(CheckpointConflict):
        await first.write(batch(1, 1, 2))
    assert (tmp_path / "t-1.jsonl").read_text() == "0\n1\n"


async def test_a_new_file_follows_one_that_is_gone(tmp_path, monkeypatch):
    sink, path = opened(tmp_path), tmp_path / "t-0.jsonl"
    await sink.write(batch(0, 0, 1))
    path.unlink()
    append = file_sink.append_to_file
    with monkeypatch.context() as patch:
        patch.setattr(file_sink, "append_to_file", lambda *arguments: append(*arguments) / 0)  # a crash after the write
        with pytest.raises(ZeroDivisionError):
            await sink.write(batch(0, 2))
    await opened(tmp_path).write(batch(0, 2))
    assert path.read_text() == "2\n"


def test_a_deeply_nested_value_of_several_lines_is_a_bad_record() -> None:
    with pytest.raises(Bad, match="nested too deeply"):
        line_of(Record("t", b"[\n" * 1_000_000 + b"]" * 1_000_000))
