"""Tiered storage from the clients' side: records leave the disks, and every read gives what a local topic gives."""

import asyncio
import contextlib
from collections import Counter
from random import Random

import pytest

from ottla.broker.http import setting_losses
from ottla.broker.remote.claims import POLL_S
from ottla.broker.remote.store_client import StoreClient
from ottla.client.errors import OttlaError
from ottla.protocol.config_tables import COPY_RATE, FETCH_RATE
from ottla.protocol.offsets import AT_TIME, EARLIEST, EARLIEST_LOCAL, LATEST, LATEST_TIERED, MAX_TIME

from .patches import EPOCH_S
from .recovery import Operator
from .remote_store import SimulatedStore, StoreFaults
from .restoring import write_transaction
from .tiered import CONFIG, Tiered, run_tiered, value_of

pytestmark = pytest.mark.slow


class Abort(Exception):
    pass


def test_records_leave_the_disks_and_are_read_from_the_store() -> None:
    async def story(t: Tiered) -> None:
        await t.write(160)
        await t.until_offloaded()
        assert t.pointer.next_number > 32, "the index has a group"
        assert all(each.log.local_start_offset > 140 > each.log.log_start_offset for each in t.replicas().values())
        assert await t.read() == t.written
        assert await t.read(77) == t.written_from(77)
        await t.until_store_is_exact()
        assert await t.offset(EARLIEST_LOCAL) == t.replicas()[t.leader()].log.local_start_offset
        assert await t.offset(LATEST_TIERED) == t.pointer.end_offset - 1
        jobs = {}
        async with asyncio.timeout(60), t.client.queue("t", group="workers") as queue:
            while len(jobs) < len(t.written):
                async with await queue.take() as job:
                    jobs[job.offset] = job.value
        assert jobs == t.written
        requests = t.store.requests.copy()
        await asyncio.sleep(POLL_S)
        assert t.store.requests - requests <= Counter(list=1), "an idle partition causes no request, only the claims do"

    run_tiered(story)


def test_a_transaction_across_several_parts_stays_aborted() -> None:
    async def story(t: Tiered) -> None:
        transaction, committed = t.client.transaction("writer"), []
        for round_number in range(4):
            values = [value_of(1000 * (round_number + 1) + number) for number in range(14)]
            end_before = t.pointer.end_offset
            with contextlib.suppress(Abort):
                async with transaction:
                    first = min([(await transaction.send("t", value)).offset for value in values])
                    await asyncio.sleep(2)
                    assert end_before <= t.pointer.end_offset <= first, "an open transaction is not uploaded"
                    if round_number % 2 == 0:
                        raise Abort
            committed += values if round_number % 2 else []
        await t.write(15)
        await t.until_offloaded()
        everything = await t.read()
        assert list(everything.values()) == [*committed, *t.written.values()]
        assert len(await t.read(isolation="read_uncommitted")) == 4 * 14 + 15
        for start in (5, 13, 14, 20, 36):
            assert await t.read(start) == {offset: value for offset, value in everything.items() if offset >= start}

    run_tiered(story)


def test_time_look_ups_find_the_first_record_also_after_a_trim() -> None:
    async def story(t: Tiered) -> None:
        random = Random(1)
        times = [1_000 + 10 * number + random.randrange(-200, 200) for number in range(60)]
        await t.write(60, times)
        await t.until_offloaded()
        for start in (0, 22):
            assert await t.client.admin.delete_records("t", {0: start}) == {0: start}
            for wanted in (0, *times[::4], max(times), max(times) + 1):
                expected = next((offset for offset in range(start, 60) if times[offset] >= wanted), 60)
                assert await t.client.admin.offsets_for_time("t", wanted) == {0: expected}, wanted

    run_tiered(story)


def test_a_trim_survives_restarts_and_uploads_go_on_after_everything_was_trimmed() -> None:
    async def story(t: Tiered) -> None:
        await t.write(50)
        await t.until_offloaded()
        assert await t.client.admin.delete_records("t", {0: 21}) == {0: 21}
        for host in t.cluster.hosts:
            t.cluster.kill(host)
        t.cluster.start_all()
        await t.cluster.until(t.cluster.in_sync, "in sync")
        assert await t.read() == t.written_from(21)
        await t.cluster.until(lambda: t.pointer.deleted_number > 0, "deleted")
        await t.until_store_is_exact()
        assert await t.read() == t.written_from(21)
        assert await t.client.admin.delete_records("t", {0: None}) == {0: 50}
        await t.cluster.until(lambda: not t.numbers(), "empty")
        await t.write(30)
        await t.until_offloaded()
        assert t.numbers()
        assert await t.read() == t.written_from(50)

    run_tiered(story)


def test_retention_counts_the_whole_log() -> None:
    async def story(t: Tiered) -> None:
        await t.write(80)
        await t.until_offloaded()
        await t.client.admin.alter_topic_config("t", {"retention.bytes": 8_000})
        await t.cluster.until(lambda: t.pointer.deleted_number > 0, "deleted")
        await t.until_store_is_exact()
        log = t.replicas()[t.leader()].log
        assert 8_000 <= t.pointer.size_bytes + log.bytes_from(t.pointer.end_offset) < 9_000
        assert await t.read() == t.written_from(t.pointer.start_offset)
        await t.client.admin.alter_topic_config("t", {"retention.ms": 5_000})
        await t.cluster.until(lambda: t.pointer.start_offset == 80 and not t.numbers(), "expired")
        assert await t.read() == {}
        await t.cluster.until(lambda: not any(each.log.size_bytes for each in t.replicas().values()), "deleted locally")

    run_tiered(story)


def test_after_a_long_stop_retention_waits_for_its_interval() -> None:
    async def story(t: Tiered) -> None:
        await t.write(2)
        for host in t.cluster.hosts:
            t.cluster.kill(host)
        await asyncio.sleep(100)
        t.cluster.start_all()
        await t.cluster.until(t.cluster.in_sync, "in sync")
        await t.write(20)
        await asyncio.sleep(20)
        assert t.pointer.has_records
        assert await t.read() == t.written
        await t.cluster.until(lambda: t.pointer.start_offset >= 2, "expired", 100)

    config = {"retention.ms": 50_000, "segment.ms": 10_000}  # the first write rolls the segment, which is then uploaded
    run_tiered(story, config=config, settings={"log_retention_check_interval_ms": 60_000})


def test_an_empty_replica_begins_at_the_remote_end_and_then_leads() -> None:
    async def story(t: Tiered) -> None:
        async with t.client.producer() as early:
            t.written[(await early.send("t", b"early")).offset] = b"early"
            await t.write(60)
            await t.cluster.until(lambda: t.pointer.end_offset > 50, "uploaded")
            ((old, first),) = t.replicas().items()
            producers, epochs = first.log.producers(), first.log.epochs.entries
            assert first.log.local_start_offset == 0, "the leader could send everything"
            t.store.faults = StoreFaults(delay_s=(1e-5, 1e-5))  # the footer arrives before the leader's few records
            new = next(host for host in t.cluster.hosts if host != old)
            await t.client.admin.move_partitions({("t", 0): [t.cluster.members[new].node.components.node_id]})
            await t.cluster.until(lambda: t.leader() == new, "moved")
            for _ in range(2):
                log = t.replicas()[new].log
                assert (log.log_start_offset, log.local_start_offset > 50) == (0, True)
                assert (log.producers(), log.epochs.entries[0]) == (producers, epochs[0])
                t.cluster.kill(new)
                t.cluster.start(new)
                await t.cluster.until(lambda: t.leader() == new, "leading again")
            t.written[(await early.send("t", b"late")).offset] = b"late"
        await t.write(20)
        assert await t.read() == t.written
        assert len(t.written) == 82

    run_tiered(story, replication=1, config={"local.retention.bytes": -2})


@pytest.mark.parametrize("reaches_store", [True, False])
def test_a_follower_catches_up_although_the_leader_has_deleted_its_next_offset(reaches_store: bool) -> None:
    """Without the store, it gets the remote records through the leader."""

    async def story(t: Tiered) -> None:
        await t.write(10)
        away = next(host for host in t.cluster.hosts if host != t.leader())
        t.cluster.kill(away)
        await t.write(50)
        await t.until_offloaded()
        t.store.unreachable = set() if reaches_store else {away}
        t.cluster.start(away)
        await t.cluster.until(t.cluster.in_sync, "in sync", 30)
        assert t.replicas()[away].log.producers() == t.replicas()[t.leader()].log.producers()

    run_tiered(story)


def test_a_leader_of_an_unclean_election_continues_the_store() -> None:
    async def story(t: Tiered) -> None:
        await t.write(5)
        leader = t.leader()
        behind = next(host for host in t.replicas() if host != leader)
        t.cluster.kill(behind)
        await t.write(40)
        await t.until_offloaded()
        await asyncio.sleep(3)
        end = t.pointer.end_offset
        t.cluster.kill(leader)
        t.store.unreachable.add(behind)  # otherwise it begins at the remote end before it is elected
        t.cluster.start(behind)
        await t.cluster.until(lambda: t.cluster.members[behind].ready, "ready")
        await asyncio.sleep(5)
        await t.client.admin.elect_leaders([("t", 0)], unclean=True)
        await asyncio.sleep(3)
        assert t.leader() is None
        t.store.heal()
        await t.cluster.until(lambda: t.leader() == behind, "leading")
        t.written = {offset: value for offset, value in t.written.items() if offset < end}
        await t.write(20)
        assert list(t.written) == list(range(end + 20))
        t.cluster.start(leader)
        await t.cluster.until(t.cluster.in_sync, "in sync")
        assert await t.read() == t.written

    run_tiered(story, replication=2, config={"min.insync.replicas": 1})


@pytest.mark.parametrize("commits", [True, False])
def test_a_transaction_whose_marker_an_unclean_election_loses_ends_as_its_parts_say(commits: bool) -> None:
    async def story(t: Tiered) -> None:
        await t.client.admin.create_topic("prices", partitions=1)
        leader = t.leader()
        behind = next(host for host in t.replicas() if host != leader)
        t.cluster.kill(behind)
        await write_transaction(t, 20, commits=commits)
        async with t.client.transaction("writer") as transaction:  # the coordinator forgets the first one
            await transaction.send("prices", b"later")
        await t.until_offloaded()
        await asyncio.sleep(3)
        end = t.pointer.end_offset
        assert 0 < end <= 20
        t.cluster.kill(leader)
        t.cluster.start(behind)
        await t.cluster.until(lambda: t.cluster.members[behind].ready, "ready")
        await t.cluster.until(lambda: t.image(behind).topics["t"].partitions[0].leader is None, "leaderless")
        await t.client.admin.elect_leaders([("t", 0)], unclean=True)
        await t.cluster.until(lambda: t.leader() == behind, "leading")
        log = t.replicas()[behind].log
        await t.cluster.until(lambda: not log.open_transactions(), "ended")
        assert bool(log.aborted_transactions(log.local_start_offset, log.log_end_offset)) != commits
        assert list(await t.read()) == (list(range(end)) if commits else [])

    run_tiered(story, replication=2, config={"min.insync.replicas": 1})


@pytest.mark.parametrize("commits", [True, False])
def test_the_next_transaction_does_not_decide_an_uploaded_one_whose_marker_was_lost(commits: bool) -> None:
    async def story(t: Tiered) -> None:
        await t.client.admin.create_topic("prices", partitions=1)
        leader = t.leader()
        behind = next(host for host in t.replicas() if host != leader)
        t.cluster.kill(behind)
        await write_transaction(t, 20, commits=commits)
        await t.until_offloaded()
        await asyncio.sleep(3)
        end = t.pointer.end_offset
        assert 0 < end <= 20
        t.cluster.kill(leader)
        t.cluster.start(behind)
        await t.cluster.until(lambda: t.cluster.members[behind].ready, "ready")
        await t.cluster.until(lambda: t.image(behind).topics["t"].partitions[0].leader is None, "leaderless")
        await t.client.admin.elect_leaders([("t", 0)], unclean=True)
        await write_transaction(t, 1, commits=not commits)
        log = t.replicas()[behind].log
        await t.cluster.until(lambda: not log.open_transactions(), "ended")
        aborted = log.aborted_transactions(log.local_start_offset, log.log_end_offset)
        assert [each.first_offset for each in aborted] == [end + 1 if commits else 0]
        assert list(await t.read()) == (list(range(end)) if commits else [end + 1])

    run_tiered(story, replication=2, config={"min.insync.replicas": 1})


def test_a_deleted_topic_leaves_no_object() -> None:
    async def story(t: Tiered) -> None:
        await t.client.admin.alter_broker_config(None, {"log.segment.delete.delay.ms": 1_000})
        await t.write(30)
        await t.until_offloaded()
        await t.client.admin.delete_topic("t")
        await t.cluster.until(lambda: t.store.without_claims() == {"store-id"}, "empty")

    run_tiered(story)


def test_turning_a_topic_off_needs_consent_and_moves_its_start() -> None:
    async def story(t: Tiered) -> None:
        await t.write(30)
        await t.until_offloaded()
        local_start = t.replicas()[t.leader()].log.local_start_offset
        assert local_start < t.pointer.end_offset
        for config in ({"remote.storage.enable": "false"}, {"cleanup.policy": "compact"}):
            with pytest.raises(OttlaError, match="remote records"):
                await t.client.admin.alter_topic_config("t", config)
        off = {"remote.storage.enable": "false", "remote.log.delete.on.disable": "true"}
        assert "A follower's disk" in " ".join((await setting_losses.of_topic(t.client, "t", off)).warnings)
        await t.client.admin.alter_topic_config("t", off)
        await t.write(30)
        await t.cluster.until(lambda: not t.numbers(), "empty")
        assert await t.read() == t.written_from(local_start)

    run_tiered(story)


def test_no_default_policy_compacts_a_topic_with_remote_records() -> None:
    """The disks would lose a tombstone whose key stays in the store."""

    async def story(t: Tiered) -> None:
        admin, compact = t.client.admin, {"log.cleanup.policy": "compact"}
        await t.write(30)
        await t.until_offloaded()
        for broker in (None, 1):
            with pytest.raises(OttlaError, match="would compact the tiered topic 't'"):
                await admin.alter_broker_config(broker, compact)
        await admin.alter_topic_config("t", {"cleanup.policy": "delete"})
        await admin.alter_broker_config(None, compact)
        with pytest.raises(OttlaError, match="remote records"):
            await admin.alter_topic_config("t", {"cleanup.policy": None})
        with pytest.raises(OttlaError, match="not for compacted"):
            await admin.create_topic("u", config={"remote.storage.enable": "true"})

    run_tiered(story, replication=1)


def test_local_age_counts_from_the_arrival_and_a_quiet_partition_is_uploaded() -> None:
    async def story(t: Tiered) -> None:
        await t.write(3, [int(EPOCH_S + 3_000) * 1000] * 3)
        await t.cluster.until(lambda: t.pointer.end_offset == 3, "uploaded")
        assert not any(each.log.local_start_offset for each in t.replicas().values())
        await t.until_offloaded()
        assert await t.read() == t.written

    run_tiered(story, config={"local.retention.bytes": -2, "local.retention.ms": 15_000, "segment.ms": 3_000})


def test_reads_pass_the_gaps_of_a_topic_that_was_compacted() -> None:
    async def story(t: Tiered) -> None:
        async with t.client.producer() as producer:
            for number in range(120):
                await producer.send("t", value_of(number), key=b"%d" % (number if number % 40 < 6 else -1))
        await t.cluster.until(lambda: all(each.log.size_bytes < 9_000 for each in t.replicas().values()), "compacted")
        assert not t.numbers()
        before = await t.read()
        await t.client.admin.alter_topic_config("t", {"cleanup.policy": "delete"})
        await t.until_offloaded()
        for start in (0, 10, 43, 60):
            assert await t.read(start) == {offset: value for offset, value in before.items() if offset >= start}

    run_tiered(story, config={"cleanup.policy": "compact"})


def test_a_damaged_batch_of_the_leader_is_not_uploaded() -> None:
    async def story(t: Tiered) -> None:
        await t.write(40)
        await asyncio.sleep(3)
        assert not t.numbers()
        t.cluster.members[t.leader()].storage.rot(t.replicas()[t.leader()].log.segments[1].path, 600, 1)
        await t.client.admin.alter_topic_config("t", {"remote.log.copy.disable": "false"})
        await t.cluster.until(lambda: t.pointer.end_offset > 30 and t.cluster.in_sync(), "uploaded")
        await t.until_offloaded()
        assert await t.read() == t.written

    run_tiered(story, config={"remote.log.copy.disable": "true"})


def test_a_node_that_starts_without_the_store_loses_nothing() -> None:
    async def story(t: Tiered) -> None:
        await t.write(30)
        await t.until_offloaded()
        host = t.leader()
        for store in (None, SimulatedStore(), t.store):  # no option, an empty directory, the right one
            t.cluster.store = store
            await t.cluster.stop(host)
            t.cluster.start(host)
            await t.cluster.until(lambda: t.leader() == host, "leading")
            await t.write(15)
            assert await t.offset(EARLIEST) == 0
            await asyncio.sleep(3)
            assert store in (None, t.store) or not store.objects
        assert await t.read() == t.written

    run_tiered(story, replication=1)


@pytest.mark.parametrize("fault", ["lose", "late"])
def test_the_object_of_a_failed_upload_is_committed_or_deleted(fault: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ottla.broker.remote.manager.DELAYED_SWEEP_S", 40.0)

    async def story(t: Tiered) -> None:
        t.store.plan("create", fault, "/000000000002-")
        await t.write(30)
        await t.until_offloaded()
        writes = 2 if fault == "late" else 1  # an object that the sweep finds is committed
        await t.cluster.until(lambda: sum("/000000000002-" in name for name in t.store.created) == writes, "written")
        await t.until_store_is_exact()
        assert await t.read() == t.written

    run_tiered(story)


@pytest.mark.parametrize("outage", ["fail", "hang", "damage", "no bucket"])
def test_a_reader_waits_for_the_store_and_writes_go_on(outage: str) -> None:
    async def story(t: Tiered) -> None:
        await t.write(30)
        await t.until_offloaded()
        if outage == "no bucket":
            t.store.has_bucket = False
        else:
            t.store.faults = StoreFaults(**{outage: 1.0})
        await t.write(20)
        assert await t.read(45) == t.written_from(45)
        requests, reading = t.store.requests.total(), asyncio.create_task(t.read())
        await asyncio.sleep(8)
        assert not reading.done()
        assert t.store.requests.total() - requests < 60
        t.store.heal()
        assert await reading == t.written
        await t.until_offloaded()
        await t.until_store_is_exact()

    run_tiered(story, seed=2)


@pytest.mark.parametrize("seed", range(1))
def test_nothing_is_lost_with_a_faulty_store_and_dying_nodes(seed: int) -> None:
    async def story(t: Tiered) -> None:
        random = Random(seed)
        t.store.faults = StoreFaults((0.001, 0.3), fail=0.05, lose=0.05, late=0.02, damage=0.05, late_s=3)
        for _ in range(5):
            await t.write(random.randrange(5, 40))
            await asyncio.sleep(random.uniform(0, 2))
            host = random.choice([t.leader(), *t.cluster.hosts]) or "b1"
            random.choice([t.cluster.kill, t.cluster.power_loss])(host)
            await t.write(random.randrange(30))
            await asyncio.sleep(random.uniform(0, 4))
            t.cluster.start(host)
            await t.cluster.until(t.cluster.in_sync, "in sync")
        assert await t.read() == t.written
        t.store.heal()
        await t.until_offloaded()
        assert await t.read() == t.written
        assert len(set(t.store.created)) == len(t.store.created)

    run_tiered(story, seed)


@pytest.mark.parametrize("seed", range(1))
def test_a_tiered_topic_and_a_local_one_give_the_same_results(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ottla.log.remote.part.BLOCK_BYTES", 400)
    monkeypatch.setattr("ottla.log.remote.part.BASE", 3)
    random, topics = Random(seed), ("t", "local")
    times = range(int(EPOCH_S + 1_000) * 1000, int(EPOCH_S + 1_000) * 1000 + 500)  # later than those of all markers

    async def write(writer) -> None:
        for _ in range(random.randrange(1, 12)):
            records = [(value_of(random.randrange(999)), random.choice(times)) for _ in range(random.choice([1, 1, 8]))]
            await asyncio.gather(
                *(writer.send_nowait(topic, value, timestamp_ms=time) for topic in topics for value, time in records)
            )

    async def compare(t: Tiered) -> None:
        queries = [(EARLIEST, None), (LATEST, None), (MAX_TIME, None)]
        for query in (*queries, *((AT_TIME, times[-random.randrange(1, 30)]) for _ in range(4))):
            assert await t.offset(*query) == await t.offset(*query, topic="local"), query
        start = random.randint(await t.offset(EARLIEST), await t.offset(LATEST))
        for isolation in ("read_committed", "read_uncommitted"):
            assert await t.read(start, isolation=isolation) == await t.read(start, "local", isolation=isolation)

    async def story(t: Tiered) -> None:
        await t.client.admin.create_topic("local", partitions=1, config=CONFIG | {"remote.storage.enable": "false"})
        transaction = t.client.transaction("writer")
        async with t.client.producer() as producer:
            for _ in range(10):
                await write(producer)
                with contextlib.suppress(Abort):
                    async with transaction:
                        for writer in (transaction, producer, transaction):
                            await write(writer)
                        if random.random() < 0.5:
                            raise Abort
                await asyncio.sleep(random.uniform(0.2, 3))
                if random.random() < 0.3:
                    start = random.randint(await t.offset(EARLIEST), await t.offset(LATEST))
                    for topic in topics:
                        await t.client.admin.delete_records(topic, {0: start})
                if random.random() < 0.3:
                    await t.cluster.stop(host := t.leader())
                    t.cluster.start(host)
                    await t.cluster.until(t.cluster.in_sync, "in sync")
                await compare(t)
        await t.until_offloaded()
        await compare(t)

    run_tiered(story, seed)


@pytest.mark.parametrize("is_trimmed", [False, True])
def test_a_recovered_quorum_with_an_old_pointer_takes_over_the_later_parts(is_trimmed: bool) -> None:
    async def story(t: Tiered) -> None:
        await t.write(30)
        await t.until_offloaded()
        survivor = next(host for host in t.cluster.hosts if host != t.leader())
        t.cluster.kill(survivor)
        await t.write(40)
        await t.until_offloaded()
        if is_trimmed:
            await t.client.admin.delete_records("t", {0: 45})
        await asyncio.sleep(6)
        before = t.pointer
        for host in t.cluster.hosts:
            t.cluster.kill(host)
        await Operator(t.cluster, survivor, Random(1), "").recover()
        await t.cluster.until(lambda: t.cluster.members[survivor].ready, "ready")
        await asyncio.sleep(5)
        await t.client.admin.elect_leaders([("t", 0)], unclean=True)
        await t.cluster.until(lambda: t.leader() == survivor, "leading")
        assert t.pointer.newest == before.newest
        t.written = {offset: value for offset, value in t.written.items() if offset < before.end_offset}
        assert await t.read() == t.written_from(before.oldest.start_offset)
        t.cluster.start_all()
        await t.cluster.until(t.cluster.in_sync, "in sync")
        await t.write(20)
        await t.until_offloaded()
        assert await t.read() == t.written_from(before.oldest.start_offset)
        await t.until_store_is_exact()

    run_tiered(story)


@pytest.mark.parametrize("later", [1_000_000, None])
def test_a_changed_rate_applies_to_transfers_that_wait(later: int | None) -> None:
    async def story(t: Tiered) -> None:
        await t.client.admin.alter_broker_config(None, {COPY_RATE: 1})
        await t.write(30)
        await asyncio.sleep(5)
        assert len(t.numbers()) <= 1
        await t.client.admin.alter_broker_config(None, {COPY_RATE: later})
        await t.until_offloaded()
        await t.client.admin.alter_broker_config(None, {FETCH_RATE: 1})
        reading = asyncio.create_task(t.read())
        await asyncio.sleep(5)
        assert not reading.done()
        await t.client.admin.alter_broker_config(None, {FETCH_RATE: later})
        assert await reading == t.written

    run_tiered(story, replication=1)


def test_a_download_that_is_cancelled_while_it_waits_uses_none_of_the_rate() -> None:
    async def story(t: Tiered) -> None:
        await t.client.admin.alter_broker_config(None, {FETCH_RATE: 1_000})
        await asyncio.sleep(2)
        member = next(iter(t.cluster.members.values()))
        store = StoreClient(None, member.node.components.manager, Random(1))
        await store.pace_download(10_000)
        for _ in range(3):  # as requests of `ottla remote check` that time out
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(store.pace_download(1_000_000), 1)
        await asyncio.wait_for(store.pace_download(1), 60)

    run_tiered(story, replication=1)
