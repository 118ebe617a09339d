"""The contract of RemoteStore, for every implementation, and what is particular to each."""

import asyncio
import contextlib
import os
import threading
import uuid
from pathlib import Path

import pytest
from aiohttp import web

from ottla.common.clock import SystemClock
from ottla.common.randomness import SystemRandomSource
from ottla.log.environment.storage import SystemStorage
from ottla.log.remote.directory_store import ABANDONED_MS, INCOMPLETE, DirectoryStore
from ottla.objects.access import StoreThreads
from ottla.objects.store import AccessDenied, ObjectExists, ObjectMissing, StoreError, list_all
from tests.log.builders import HandClock
from tests.log.remote import servers
from tests.simulation.crashing_storage import CrashingStorage, PowerCut, SeededRandomSource
from tests.simulation.remote_store import SimulatedStore, StoreFaults

ROOT = Path("/mount/store")
BUCKETS = ["moto", pytest.param("seaweedfs", marks=pytest.mark.nightly)]


@pytest.fixture(scope="module")
def moto():
    with servers.moto() as endpoint:
        yield endpoint


@pytest.fixture(scope="module")
def seaweedfs(tmp_path_factory):
    with servers.seaweedfs(tmp_path_factory.mktemp("weed")) as endpoint:
        yield endpoint


@pytest.fixture
def threads():
    yield (started := StoreThreads())
    started.stop()


async def inline(call):
    return call()


def on_disk(storage, clock=None):
    return DirectoryStore(ROOT, storage, inline, clock or HandClock(), SystemRandomSource())


def in_bucket(endpoint, threads, bucket=servers.BUCKET, keys=servers.KEYS):
    module = pytest.importorskip("ottla.objects.bucket_store", reason="obstore is not installed")
    return module.BucketStore(
        module.Bucket(f"s3://{bucket}/{uuid.uuid4()}", lambda: keys, endpoint=endpoint, region=servers.REGION), threads
    )


@pytest.fixture(params=["directory", "simulated disk", "simulated", *BUCKETS])
def store(request, tmp_path, threads):
    if request.param == "directory":
        return DirectoryStore(tmp_path, SystemStorage(), threads, SystemClock(), SystemRandomSource())
    if request.param == "simulated disk":
        (storage := CrashingStorage()).mkdir(ROOT)
        return on_disk(storage)
    if request.param == "simulated":
        (simulated := SimulatedStore()).faults = StoreFaults(delay_s=(0.001, 0.002))
        return simulated
    return in_bucket(request.getfixturevalue(request.param), threads)


async def names(store, folder="", after="", limit=1000):
    return [each.name for each in await store.list(folder, after, limit)]


# --- the contract -----------------------------------------------------------------------------------------------------


async def test_ranges_are_read(store):
    await store.create("a/b", [b"0123", memoryview(b"456"), bytearray(b"789")])
    await store.create("a/empty", [b""])
    for position, size in [(0, None), (3, None), (0, 10), (2, 3), (8, 100), (10, 1), (10, None), (50, 5), (4, 0)]:
        assert await store.read("a/b", position, size) == b"0123456789"[position:][:size], (position, size)
    assert await store.read("a/empty") == await store.read("a/empty", 0, 100) == b""
    for name in ("a/c", "a", "b/c", "a/b/c"):
        with pytest.raises(ObjectMissing):
            await store.read(name, 0, 5)


async def test_of_several_writers_of_a_name_one_succeeds(store):
    await store.create("first", [b"old"])
    with pytest.raises(ObjectExists):
        await store.create("first", [b"new"])
    assert await store.read("first") == b"old"
    results = await asyncio.gather(*(store.create("a/b", [b"%d" % n] * 9) for n in range(4)), return_exceptions=True)
    assert sum(isinstance(each, ObjectExists) for each in results) == 3
    assert await store.read("a/b") == b"%d" % results.index(None) * 9


async def test_a_listing_is_sorted_and_begins_after_a_name(store, monkeypatch):
    assert await names(store) == []
    everything = ["t/1/01-x", "t/1/02-a", "t/1/02-b", "t/10/01-x", "t/2/01-x", "tt/1/01-x", "u"]
    for name in reversed(everything):
        await store.create(name, [name.encode()])
    assert await store.list("") == [(name, len(name)) for name in everything]
    for folder in ("", "t/", "t/1/", "none/"):
        for after in (f"{folder}0", "t/1/02", "t/1/02-a", "t/1/03"):
            if after.startswith(folder):
                expected = [name for name in everything if name.startswith(folder) and name > after]
                assert await names(store, folder, after, 3) == expected[:3], (folder, after)
    monkeypatch.setattr("ottla.objects.store.PAGE", 2)
    assert [each.name async for each in list_all(store, "t/")] == everything[:5]


async def test_deleting_a_missing_object_is_no_error(store):
    for name in ("t/1/a", "t/1/b", "t/2/a"):
        await store.create(name, [b"x"])
    await store.delete([])
    await store.delete(["t/1/a", "t/1/none", "none/a", "t/2/a"])
    assert await names(store) == ["t/1/b"]
    await store.create("t/2/a", [b"y"])
    assert await store.read("t/2/a") == b"y"


async def test_bad_names_are_refused(store):
    for name in ("", "/a", "a/", "a//b", "../a", "a/./b", f"{INCOMPLETE}/a", "a\n"):
        for request in (store.read(name), store.create(name, [b"x"]), store.delete([name])):
            with pytest.raises(StoreError, match="cannot be the name"):
                await request
    with pytest.raises(StoreError, match="cannot be the name"):
        await store.list("a")


# --- directories ------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("crash", range(4))
async def test_after_a_power_cut_an_object_is_whole_or_missing(crash):
    is_done, change = False, 0
    while not is_done:
        storage, change = CrashingStorage(holes=True), change + 1
        storage.cut_power_at(change)
        with contextlib.suppress(PowerCut):
            await on_disk(storage).create("t/1/a", [b"x" * 900, b"y"])
            is_done = True
        store = on_disk(storage.crash(SeededRandomSource(100 * crash + change)))
        await store.create("other", [b""])
        found = await store.list("t/")
        assert found == [("t/1/a", 901)] or (not found and not is_done)
        assert not found or await store.read("t/1/a") == b"x" * 900 + b"y"
    assert change > 10


async def test_an_object_that_is_reported_to_exist_is_durable():
    for change in range(1, 20):
        (storage := CrashingStorage()).cut_power_at(change)
        with contextlib.suppress(PowerCut):
            await on_disk(storage).create("t/1/a", [b"x"])
        storage = storage.kill()
        with contextlib.suppress(ObjectExists):
            await on_disk(storage).create("t/1/a", [b"x"])
        for crash in range(4):
            assert await on_disk(storage.crash(crash)).read("t/1/a") == b"x", change


async def test_a_deletion_is_durable_and_removes_empty_folders():
    for crash in range(8):
        store = on_disk(storage := CrashingStorage())
        for name in ("c/t/1/a", "c/u/1/a", "c/u/1/b"):
            await store.create(name, [b"x"])
        await store.delete(["c/t/1/a", "c/u/1/a"])
        storage = storage.crash(crash)
        assert (storage.listdir(ROOT / "c"), storage.listdir(ROOT / "c/u/1")) == (["u"], ["b"])


async def test_incomplete_files_are_not_listed_and_are_deleted_after_a_day():
    storage, clock = CrashingStorage(), HandClock()
    storage.now_ms = clock.now_ms
    await on_disk(storage, clock).create("a", [b"x"])
    storage.fail("write")
    with pytest.raises(StoreError, match="Input/output error"):
        await on_disk(storage, clock).create("b", [b"xx"])
    assert storage.listdir(ROOT / INCOMPLETE) == []
    storage.cut_power_at(2)
    with pytest.raises(PowerCut):
        await on_disk(storage, clock).create("b", [b"xx"])
    store = on_disk(storage := storage.kill(), clock)
    assert await names(store) == ["a"]
    assert len(storage.listdir(ROOT / INCOMPLETE)) == 1
    clock.seconds += ABANDONED_MS / 1000 + 1
    await store.create("c", [b"x"])
    assert storage.listdir(ROOT / INCOMPLETE) == []


async def test_a_write_survives_the_removal_of_its_empty_folder():
    storage = CrashingStorage()
    link, removed = storage.link, []

    def link_after_removal(source, target):
        if not removed:
            removed.append(storage.remove_if_empty(target.parent))
        link(source, target)

    storage.link = link_after_removal
    await on_disk(storage).create("t/a", [b"x"])
    assert (removed, await names(on_disk(storage))) == ([True], ["t/a"])


async def test_a_folder_sorts_as_the_names_within_it():
    store = on_disk(CrashingStorage())
    with pytest.raises(ObjectMissing):  # a directory that is not mounted does not look empty
        await store.list("")
    for name in (expected := ["a-b", "a/b", "a0"]):
        await store.create(name, [b""])
    assert (await names(store), await names(store, after="a-b")) == (expected, expected[1:])


# --- buckets ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", BUCKETS)
async def test_a_missing_bucket_looks_like_a_missing_object(kind, request, threads):
    simulated = SimulatedStore()
    simulated.has_bucket = False
    for store in (simulated, in_bucket(request.getfixturevalue(kind), threads, "missing")):
        with pytest.raises(ObjectMissing):
            await store.read("a")


@pytest.mark.nightly
async def test_a_wrong_secret_is_refused(seaweedfs, threads):
    with pytest.raises(AccessDenied):
        await in_bucket(seaweedfs, threads, keys=servers.KEYS | {"secret_access_key": "wrong"}).read("a")


async def test_a_write_is_one_request_and_no_error_shows_a_key(threads):
    requests = []

    async def respond(request):
        requests.append((request.method, request.query_string, len(await request.read())))
        if request.method == "PUT":
            return web.Response(headers={"ETag": '"1"'})
        return web.Response(status=403, text=f"<Error>{request.headers['Authorization'].split()[1]}</Error>")

    app = web.Application(client_max_size=1 << 30)
    app.router.add_route("*", "/{path:.*}", respond)
    await (runner := web.AppRunner(app)).setup()
    try:
        await web.TCPSite(runner, "127.0.0.1", 0).start()
        store = in_bucket(f"http://127.0.0.1:{runner.addresses[0][1]}", threads)
        await store.create("a", [os.urandom(1 << 20)] * 12)
        assert requests == [("PUT", "", 12 << 20)]
        with pytest.raises(AccessDenied, match=r"Credential=\*\*\*"):
            await store.read("a")
    finally:
        await runner.cleanup()


# --- threads ----------------------------------------------------------------------------------------------------------


async def test_calls_run_at_once_up_to_a_limit_and_a_cancelled_one_never_begins():
    threads, meeting, release, ran = StoreThreads(32), threading.Barrier(33), threading.Event(), []
    running = [threads(lambda: (meeting.wait(), release.wait())) for _ in range(32)]
    await asyncio.to_thread(meeting.wait)
    threads(lambda: ran.append("cancelled")).cancel()
    await asyncio.sleep(0)
    last = threads(lambda: ran.append("last"))
    release.set()
    await asyncio.gather(*running, last)
    threads.stop()
    assert ran == ["last"]


async def test_idle_threads_end_and_others_take_their_place(monkeypatch):
    monkeypatch.setattr("ottla.objects.access.IDLE_S", 0.001)
    threads = StoreThreads(1)
    for _ in range(3):
        await asyncio.to_thread((await threads(threading.current_thread)).join)


# --- the simulated store's faults -------------------------------------------------------------------------------------


async def test_the_simulated_store_has_the_faults_of_a_real_one():
    store = SimulatedStore()
    store.faults = StoreFaults(delay_s=(0.001, 0.002), late_s=0.01)
    for fault in ("fail", "lose", "late", "hang"):
        store.plan("create", fault)
        with pytest.raises(TimeoutError if fault == "hang" else StoreError):
            await asyncio.wait_for(store.create(fault, [b"content"]), 0.05 if fault == "hang" else None)
    assert await names(store) == ["late", "lose"]
    store.plan("read", "damage")
    assert await store.read("late") != b"content" == await store.read("late")
