"""The files of a key index give what a sorted list gives, or are recognized as damaged."""

from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from ottla.log.environment.storage import SystemStorage
from ottla.log.segment import key_runs
from ottla.log.segment.key_entries import ENTRY, digest_of
from ottla.log.segment.key_runs import (
    DamagedRun,
    KeyRun,
    RunExtent,
    RunSearch,
    merged_extent,
    merged_pieces,
    read_pieces,
    read_run,
    write_run,
)

STORAGE = SystemStorage()


def written(path: Path, keys: list[int], start: int = 0) -> KeyRun:
    entries = sorted(ENTRY.pack(digest_of(b"%d" % key), offset, 0) for offset, key in enumerate(keys, start))
    list(
        write_run(
            STORAGE,
            path,
            map(b"".join, [entries[:7], entries[7:]]),
            RunExtent(start, start + len(keys), 1, len(keys), 0, -1, 1),
        )
    )
    return read_run(STORAGE, path)


@pytest.mark.parametrize("count", [0, 1, 80, 81, 1000])
def test_a_merged_run_finds_each_key(seed: int, count: int, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(key_runs, "BLOCKS_AT_ONCE", 2)
    rng = Random(seed + count)
    keys = [rng.choice([0, rng.randrange(200)]) for _ in range(count)]  # one key has half of them
    runs = [written(tmp_path / "a", keys[: count // 3]), written(tmp_path / "b", keys[count // 3 :], count // 3)]
    list(write_run(STORAGE, tmp_path / "c", merged_pieces(STORAGE, runs), merged_extent(runs)))
    with closing(STORAGE.open(tmp_path / "c")) as file:
        search = RunSearch(read_run(STORAGE, tmp_path / "c"), file)
        for key in range(201):
            digest, offsets, limit = digest_of(b"%d" % key), [at for at in range(count) if keys[at] == key], count // 2
            assert [each.offset for each in search.since(digest, limit)] == [at for at in offsets if at >= limit]
            found = search.before(digest, limit)
            assert (found and found.offset) == max((at for at in offsets if at < limit), default=None)


def test_a_lookup_reads_few_blocks(tmp_path: Path) -> None:
    run, reads = written(tmp_path / "a", list(range(40_000))), []

    class Counting:
        def read(self, *extent: int) -> bytes:
            reads.append(extent)
            return file.read(*extent)

    with closing(STORAGE.open(run.path)) as file:
        for key in range(200):
            assert RunSearch(run, Counting()).before(digest_of(b"%d" % key), 40_000) == (key, 0)
    assert len(reads) < 200 * 3  # bisection of 500 blocks would need nine each


def test_each_changed_byte_each_shorter_file_and_another_name_is_damage(tmp_path: Path) -> None:
    path = written(tmp_path / "a", list(range(90))).path
    data = path.read_bytes()
    variants = [data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :] for at in range(0, len(data), 3)]
    for name, content in [("b", data), *(("a", each) for each in [*variants, b"", data[:-1], data[:2004]])]:
        (tmp_path / name).write_bytes(content)
        with pytest.raises(DamagedRun):
            list(read_pieces(STORAGE, read_run(STORAGE, tmp_path / name)))
