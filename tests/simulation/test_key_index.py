"""The key index follows its log, and lookups and conditions hold through failovers, transactions and damage."""

import asyncio
import itertools
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from ottla.broker.keys import key_index
from ottla.broker.keys.key_index import KeyIndex, files_in
from ottla.client import NEW, Conflict, OttlaError
from ottla.client.client import connect
from ottla.client.cluster.metadata import Cluster
from ottla.common.scheduling import TurnLimit
from ottla.log.environment.storage import Storage

from .absent_replicas import COMPACTED, Scene, parts, play, replica_on
from .world import CLIENT, Member

pytestmark = pytest.mark.slow

INDEXED = {"key.index": True, "segment.bytes": 2000}


@pytest.fixture(autouse=True)
def _small_runs() -> Iterator[None]:
    with mock.patch.multiple(key_index, TAIL_ENTRIES=8, STALE_BYTES_MIN=4000):
        yield


def index_on(member: Member) -> KeyIndex:
    return parts(member).storage.key_indexes.of(replica_on(member))


def runs_on(member: Member) -> list[Path]:
    return files_in(member.storage, replica_on(member).log.directory)


def indexed_by(member: Member) -> int:
    return index_on(member)._context.indexed_records


async def fill(scene: Scene, rounds: range, keys: int = 10) -> None:
    async with scene.client.producer(compression="gzip") as producer:
        for number in rounds:
            await asyncio.gather(*(producer.send("t", b"%d" % number, key=b"k%d" % key) for key in range(keys)))
    await asyncio.sleep(1)


async def values(scene: Scene, key: str, **options: Any) -> list[bytes | None]:
    return [record.value for record in await scene.client.history("t", key, **options)]


async def value_of(scene: Scene, key: str, **options: Any) -> bytes | None:
    found = await scene.client.get("t", key, **options)
    return None if found is None else found.value


def numbers(rounds: range) -> list[bytes]:
    return [b"%d" % number for number in rounds]


def test_a_new_leader_and_a_restarted_node_do_not_read_their_logs_again() -> None:
    async def story(scene: Scene) -> None:
        first, second, _ = scene.members
        await fill(scene, range(40))
        assert 1 <= len(runs_on(second)) <= 8  # 40 were written
        await scene.nodes(lambda: scene.cluster.kill(first.host))
        assert await values(scene, "k3") == numbers(range(40))
        assert indexed_by(second) == 400
        await scene.nodes(lambda: scene.cluster.start(first.host))
        await scene.cluster.until(scene.cluster.in_sync, "in sync")
        await scene.lead(first)
        assert await values(scene, "k9") == numbers(range(40))
        assert indexed_by(first) == 0

    play(story, config=INDEXED)


def test_a_power_cut_costs_only_the_runs_of_unsynced_records() -> None:
    async def story(scene: Scene) -> None:
        member = scene.members[2]
        await fill(scene, range(20))
        await asyncio.sleep(2)
        with replica_on(member).log.syncs_held():
            await fill(scene, range(20, 70))
            assert 200 in [run.extent.end for run in index_on(member)._runs], "no run has synced and unsynced records"
            for seed in range(3):
                survivors = files_in(member.storage.copy().crash(seed), replica_on(member).log.directory)
                assert set(survivors) >= set(runs_on(member))

    play(story, config=INDEXED)


def test_an_isolated_leader_returns_no_old_value_and_forgets_its_uncommitted_records() -> None:
    async def story(scene: Scene) -> None:
        old = scene.members[0]
        await fill(scene, range(2))
        newest = await scene.client.get("t", "k0")
        assert newest is not None
        await scene.nodes(lambda: scene.cluster.isolate(old.host))
        async with scene.client.producer(acks=1) as producer:
            await asyncio.gather(*(producer.send("t", b"lost", key=b"k%d" % key) for key in range(1, 30)))
        with mock.patch.object(scene.client.cluster, "refresh", mock.AsyncMock()):  # it keeps asking the old leader
            await scene.cluster.until(lambda: any(replica_on(each).leader for each in scene.members[1:]), "replaced")
            async with connect(scene.cluster.servers[1:]) as other, other.producer() as producer:
                await producer.send("t", b"new", key=b"k0", after=newest.offset)
            for key in ("k0", "k1", "absent"):
                with pytest.raises(OttlaError):
                    await scene.client.get("t", key, timeout_s=1)
        await scene.nodes(scene.cluster.heal)
        await scene.cluster.until(scene.cluster.in_sync, "in sync")
        await fill(scene, range(2, 6))
        await scene.lead(old)
        assert await values(scene, "k0") == [b"0", b"1", b"new", *numbers(range(2, 6))]
        assert await values(scene, "k1") == numbers(range(6))
        async with scene.client.producer() as producer:
            await producer.send("t", b"first", key=b"k20", after=NEW)

    play(story, config=INDEXED)


@pytest.mark.parametrize("writes", [False, True])
def test_a_client_leaves_an_isolated_leader_that_it_still_reaches(writes: bool, monkeypatch) -> None:
    monkeypatch.setattr(Cluster, "_leave_for_any", lambda *_: None)  # it gets its metadata from that node, too

    async def story(scene: Scene) -> None:
        old = scene.members[0]
        async with connect([old.address]) as client, client.producer(delivery_timeout_s=20) as producer:
            await producer.send("t", b"", key=b"k", after=NEW)
            await scene.nodes(lambda: scene.cluster.isolate(old.host))
            found = await (producer.send("t", b"", key=b"k", after=0) if writes else client.get("t", "k", timeout_s=20))
            assert found.offset == writes
        await scene.nodes(scene.cluster.heal)
        await scene.cluster.until(scene.cluster.in_sync, "in sync")

    play(story, config=INDEXED)


@pytest.mark.parametrize("dies", [False, True])
def test_a_retry_of_a_stored_write_is_no_conflict(dies: bool) -> None:
    async def story(scene: Scene) -> None:
        leader = scene.members[0]
        async with scene.client.producer() as producer:
            await producer.send("t", b"other", key=b"other", after=NEW)
            await scene.nodes(lambda: scene.cluster.partition({(leader.host, CLIENT)}))  # the response is lost
            sending = asyncio.create_task(producer.send_all("t", [b"a", b"b"], key=b"k", after=NEW))
            await scene.cluster.until(lambda: replica_on(leader).high_watermark == 3, "committed")
            async with connect(scene.cluster.servers[1:]):
                await scene.nodes(lambda: scene.cluster.reset(leader.host, CLIENT))
                if dies:
                    await scene.nodes(lambda: scene.cluster.kill(leader.host))
                await scene.nodes(scene.cluster.mend)
                assert [each.offset for each in await sending] == [1, 2]
        assert await values(scene, "k") == [b"a", b"b"]
        await scene.cluster.until(scene.cluster.in_sync, "in sync")

    play(story, config=INDEXED)


def test_a_condition_is_decided_against_uncommitted_records() -> None:
    async def story(scene: Scene) -> None:
        leader, *followers = scene.members
        async with scene.client.producer() as producer, connect(scene.cluster.servers) as other:
            await producer.send("t", b"other", key=b"other", after=NEW)
            await scene.nodes(lambda: scene.cluster.pause(followers[1].host))
            scene.client.cluster.suspect(int(followers[1].host[1:]))  # or it may wait there for a producer id
            first = asyncio.create_task(producer.send("t", b"first", key=b"k", after=NEW))
            await scene.cluster.until(lambda: replica_on(leader).log.log_end_offset == 2, "appended")
            second = asyncio.create_task(other.producer().send("t", b"second", key=b"k", after=NEW))
            await asyncio.sleep(1)
            assert (replica_on(leader).log.log_end_offset, first.done(), second.done()) == (2, False, False)
            await scene.nodes(scene.cluster.mend)
            with pytest.raises(Conflict) as raised:
                await second
            assert raised.value.offset == (await first).offset == 1

    play(story, config=INDEXED)


def test_open_and_aborted_transactions_are_invisible() -> None:
    async def story(scene: Scene) -> None:
        async with scene.client.producer() as producer:
            old = await producer.send("t", b"old", key=b"k")
            with suppress(KeyError):
                async with scene.client.transaction("a") as aborted:
                    await aborted.send("t", b"aborted", key=b"k")
                    await aborted.send("t", b"aborted", key=b"new")
                    assert await value_of(scene, "k") == b"old"
                    assert await values(scene, "k") == [b"old"]
                    waiting = asyncio.create_task(producer.send("t", b"mine", key=b"k", after=old.offset))
                    await producer.send("t", b"free", key=b"free", after=NEW)
                    assert await value_of(scene, "free") == b"free"  # although it is above the last stable offset
                    await asyncio.sleep(2)
                    assert not waiting.done()
                    raise KeyError
            await waiting
            assert await value_of(scene, "new") is None
            await producer.send("t", b"created", key=b"new", after=NEW)
            for number in numbers(range(5)):
                async with scene.client.transaction("a") as committed:
                    await committed.send("t", number, key=b"k")
                assert await value_of(scene, "k") == number  # its marker may still be on its way
            assert await values(scene, "k") == [b"old", b"mine", *numbers(range(5))]

    play(story, config=INDEXED)


def test_compaction_and_tombstones() -> None:
    async def story(scene: Scene) -> None:
        async with scene.client.producer() as producer:
            opened = await producer.send("t", b"1", key=b"gone", after=NEW)
            deleted = await producer.send("t", None, key=b"gone", after=opened.offset)
            assert (await value_of(scene, "gone"), await values(scene, "gone")) == (None, [b"1", None])
            await fill(scene, range(100))
            await scene.fill(20)
            await asyncio.sleep(40)
            assert (await values(scene, "gone"), await values(scene, "k1")) == ([], [b"99"])
            assert index_on(scene.members[0]).size_bytes < 100 * key_index.ENTRY.size  # it was built again
            with pytest.raises(Conflict) as raised:
                await producer.send("t", b"2", key=b"gone", after=deleted.offset)
            assert raised.value.offset is None
            await producer.send("t", b"2", key=b"gone", after=NEW)

    play(story, config=COMPACTED | INDEXED)


def test_deleted_records_are_not_found() -> None:
    async def story(scene: Scene) -> None:
        async with scene.client.producer() as producer:
            await producer.send("t", b"early", key=b"early")
            await fill(scene, range(10))
            await scene.client.admin.delete_records("t", {0: 51})
            assert (await values(scene, "k0"), await value_of(scene, "early")) == (numbers(range(5, 10)), None)
            await producer.send("t", b"again", key=b"early", after=NEW)
            await scene.client.admin.delete_records("t", {0: None})
            assert await values(scene, "k0") == []

    play(story, config=INDEXED)


def test_it_is_turned_on_and_off_for_an_existing_topic() -> None:
    async def story(scene: Scene) -> None:
        await fill(scene, range(30))
        with pytest.raises(OttlaError, match=r"ottla topic set t key\.index=true"):
            await scene.client.get("t", "k1")
        await scene.client.admin.alter_topic_config("t", {"key.index": True})
        assert await values(scene, "k1") == numbers(range(30))
        await asyncio.sleep(2)
        assert all(map(runs_on, scene.members))
        await scene.client.admin.alter_topic_config("t", {"key.index": None})
        await asyncio.sleep(2)
        assert not any(map(runs_on, scene.members))

    play(story, config={"segment.bytes": 2000})


def test_a_node_that_was_down_while_the_topic_grew_finds_the_keys_that_moved() -> None:
    async def story(scene: Scene) -> None:
        admin, absent = scene.client.admin, scene.members[2]
        await fill(scene, range(8))
        async with scene.client.producer() as producer:
            for _ in range(20):  # this key stays, so only the runs have keys that move
                await producer.send("t", b"", key=b"k3")
        await asyncio.sleep(2)
        await scene.nodes(lambda: scene.cluster.kill(absent.host))
        await admin.alter_topic_config("t", {"key.index": None})
        await admin.grow_topic("t", 2)
        await admin.alter_topic_config("t", {"key.index": True})
        await scene.nodes(lambda: scene.cluster.start(absent.host))
        await scene.cluster.until(scene.cluster.in_sync, "in sync")
        await asyncio.sleep(2)
        assert [parts(member).storage.key_indexes.misplaced_topics() for member in scene.members] == [["t"]] * 3

    play(story, config=INDEXED, ends_equal=False)


def test_a_backlog_of_many_turns_is_indexed() -> None:
    async def story(scene: Scene) -> None:
        await fill(scene, range(30))
        admit, waits = TurnLimit.admit, itertools.count()

        async def counted(limit: TurnLimit, *work: Any) -> None:
            assert next(waits) < 5_000, "an index waits for turns without using them"
            await admit(limit, *work)

        with mock.patch.object(TurnLimit, "admit", counted):
            await scene.client.admin.alter_topic_config("t", {"key.index": True})
            assert await values(scene, "k1") == numbers(range(30))

    with mock.patch.object(key_index, "RECORDS_PER_TURN", 15):
        play(story, config={"segment.bytes": 2000})


def flips_a_bit(storage: Storage, path: Path) -> None:
    data = bytearray(storage.read_range(path, 0, None))
    data[20] ^= 1
    file = storage.open(path)
    file.truncate(0)
    file.append(bytes(data))
    file.close()


@pytest.mark.parametrize("scrubs", [False, True])
def test_a_damaged_run_is_built_again(scrubs: bool) -> None:
    async def story(scene: Scene) -> None:
        leader = scene.members[0]
        await fill(scene, range(6))
        flips_a_bit(leader.storage, index_on(leader)._runs[0].path)
        if scrubs:
            assert all(each.is_sound for each in await scene.client.admin.scrub_topic("t"))
            assert index_on(leader)._context.damaged_runs == 1
        for key in range(10):
            assert await values(scene, f"k{key}") == numbers(range(6))
        assert index_on(leader)._context.damaged_runs == 1

    play(story, config=INDEXED)


def test_get_waits_for_a_value_through_a_failover() -> None:
    async def story(scene: Scene) -> None:
        assert await value_of(scene, "job", wait_s=2) is None
        waiting = asyncio.create_task(value_of(scene, "job", wait_s=600))
        await asyncio.sleep(1)
        await scene.lead(scene.members[1])
        await asyncio.sleep(30)
        async with scene.client.producer() as producer:
            await producer.send("t", b"done", key=b"job")
        async with asyncio.timeout(0.5):  # of virtual time, and less than any poll
            assert await waiting == b"done"

    play(story, config=INDEXED)
