"""The cache shares downloads, keeps to its size, and lets every reader advance."""

import asyncio

import pytest

from ottla.log.environment.page_cache import ReadPending
from ottla.log.errors import RemoteUnavailable
from ottla.log.remote.block_cache import DOWNLOADS_MAX, FAILED_S, IDLE_S, UNREAD_S, BlockCache
from tests.simulation.loop import SimulatedLoop


class Readers:
    """A cache in virtual time. A download takes a second, and returns its key."""

    def __init__(self, bytes_max):
        self.sizes, self.downloads, self.error = [0], [], None
        self.cache = BlockCache(bytes_max, asyncio.get_running_loop().time, self.sizes.append)

    def download(self, key):
        async def download():
            self.downloads.append(key)
            await asyncio.sleep(1)
            if self.error is not None:
                raise self.error
            return key

        return download

    def begin(self, key, size=10):
        with pytest.raises(ReadPending):
            self.cache.get(key, size, self.download(key))

    async def read(self, key, size=10):
        while True:
            try:
                return self.cache.get(key, size, self.download(key))
            except ReadPending as pending:
                pending.call_when_ready((ready := asyncio.Event()).set)
            await ready.wait()


def with_cache(bytes_max):
    """Let a test run in virtual time, with Readers of a cache of this size."""

    def decorate(story):
        async def run():
            readers = Readers(bytes_max)
            async with asyncio.timeout(1_000):
                await story(readers)
            await readers.cache.close()

        def test():
            loop = SimulatedLoop(1)
            loop.run_until_complete(loop.spawn("", run()))
            assert not loop.problems
            loop.dispose()

        return test

    return decorate


@with_cache(100)
async def test_readers_share_a_download_that_outlives_them(readers):
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(readers.read("a"), 0.5)
    assert await asyncio.gather(readers.read("a"), readers.read("a")) == ["a", "a"]
    assert readers.downloads == ["a"]


@with_cache(30)
async def test_many_readers_advance_in_turn_within_the_size(readers):
    assert await asyncio.gather(*map(readers.read, range(50))) == list(range(50))
    assert (readers.downloads, max(readers.sizes)) == (list(range(50)), 30)


@with_cache(10_000)
async def test_downloads_are_limited(readers):
    for key in range(100):
        readers.begin(key)
    await asyncio.sleep(0.5)
    assert len(readers.downloads) == DOWNLOADS_MAX


@with_cache(20)
async def test_the_least_recently_read_block_is_displaced(readers):
    for key in "abacab":
        await readers.read(key)
    assert readers.downloads == list("abcb")


@with_cache(10)
async def test_an_unread_block_stays_for_a_while_but_not_for_ever(readers):
    readers.begin("abandoned")
    reading = asyncio.create_task(readers.read("next"))
    await asyncio.sleep(UNREAD_S)
    assert readers.downloads == ["abandoned"]
    assert await reading == "next"


@with_cache(10)
async def test_a_block_larger_than_the_cache_is_read_alone(readers):
    assert await asyncio.gather(readers.read("a"), readers.read("large", 50), readers.read("b")) == ["a", "large", "b"]
    assert max(readers.sizes) == 50


@with_cache(40)
async def test_reading_ahead_takes_half_at_most_and_gives_way_to_readers(readers):
    assert [readers.cache.read_ahead(key, 10, readers.download(key)) for key in "abc"] == [True, True, False]
    await asyncio.sleep(2)
    readers.begin("needed", 40)
    await asyncio.sleep(0.1)
    assert readers.downloads == ["a", "b", "needed"]


@with_cache(100)
async def test_an_error_is_kept_for_a_while_and_holds_no_memory(readers):
    for readers.error in (RemoteUnavailable("down"), ValueError("down")):
        before = len(readers.downloads)
        for _ in range(3):
            with pytest.raises(RemoteUnavailable, match="down"):
                await readers.read("a")
        assert (len(readers.downloads), readers.sizes[-1]) == (before + 1, 0)
        await asyncio.sleep(FAILED_S + 0.1)
    readers.error = None
    assert await readers.read("a") == "a"


@with_cache(100)
async def test_an_idle_cache_frees_its_memory(readers):
    await readers.read("a")
    readers.begin("b")
    await asyncio.sleep(2 * IDLE_S + 2)
    assert (max(readers.sizes), readers.sizes[-1], "a" in readers.cache) == (20, 0, False)
