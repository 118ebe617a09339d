"""Tiered storage while uploads fail, leaders change, and the store is slow or down.

The store, the pointers and the logs are compared all the time (store_invariants.py).
"""

import asyncio
import contextlib
import gc
import itertools
import sys
from collections.abc import Awaitable, Callable
from pathlib import Path
from random import Random
from typing import Any

import pytest
from msgspec.structs import replace

from ottla.broker.errors import ApiError
from ottla.broker.remote.claims import POLL_S
from ottla.broker.remote.deletions import HELD_S
from ottla.broker.remote.leader_jobs import JobContext
from ottla.broker.replication.replica import Replica, check_position
from ottla.broker.resources.environment import Executors
from ottla.cli.remote.check import LOST_INDEX, check_store
from ottla.client.errors import OttlaError
from ottla.log.errors import RemoteUnavailable
from ottla.log.remote.deletion_notes import NOTES, set_diverged
from ottla.log.remote.part import PartName, decode_footer, encode_footer, footer_size
from ottla.log.remote.reader import RemoteAccess, RemoteLog
from ottla.log.remote_pointer import RemotePart
from ottla.protocol.fetch import DivergingEpoch, FetchPartition

from .remote_store import StoreFaults
from .restoring import folder_of, parts_in
from .store_invariants import StoreInvariants
from .tiered import CONFIG, Tiered, run_tiered, value_of

pytestmark = pytest.mark.slow

DELAYED_SWEEP_S = 10.0
FLAKY = StoreFaults((0.001, 0.3), fail=0.03, lose=0.05, late=0.05, damage=0.03, late_s=5)


class Abort(Exception):
    pass


@pytest.fixture(autouse=True)
def _short_day(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ottla.broker.remote.manager.DELAYED_SWEEP_S", DELAYED_SWEEP_S)


def run_checked(story: Callable[[Tiered], Awaitable[None]], seed: int = 1, **options: Any) -> None:
    """Run a story. At its end, no object may be missing or unused, also according to `ottla remote check`."""

    async def checked(t: Tiered) -> None:
        invariants = StoreInvariants(t.cluster)
        t.cluster.loop.every(0.05, invariants.check)
        await story(t)
        await invariants.check_at_rest()
        report = await check_store(t.client, is_deep=True)
        assert (report.findings, report.unchecked) == ([], [])

    run_tiered(checked, seed, **options)


def node_id(t: Tiered, host: str) -> int:
    return t.cluster.members[host].node.components.node_id


async def change_leader(t: Tiered) -> None:
    """Elect another replica, while all nodes go on running."""
    old, *others = sorted(t.replicas(), key=lambda host: host != t.leader())
    await t.client.admin.move_partitions({("t", 0): [node_id(t, host) for host in (*others, old)]})
    await t.client.admin.elect_leaders([("t", 0)])
    await t.cluster.until(lambda: t.leader() == others[0], "elected")


# --- uploads ----------------------------------------------------------------------------------------------------------


async def upload_into_a_segment(t: Tiered) -> None:
    """Write until the last part ends within a segment of every replica, where the next leader must continue."""
    while True:
        await asyncio.sleep(5)
        bases = {segment.base_offset for replica in t.replicas().values() for segment in replica.log.segments}
        if t.pointer.end_offset not in bases:
            return
        await t.write(1)


def test_leaders_that_take_turns_use_no_name_twice_and_no_parts_overlap() -> None:
    async def story(t: Tiered) -> None:
        for fault in ("lose", "fail") * 2:
            t.store.plan("create", fault)
            await t.write(13)
            epoch = t.replicas()[t.leader()].leader_epoch
            await t.cluster.until(lambda n=epoch: t.pointer.newest and t.pointer.newest.leader_epoch == n, "uploaded")
            await upload_into_a_segment(t)
            await change_leader(t)
        await t.write(13)
        await t.until_offloaded()
        assert len({name.leader_epoch for name in map(PartName.parse, t.store.objects) if name}) >= 4
        assert await t.read() == t.written

    run_checked(story, replication=2)


def test_the_upload_of_a_deposed_leader_does_not_count() -> None:
    """Only its successor may commit the part, which it does once it can compare it with its log."""

    async def story(t: Tiered) -> None:
        await t.write(20)
        await asyncio.sleep(1)
        t.store.faults, creates = StoreFaults((8, 8)), t.store.requests["create"]
        await t.client.admin.alter_topic_config("t", {"remote.log.copy.disable": "false"})
        await t.cluster.until(lambda: t.store.requests["create"] > creates, "uploading")
        t.store.heal()
        await t.client.admin.alter_topic_config("t", {"remote.log.copy.disable": "true"})
        await t.cluster.until(t.numbers, "written")
        t.store.unreachable = set(t.cluster.hosts) - {t.leader()}
        await change_leader(t)
        await asyncio.sleep(12)
        assert t.pointer.newest is None
        t.store.heal()
        await t.cluster.until(lambda: t.pointer.next_number == len(t.numbers()), "committed")
        await t.client.admin.alter_topic_config("t", {"remote.log.copy.disable": "false"})
        await t.until_offloaded()
        assert await t.read() == t.written

    run_checked(story, config={"remote.log.copy.disable": "true"})


def test_a_write_that_completes_after_a_change_of_leader_is_deleted(monkeypatch: pytest.MonkeyPatch) -> None:
    """The old leader has found nothing at its first look, and has not come to the second."""
    monkeypatch.setattr("ottla.broker.remote.manager.DELAYED_SWEEP_S", 30.0)

    async def story(t: Tiered) -> None:
        t.store.faults = StoreFaults(late_s=25)
        for _ in range(3):
            t.store.plan("create", "late", "/000000000002-")
        await t.write(30)
        await t.until_offloaded()
        await change_leader(t)
        before = len(t.store.created)
        await asyncio.sleep(t.store.faults.late_s)
        assert any("/000000000002-" in name for name in t.store.created[before:])

    run_checked(story)


def test_failed_uploads_do_not_count_for_retention() -> None:
    async def story(t: Tiered) -> None:
        for number in range(4):
            t.store.plan("create", "lose", f"/{number:012d}-")
        await t.write(30)
        await t.until_offloaded()
        await asyncio.sleep(3)
        assert t.store.injected["lose"] == 4
        assert await t.read() == t.written

    run_checked(story, config={"retention.bytes": 7_000})


def test_a_segment_that_is_deleted_during_its_upload_fails_no_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    run, outcomes, started, deleted = Executors.run_for_uploads, [], asyncio.Event(), asyncio.Event()

    async def delayed(executors: Executors, call: Callable[[], Any]) -> Any:
        started.set()
        await deleted.wait()
        (outcome,) = await asyncio.gather(run(executors, call), return_exceptions=True)
        outcomes.append(type(outcome))
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    monkeypatch.setattr(Executors, "run_for_uploads", delayed)

    async def story(t: Tiered) -> None:
        await t.write(30)
        await started.wait()
        leader = t.leader()
        member, replica = t.cluster.members[leader], t.replicas()[leader]
        path, epoch = replica.log.segments[0].path, replica.leader_epoch
        await t.client.admin.delete_records("t", {0: 15})
        await t.cluster.until(lambda: path.name not in member.storage.listdir(path.parent), "deleted")
        deleted.set()
        await t.until_offloaded()
        assert outcomes[0] is FileNotFoundError
        assert (replica.leader.leader_epoch, member.node.components.manager.offline) == (epoch, {})
        assert await t.read() == t.written_from(15)

    run_checked(story)


def test_records_expire_on_the_disks_while_the_store_is_down() -> None:
    async def story(t: Tiered) -> None:
        await t.write(30)
        await t.cluster.until(lambda: t.pointer.has_records, "uploaded")
        t.store.faults = StoreFaults(fail=1.0)
        await t.write(30)
        await t.cluster.until(lambda: not any(each.log.size_bytes for each in t.replicas().values()), "expired")
        assert t.pointer.end_offset < t.pointer.start_offset == 60
        t.store.heal()
        await t.client.admin.alter_topic_config("t", {"retention.ms": -1})
        await t.write(30)
        await t.until_offloaded()
        assert await t.read() == t.written_from(60)

    run_checked(story, config={"retention.ms": 5_000})


# --- reads ------------------------------------------------------------------------------------------------------------


def test_a_reader_of_committed_records_needs_no_later_footer() -> None:
    async def story(t: Tiered) -> None:
        with contextlib.suppress(Abort):
            async with t.client.transaction("writer") as transaction:
                await transaction.send("t", b"aborted")
                await t.write(80)
                raise Abort
        await t.until_offloaded()
        assert t.pointer.next_number > 15
        reads, records = t.store.requests["read"], t.store.record_reads
        async with t.client.consumer("t", prefetch_bytes=1) as consumer:
            assert (await anext(consumer)).offset == 1
            footers = t.store.requests["read"] - reads - (t.store.record_reads - records)
        assert footers <= 5, "those of the index, of the part, and for reading ahead"

    run_checked(story, replication=1)


def test_a_time_look_up_that_waits_for_the_store_delays_no_other_request() -> None:
    async def story(t: Tiered) -> None:
        await t.write(30, range(1_000, 1_030))
        await t.until_offloaded()
        t.store.faults = StoreFaults((5, 5))
        looking = asyncio.create_task(t.client.admin.offsets_for_time("t", 1_007))
        await asyncio.sleep(1)
        await t.write(3)
        assert await t.read(30) == t.written_from(30)
        assert not looking.done()
        assert await looking == {0: 7}
        t.store.heal()

    run_checked(story, replication=1)


def test_all_partitions_of_a_fetch_advance_and_downloads_outlive_it() -> None:
    """A download takes longer than a fetch waits. In turn, the first records of the partitions would need 48 s."""

    async def story(t: Tiered) -> None:
        await t.client.admin.create_topic("many", partitions=8, replication=1, config=CONFIG)
        async with t.client.producer() as producer:
            for partition, number in itertools.product(range(8), range(3)):
                await producer.send("many", value_of(number) * 10, partition=partition)
        topic_id = t.image().topics["many"].topic_id
        managers = [member.node.components.manager for member in t.cluster.running()]
        logs = [each.log for manager in managers for each in manager.replicas.values() if each.topic_id == topic_id]
        await t.cluster.until(lambda: all(log.local_start_offset == 2 for log in logs), "offloaded")
        t.store.faults = StoreFaults((6, 6))
        async with asyncio.timeout(30), t.client.consumer("many") as consumer:
            read = [(record.partition, record.offset) async for record in consumer.read_to_end()]
        assert sorted(read) == list(itertools.product(range(8), range(3)))
        assert t.store.record_reads <= len(read), "no block was downloaded twice"
        t.store.heal()

    run_checked(story)


@pytest.mark.parametrize("missing", ["object", "bucket"])
def test_a_consumer_neither_jumps_nor_spins_while_records_are_missing(missing: str) -> None:
    async def story(t: Tiered) -> None:
        await t.write(30)
        await t.until_offloaded()
        objects, traffic = t.store.objects.copy(), t.replicas()[t.leader()].traffic
        if missing == "object":
            del t.store.objects[next(name for name in objects if "/000000000001-" in name)]
        t.store.has_bucket = missing != "bucket"
        reads, reading = traffic.reads, asyncio.create_task(t.read(2, auto_offset_reset="latest"))
        await asyncio.sleep(10)
        assert not reading.done()
        assert traffic.reads - reads < 100
        t.store.heal()
        t.store.objects |= objects
        assert await reading == t.written_from(2)

    run_tiered(story, replication=1)


async def first_offsets(t: Tiered, start: int, count: int) -> list[int]:
    async with asyncio.timeout(60), t.client.consumer("t", start=start) as consumer:
        return [(await anext(consumer)).offset for _ in range(count)]


async def lose_parts(t: Tiered, *numbers: int) -> tuple[dict[str, bytes], list[RemotePart]]:
    """Upload over 33 parts, and remove some. Negative numbers count from the end. Also returns all parts."""
    await t.write(150)
    await t.until_offloaded()
    await asyncio.sleep(65)  # the cache is empty again
    objects = t.store.objects
    names = parts_in(objects, folder_of(t))
    parts = [decode_footer(objects[name][-footer_size(objects[name]) :]).part for name in names]
    return {names[number]: objects.pop(names[number]) for number in numbers}, parts


def test_adjacent_lost_parts_hide_no_other_part_and_may_be_copied_back() -> None:
    async def story(t: Tiered) -> None:
        lost, parts = await lose_parts(t, 29, 30, 31, -2, -1)
        gap, second = parts[29].start_offset, range(parts[32].start_offset, parts[-2].start_offset)
        assert await first_offsets(t, 0, gap) == list(range(gap))
        assert await first_offsets(t, second.start, len(second)) == list(second)
        async with t.client.consumer("t", start=parts[-2].start_offset) as consumer:
            waiting = asyncio.ensure_future(anext(consumer))
            await asyncio.sleep(10)
            assert not waiting.done()
            name = sorted(lost)[-2]
            t.store.objects[name] = lost[name]
            assert (await asyncio.wait_for(waiting, 120)).offset == parts[-2].start_offset
            del t.store.objects[name]
        findings = (await check_store(t.client, False)).findings
        assert {each.number: each.offsets for each in findings if each.offsets} == {
            31: (gap, second.start - 1),
            parts[-1].number: (second.stop, parts[-1].end_offset - 1),
        }
        await t.write(30)
        await t.until_offloaded()
        assert await first_offsets(t, second.start, len(second)) == list(second)
        await t.client.admin.delete_records("t", {0: gap})
        await asyncio.sleep(30)
        t.store.objects |= lost
        await t.cluster.until(lambda: t.numbers()[0] == 29, "deleted up to the gap", 200)
        assert await t.read() == t.written_from(gap)
        assert not (await check_store(t.client, True)).findings

    run_tiered(story, replication=1)


@pytest.mark.parametrize("other", ["a failed upload", "another history"])
def test_an_index_is_rebuilt_beside_a_failed_upload_but_not_from_another_history(other: str) -> None:
    async def story(t: Tiered) -> None:
        _, parts = await lose_parts(t, -1)
        folder, objects = folder_of(t), t.store.objects
        name = parts_in(objects, folder)[-1]
        footer = decode_footer(objects[name][parts[-2].record_bytes :])
        twin = replace(footer, part=replace(footer.part, suffix=1))
        records = objects[name][: twin.part.record_bytes]
        objects[PartName.of(twin.part).within(f"{folder}0/")] = records + encode_footer(twin)
        if other == "a failed upload":
            assert await first_offsets(t, 0, parts[-1].start_offset) == list(range(parts[-1].start_offset))
            return
        await set_diverged(t.store, folder, is_diverged=True)
        with pytest.raises(TimeoutError):
            await first_offsets(t, 0, 1)
        (finding,) = [each for each in (await check_store(t.client, False)).findings if LOST_INDEX in each.problem]
        assert finding.offsets == (0, parts[-1].end_offset - 1)

    run_tiered(story, replication=1)


@pytest.mark.parametrize("fault", ["missing", "damaged"])
def test_a_lost_footer_hides_no_other_part_and_stops_neither_uploads_nor_retention(fault: str) -> None:
    """Only the newest footer names the groups, and only that of part 31 names the parts before it."""

    async def story(t: Tiered) -> None:
        await t.write(150)
        await t.until_offloaded()
        await asyncio.sleep(65)  # the cache is empty again
        objects, newest = t.store.objects, t.pointer.newest
        names = {name.number: each for each in objects if (name := PartName.parse(each))}
        assert newest.number > 33
        lost = {names[number]: objects.pop(names[number]) for number in (31, newest.number)}
        if fault == "damaged":
            objects |= {name: data[:-1] + b"?" for name, data in lost.items()}
        (first, last), second = (each.offsets for each in (await check_store(t.client, False)).findings)
        assert (0 < last - first < 6, second) == (True, (newest.start_offset, newest.end_offset - 1))
        assert await first_offsets(t, 0, first) == list(range(first))
        assert await first_offsets(t, last + 1, 3) == [last + 1, last + 2, last + 3]
        with pytest.raises(TimeoutError):
            await first_offsets(t, first, 1)
        assert t.cluster.members[t.leader()].node.components.remote.describe().damaged_reads

        await t.client.admin.delete_records("t", {0: 20})
        await t.write(30)
        await t.until_offloaded()
        await t.cluster.until(lambda: t.numbers()[0] == t.pointer.kept_number > 0, "deleted")
        objects |= lost
        await asyncio.sleep(65)
        assert await t.read() == t.written_from(20)
        assert not (await check_store(t.client, True)).findings

    run_tiered(story, replication=1)


@pytest.mark.parametrize("failing", ["block", "footer"])
def test_a_queue_waits_for_the_store(failing: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """It reads records for workers and for dead letters, and footers for aborted transactions."""
    is_failing = False

    def fail_once(read: Callable[..., Any]) -> Callable[..., Any]:
        def failing_read(*arguments: Any) -> Any:
            nonlocal is_failing
            if is_failing:
                is_failing = False
                raise RemoteUnavailable("the store is down")
            return read(*arguments)

        return failing_read

    method = "read" if failing == "block" else "aborted_transactions"
    monkeypatch.setattr(RemoteLog, method, fail_once(getattr(RemoteLog, method)))

    async def story(t: Tiered) -> None:
        nonlocal is_failing
        await t.write(20)
        await t.until_offloaded()
        is_failing = True
        async with asyncio.timeout(60), t.client.queue("t", group="workers") as queue:
            job = await queue.take()
            assert (job.offset, is_failing) == (0, False)
            is_failing = failing == "block"
            await job.reject()
            await t.cluster.until(lambda: "dlq.t" in t.image().topics and not is_failing, "dead")
        async with asyncio.timeout(60), t.client.consumer("dlq.t") as consumer:
            assert (await anext(consumer)).value == t.written[0]

    run_checked(story, replication=1)


# --- replicas ---------------------------------------------------------------------------------------------------------


def test_a_replica_that_began_at_the_remote_end_recognises_a_repeated_batch_and_an_open_transaction() -> None:
    async def story(t: Tiered) -> None:
        await t.write(1)
        ((old, first),) = t.replicas().items()
        batch = first.log.read(0, 1, 1)
        with contextlib.suppress(Abort):
            async with t.client.transaction("earlier") as earlier:  # it is still open at the remote end
                await earlier.send("t", b"aborted")
                await t.write(40)
                later = await t.client.transaction("later").__aenter__()
                opened = (await later.send("t", b"open")).offset
                raise Abort
        await t.until_offloaded()
        new = next(host for host in t.cluster.hosts if host != old)
        await t.client.admin.move_partitions({("t", 0): [node_id(t, new)]})
        await t.cluster.until(lambda: t.leader() == new, "moved")
        replica, end = t.replicas()[new], opened + 2
        assert (replica.log.local_start_offset, t.store.record_reads) == (t.pointer.end_offset, 0)
        repeated = replica.append(memoryview(bytearray(batch)), need_all=True)
        assert (repeated.is_duplicate, repeated.base_offset, replica.log.log_end_offset) == (True, 0, end)
        assert replica.log.last_stable_offset(replica.high_watermark) == opened
        assert await t.read() == t.written
        await later.__aexit__(None, None, None)
        await t.cluster.until(lambda: replica.log.last_stable_offset(replica.high_watermark) > end, "committed")
        assert await t.read() == t.written | {opened: b"open"}

    run_checked(story, replication=1)


@pytest.mark.parametrize("roll", ["quiet", "before a kill"])
def test_producers_are_known_after_their_segments_are_deleted_and_the_node_is_killed(roll: str) -> None:
    """Their snapshot is only in memory until the next sync, which a quiet log does not need."""

    async def story(t: Tiered) -> None:
        await t.write(1)
        ((host, replica),) = t.replicas().items()
        if roll == "before a kill":
            await t.write(30)
            await asyncio.sleep(3)
            t.cluster.kill(host)
            for segment in replica.log.segments:
                t.cluster.members[host].storage.remove(segment.path.with_suffix(".snapshot"))
            t.cluster.start(host)
            await t.cluster.until(lambda: t.leader() == host, "leading")
        producers = t.replicas()[host].log.producers()
        await t.client.admin.alter_topic_config("t", {"remote.log.copy.disable": "false", "segment.ms": 5_000})
        await t.cluster.until(lambda: not t.replicas()[host].log.size_bytes, "offloaded")
        await asyncio.sleep(1)
        t.cluster.kill(host)
        t.cluster.start(host)
        await t.cluster.until(lambda: t.leader() == host, "leading")
        assert t.replicas()[host].log.producers() == producers

    run_checked(story, replication=1, config={"remote.log.copy.disable": "true"})


def test_leader_epochs_that_a_power_cut_has_destroyed_come_back_from_the_store() -> None:
    """Until then, the leader cannot say whether a reader of an earlier epoch has diverged."""

    async def story(t: Tiered) -> None:
        await t.cluster.until(t.leader, "leading")
        host = t.leader()
        for _ in range(3):
            t.cluster.kill(host)
            t.cluster.start(host)
            await t.write(15)
        await t.until_offloaded()
        log = t.replicas()[host].log
        (first, _), (_, end), *_ = epochs = log.epochs.entries
        t.cluster.kill(host)
        t.cluster.members[host].storage.remove(log.directory / "leader-epoch-checkpoint")
        t.store.faults = StoreFaults(fail=1.0)
        t.cluster.start(host)
        await t.write(1)
        replica = t.replicas()[host]
        diverged = FetchPartition(replica.topic_id, 0, fetch_offset=end + 1, max_bytes=1, last_fetched_epoch=first)
        with pytest.raises(ApiError, match="leader epochs"):
            check_position(replica, diverged)
        t.store.heal()
        await t.cluster.until(lambda: replica.log.epochs.entries[:3] == epochs, "read from the store")
        assert check_position(replica, diverged) == DivergingEpoch(first, end)

    run_checked(story, replication=1)


def test_a_leader_with_an_old_high_watermark_begins_at_the_remote_end() -> None:
    """Otherwise retention could raise the log start offset above it, while a follower is away."""

    async def story(t: Tiered) -> None:
        await t.write(30)
        await t.cluster.until(lambda: t.pointer.end_offset > 20, "uploaded")
        leader, follower = sorted(t.replicas(), key=lambda host: host != t.leader())
        for host in (leader, follower):
            t.cluster.kill(host)
        t.cluster.members[leader].storage.remove(Path(f"/{leader}/logs/replication-offset-checkpoint"))
        t.cluster.start(leader)
        await t.cluster.until(lambda: t.leader() == leader, "leading")
        assert t.replicas()[leader].high_watermark >= t.pointer.end_offset
        t.cluster.start(follower)
        await t.cluster.until(t.cluster.in_sync, "in sync")

    run_checked(story, replication=2, config={"local.retention.bytes": -2, "min.insync.replicas": 2})


# --- long runs --------------------------------------------------------------------------------------------------------


@pytest.mark.nightly
@pytest.mark.parametrize("outage", ["fail", "hang"])
@pytest.mark.parametrize("seed", range(3))
def test_ten_minutes_without_the_store_and_a_killed_leader_lose_nothing(outage: str, seed: int) -> None:
    async def story(t: Tiered) -> None:
        await t.write(30)
        await t.until_offloaded()
        t.store.faults = StoreFaults(**{outage: 1.0})
        for minute in range(10):
            await t.write(10)
            if minute == 3:
                t.cluster.kill(killed := t.leader())
            if minute == 6:
                t.cluster.start(killed)
            assert await t.read(30) == t.written_from(30)
            await asyncio.sleep(60 + seed % 10)
        assert t.cluster.in_sync()
        end = t.pointer.end_offset
        assert end <= 30
        t.store.heal()
        await t.cluster.until(lambda: t.pointer.end_offset > end, "uploading", 30)
        await t.until_offloaded()
        assert await t.read() == t.written

    run_checked(story, seed)


@pytest.mark.quick_cases(kills=1)
@pytest.mark.parametrize("kills", [4, 50])
@pytest.mark.parametrize("seed", range(1))
def test_kills_during_uploads_trims_and_deletions_leave_nothing_missing_or_unused(kills: int, seed: int) -> None:
    random, stopping, names = Random(seed), asyncio.Event(), (f"brief-{n}" for n in itertools.count())

    async def write_and_trim(t: Tiered) -> None:
        while not stopping.is_set():
            await t.write(random.randrange(3, 15))
            if random.random() < 0.4:
                await t.client.admin.delete_records("t", {0: max(0, len(t.written) - random.randrange(60))})
            await asyncio.sleep(random.uniform(0, 2))

    async def create_and_delete(t: Tiered) -> None:
        while not stopping.is_set():
            await t.client.admin.create_topic(name := next(names), partitions=1, replication=3, config=CONFIG)
            async with t.client.producer() as producer:
                for number in range(4):
                    await producer.send(name, value_of(number) * 6)
            await asyncio.sleep(random.uniform(0, 3))
            with contextlib.suppress(OttlaError):  # if the response was lost, the retry finds no topic
                await t.client.admin.delete_topic(name)

    async def story(t: Tiered) -> None:
        await t.client.admin.alter_broker_config(None, {"log.segment.delete.delay.ms": 1_000})
        t.store.faults = FLAKY
        load = asyncio.gather(write_and_trim(t), create_and_delete(t))
        for _ in range(kills):
            kind = random.choice(["create", "create", "delete"])
            requests, until_s = t.store.requests[kind], t.cluster.loop.now + 3
            while t.store.requests[kind] == requests and t.cluster.loop.now < until_s:
                await asyncio.sleep(0.01)
            host = random.choice([t.store.last_host, t.store.last_host, *t.cluster.hosts])
            random.choice([t.cluster.kill, t.cluster.power_loss])(host)
            await asyncio.sleep(random.uniform(0, 2))
            t.cluster.start(host)
            await t.cluster.until(t.cluster.in_sync, "in sync")
        stopping.set()
        await load
        t.store.heal()
        await t.write(20)
        await t.until_offloaded()
        assert await t.read() == t.written_from(t.pointer.start_offset)
        assert [name for name in t.image().topics if name.startswith("brief")] == []
        assert len({name.split("/")[1] for name in t.store.created[1:]}) > 1, "deleted topics had parts"
        # After so many failed requests, the backoff of delayed deletions may have reached its maximum.
        await t.cluster.until(
            lambda: not any(name.startswith(NOTES) for name in t.store.without_claims()), "deleted", HELD_S
        )

    run_checked(story, seed)


def tiering_bytes(components: Any) -> int:
    """Return the size of the objects that a node has for its partitions because they are tiered."""
    replicas, remote = components.manager.replicas.values(), components.remote
    unvisited = [components.manager.image.remote, remote._leaderships, remote._retries]
    unvisited += [each.log.remote for each in replicas]
    sizes = {}
    while unvisited:
        if id(each := unvisited.pop()) not in sizes and not isinstance(
            each, type | Replica | JobContext | RemoteAccess
        ):
            sizes[id(each)] = sys.getsizeof(each)
            unvisited += gc.get_referents(each)
    return sum(sizes.values())


@pytest.mark.quick_cases(partitions=1)
@pytest.mark.parametrize("partitions", [6, 300])
def test_idle_partitions_cause_no_request_and_a_failover_needs_no_store(partitions: int) -> None:
    async def story(t: Tiered) -> None:
        await t.client.admin.create_topic("idle", partitions=partitions, replication=3, config=CONFIG)
        async with t.client.producer() as producer:
            for _ in range(2):
                await asyncio.gather(*(producer.send("idle", bytes(1_500), partition=n) for n in range(partitions)))
        topic_id = t.image().topics["idle"].topic_id

        def replicas() -> list[Any]:
            managers = [member.node.components.manager for member in t.cluster.running()]
            return [each for manager in managers for each in manager.replicas.values() if each.topic_id == topic_id]

        await t.cluster.until(lambda: all(each.pointer.end_offset == 2 for each in replicas()), "uploaded", 300)
        await asyncio.sleep(DELAYED_SWEEP_S + 5)
        requests = t.store.requests.copy()
        await asyncio.sleep(2 * DELAYED_SWEEP_S)
        assert (t.store.requests - requests).keys() == {"list"}
        assert (t.store.requests - requests).total() <= 2 * DELAYED_SWEEP_S / POLL_S, "only the claims are listed"
        assert max(tiering_bytes(each.node.components) for each in t.cluster.running()) < 2_000 * partitions
        t.store.faults = StoreFaults(hang=1.0)
        t.cluster.kill(t.leader())
        await t.cluster.until(lambda: sum(each.leader is not None for each in replicas()) == partitions, "led", 3)
        t.store.heal()

    run_checked(story)


@pytest.mark.parametrize("is_confirmed", [True, False])
def test_a_controller_whose_clock_is_ahead_keeps_trimmed_parts_no_longer(
    monkeypatch: pytest.MonkeyPatch, is_confirmed: bool
) -> None:
    async def story(t: Tiered) -> None:
        invariants = StoreInvariants(t.cluster)
        await t.write(40)
        await t.until_offloaded()
        nodes = {host: each.node.components for host, each in t.cluster.members.items()}
        host = next(host for host, each in nodes.items() if each.manager.remote.deletions._leads_quorum())
        clock = nodes[host].manager.clock
        t.cluster.skew(host, 3 * 3600)
        with monkeypatch.context() as patch:
            if not is_confirmed:  # as after its start, until a majority has sent heartbeats
                patch.setattr(clock, "confirm", lambda _: None)
                patch.setattr(clock, "_origin_ms", None)
                patch.setattr(clock, "_is_confirmed", False)
            await t.client.admin.delete_records("t", {0: 20})
        t.cluster.skew(host, 0)
        await asyncio.sleep(30)
        assert t.pointer.kept_number > 0
        invariants.check()
        assert not invariants.unused(), "trimmed parts stay"

    run_tiered(story)
