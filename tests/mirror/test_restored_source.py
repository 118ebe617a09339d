"""A source that is restored from a snapshot of its disks uses its leader epochs again, and the mirror notices."""

import asyncio
from contextlib import closing, suppress
from functools import partial

import pytest

from ottla.mirror import copier
from ottla.mirror.kafka_client import SourceUnavailable
from ottla.mirror.settings import MirrorSettings
from ottla.mirror.source import SourceCluster
from ottla.mirror.transactions import abort_transactions

from .sites import Site, Sites, two_sites

pytestmark = pytest.mark.slow


async def snapshot(site: Site):
    await site.cluster.stop("b1")
    disk = site.cluster.members["b1"].storage.copy()
    await site.start()
    return disk


async def restore(site: Site, disk) -> None:
    site.kill()
    site.cluster.members["b1"].storage = disk
    await site.start()


async def abort(site: Site, topic: str, value: bytes) -> None:
    with suppress(InterruptedError):
        async with site.client.transaction("aborts") as transaction:
            await transaction.send(topic, value, partition=0)
            await transaction.flush()
            raise InterruptedError


async def resync(s: Sites, forks: dict[str, int]) -> dict[str, list]:
    """Expect that these topics stop at these offsets, and are equal after a resync. Returns the saved values."""
    await s.b.next_cut()
    stopped = {each.topic: each.problem for each in (await s.b.report()).topics if each.problem}
    problem = "the source has lost its records from offset {} on, and they may exist only here"
    assert stopped == {name: problem.format(fork) for name, fork in forks.items()}
    await s.b.resync()
    await s.b.next_cut()
    for name in forks:
        assert await s.b.records(name) == await s.a.records(name)
    return {name.rpartition(".")[2]: await s.b.values(name) for name in await s.b.saved()}


@pytest.mark.parametrize("is_running", [False, True], ids=["restarted", "running"])
def test_a_resync_saves_all_that_a_restored_source_has_lost(is_running: bool) -> None:
    # By topic, how many records it has before the snapshot, loses, and gets after the restore.
    counts = {"shorter": (1, 2, 1), "equal": (2, 1, 1), "longer": (30, 21, 25), "whole": (0, 3, 3), "same": (2, 0, 2)}

    async def send(site: Site, phase: int, value: bytes) -> None:
        for name, each in counts.items():
            await site.send(name, *[value * 100] * each[phase])

    async def story(s: Sites) -> None:
        for name in counts:
            await s.a.admin.create_topic(name, 1)
        await send(s.a, 0, b"kept")
        disk = await snapshot(s.a)
        await send(s.a, 1, b"lost")
        running = s.mirror()
        await s.b.next_cut()
        running.pause() if is_running else running.kill()
        await asyncio.sleep(1)  # its last fetch is answered, so that no request fails
        await restore(s.a, disk)
        await send(s.a, 2, b"new!")
        if is_running:
            running.resume()
            await s.b.until_named("equal-0 is stopped")
            running.kill()  # its client waits for metadata that the source has lost
        s.mirror()
        saved = await resync(s, {name: kept for name, (kept, lost, _) in counts.items() if lost})
        assert saved == {name: [b"lost" * 100] * lost for name, (_, lost, _) in counts.items() if lost}
        assert await s.b.records("same") == await s.a.records("same")

    two_sites(story)


def test_transactions_that_end_differently_in_a_restored_source_are_noticed() -> None:
    async def story(s: Sites) -> None:
        for name in ("open", "aborted"):
            await s.a.admin.create_topic(name, 1)
            await s.a.send(name, b"kept")
        async with s.a.client.transaction("open") as transaction:
            await transaction.send("open", b"committed only here")
            await transaction.flush()
            await s.a.send("open", b"equal")
            disk = await snapshot(s.a)
        await abort(s.a, "aborted", b"aborted")
        running = s.mirror()
        await s.b.next_cut()
        running.kill()
        await restore(s.a, disk)
        assert await abort_transactions(s.a.client) == ["open"]
        await s.a.send("aborted", b"in place of the batch", b"in place of the marker")
        s.mirror()
        assert await resync(s, {"open": 1, "aborted": 1}) == {"open": [b"committed only here", b"equal"]}

    two_sites(story)


def test_equal_logs_do_not_stop_and_share_the_fetches(monkeypatch: pytest.MonkeyPatch) -> None:
    fetches, fetch = [], copier._Fetcher._fetch_again
    monkeypatch.setattr(copier._Fetcher, "_fetch_again", lambda *arguments: fetches.append(1) or fetch(*arguments))

    async def story(s: Sites) -> None:
        async def is_compacted() -> bool:
            await s.a.send("compacted", b"new", key=b"k")
            return b"oldk" not in await s.a.values("compacted")

        await s.a.admin.create_topic("compacted", 1, config={"cleanup.policy": "compact", "segment.ms": 1_000})
        await s.a.admin.create_topic("t", 20)
        async with s.a.client.producer() as producer:
            await asyncio.gather(*(producer.send("compacted", b"old" + key, key=key) for key in (b"other", b"k")))
            for number in range(20):
                await producer.send("t", b"plain", partition=number)
        await s.a.transact("w", "t", b"committed")
        await abort(s.a, "t", bytes(range(256)) * 100)
        running = s.mirror()
        await s.b.next_cut()
        assert not fetches
        running.kill()
        await s.a.until(is_compacted, "compacted")
        await s.a.admin.delete_records("t", {1: 1})
        s.mirror()
        await s.b.next_cut()
        assert 0 < len(fetches) < 10
        fetches.clear()
        await s.a.send("t", b"more")
        await s.b.next_cut()
        assert (fetches, await s.b.problems()) == ([], "")
        assert await s.b.records("t") == await s.a.records("t")

    two_sites(story, log_cleaner_backoff_ms=500)


def test_a_restart_between_two_fetches_is_reported() -> None:
    async def story(s: Sites) -> None:
        with closing(SourceCluster(MirrorSettings(source=s.a.kafka), s.a.client.cluster.rng)) as source:
            await source.refresh()
            ask = partial(source.kafka.ask, 1, "api_versions", 0, reports_loss=True)
            await s.a.cluster.stop("b1")
            await s.a.start()
            with pytest.raises(SourceUnavailable, match="closed"):
                await ask()
            await ask()

    two_sites(story)
