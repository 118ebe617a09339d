"""Non-blocking reads of the system's files."""

import asyncio
import errno
import os
from contextlib import closing

import pytest

from ottla.log.environment import page_cache, system_file
from ottla.log.environment.page_cache import CHUNK_BYTES, PageLoader, ReadPending
from ottla.log.environment.storage import SystemStorage
from ottla.log.environment.system_file import SystemFile
from tests.helpers.calls import counted_calls
from tests.helpers.eviction import evict

DATA = os.urandom(16 * CHUNK_BYTES)


@pytest.fixture
def file(tmp_path):
    (tmp_path / "records").write_bytes(DATA)
    with closing(SystemStorage().open(tmp_path / "records")) as opened:
        yield opened


@pytest.fixture
def loader():
    return PageLoader(asyncio.to_thread)


async def until_idle(loader):
    while loader.loads:
        await asyncio.sleep(0.001)


async def test_cached_bytes_need_no_load(file, loader):
    with counted_calls() as calls:
        assert loader.attempt(file.read, 5, 1000) == DATA[5:1005]
    assert (calls["read_resident"], calls["is_resident"]) == (1, 0 if hasattr(os, "RWF_NOWAIT") else 1)
    assert loader.attempt(file.read, len(DATA) - 3, 1000) == DATA[-3:]
    assert loader.attempt(file.read, len(DATA), 1000) == b""
    assert loader.attempt(file.piece, 7, CHUNK_BYTES).read() == DATA[7 : CHUNK_BYTES + 7]
    assert loader.loaded_bytes == 0


@pytest.mark.parametrize("way", ["read", "piece"])
async def test_a_hole_in_the_cache_is_loaded_in_a_thread(file, loader, way):
    evict(file, 8 * CHUNK_BYTES, 8 * CHUNK_BYTES)
    with pytest.raises(ReadPending):
        loader.attempt(getattr(file, way), 5, 9 * CHUNK_BYTES)
    assert await loader.read(file.read, 5, 9 * CHUNK_BYTES) == DATA[5 : 9 * CHUNK_BYTES + 5]
    await until_idle(loader)
    assert file.is_cached(0, len(DATA))  # the rest was read ahead


@pytest.mark.interpreted
async def test_a_sequential_reader_that_is_slower_than_the_disk_misses_once(file, loader, monkeypatch):
    monkeypatch.setattr(SystemFile, "load", lambda _, start, size: not loaded.update(range(start, start + size, 4096)))
    monkeypatch.setattr(SystemFile, "is_cached", lambda _, start, size: loaded >= {*range(start, start + size, 4096)})
    loaded = set()  # the kernel's own read-ahead would hide ours
    for position in range(0, len(DATA), CHUNK_BYTES):
        await loader.read(file.piece, position, CHUNK_BYTES)
        await until_idle(loader)
    assert (loader.misses, loader.loaded_bytes) == (1, len(DATA))


async def test_a_load_keeps_a_closed_file_open(file, loader):
    evict(file)
    with pytest.raises(ReadPending):
        loader.attempt(file.piece, 0, CHUNK_BYTES)
    file.close()
    await until_idle(loader)
    await asyncio.get_running_loop().shutdown_default_executor()
    assert (file.descriptor, len(loader._failures)) == (-1, 0)


async def test_a_file_system_that_reports_nothing_as_cached(file, loader, monkeypatch):
    monkeypatch.setattr(page_cache, "_NOWAIT", None)
    monkeypatch.setattr(system_file, "is_resident", lambda *_: False)
    file.append(b"recent")
    assert loader.attempt(file.read, len(DATA), 6) == b"recent"
    assert await loader.read(file.read, 5, 10) == DATA[5:15]
    assert loader.attempt(file.read, 500, 10) == DATA[500:510]
    assert loader.misses == 1


@pytest.mark.interpreted
async def test_a_bad_sector_fails_only_its_readers(file, loader, monkeypatch):
    def load(_, position, size):
        if position <= 50_000 < position + size:
            raise OSError(errno.EIO, "bad sector")
        return False

    monkeypatch.setattr(SystemFile, "load", load)
    monkeypatch.setattr(SystemFile, "is_cached", lambda *_: False)
    with pytest.raises(OSError, match="bad sector"):
        await loader.read(file.piece, 40_000, 40_000)
    assert (await loader.read(file.piece, 0, 40_000)).read() == DATA[:40_000]
