"""A mirror's truncation removes the same committed records from every replica, whatever happens to the nodes."""

import asyncio
from typing import Any

import pytest

from ottla.broker.server.shutdown import CHECKPOINT_INTERVAL_S
from ottla.log.model import Offset
from ottla.log.partition.truncation_mark import is_truncation_mark
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.mirrors import MIRROR_WRITER, MirroredLog, TruncateMirroredRequest, Truncation

from .mirrored import WRITER, Mirrored, batch, batches, records, run_mirrored
from .world import seeded

pytestmark = pytest.mark.slow

NONE = ErrorCode.NONE
SMALL_SEGMENTS = {"segment.bytes": 300}


async def until_checkpointed() -> None:
    await asyncio.sleep(CHECKPOINT_INTERVAL_S + 1)


async def truncated(t: Mirrored, offset: int, **options: Any) -> MirroredLog:
    await t.truncate(offset, **options)
    return await t.append(None)


def test_a_replica_that_has_missed_two_truncations_applies_both() -> None:
    async def story(t: Mirrored) -> None:
        await t.write(range(10))
        await until_checkpointed()
        await t.nodes(t.cluster.stop, t.followers()[0])
        assert (await truncated(t, 3)).end == 3
        await t.write(range(3, 12), b"b")
        assert (await truncated(t, 8)).end == 8
        await t.set_origin(8, "")
        await t.mend()
        assert await t.read() == records(range(3)) | records(range(3, 8), b"b")

    run_mirrored(story, config=SMALL_SEGMENTS)


def test_an_eligible_replica_that_was_away_is_truncated_before_it_leads() -> None:
    async def story(t: Mirrored) -> None:
        await t.write(range(10))
        await until_checkpointed()
        away, state = t.followers()[0], lambda: t.image.topics["t"].partitions[0]
        await t.nodes(t.cluster.stop, away)
        await t.cluster.until(lambda: bool(state().elr), "eligible")
        await t.truncate(4)
        others = list(t.replicas())
        for host in others:
            await t.nodes(t.cluster.power_loss, host)
        await t.nodes(t.cluster.start, away)
        await t.nodes(t.cluster.start, others[0])
        await t.cluster.until(lambda: t.cluster.members[away].ready and t.followers() != list(t.replicas()), "led")
        assert (t.leader().host, (await t.append(None)).end) == (away, 4)
        await t.mend()
        assert await t.read() == records(range(4))

    run_mirrored(story, config={"min.insync.replicas": 3, "flush": "os"})  # synced replicas would stay eligible


def test_after_a_reset_a_log_begins_lower_and_no_checkpoint_brings_back_its_old_offsets() -> None:
    async def story(t: Mirrored) -> None:
        await t.write(range(100, 110), size=200, key=b"k")
        await t.set_origin(110)
        await until_checkpointed()
        await t.until_all(lambda replica: replica.log.first_dirty_offset > 100, "compacted")
        assert await truncated(t, 105, is_reset=True) == MirroredLog(NONE)
        await t.until_all(lambda replica: replica.truncated_epoch == replica.leader_epoch > 0, "truncated")
        for member in t.cluster.members.values():
            stored = member.node.components.logs.managers[0]._checkpoints
            assert not any(
                each.get(("t", 0)) for each in (stored.high_watermarks, stored.log_starts, stored.first_dirty)
            )
        await t.write(range(20, 25), b"b", key=b"k")
        await t.restart(t.cluster.kill)
        assert await t.read() == records(range(20, 25), b"b")

    run_mirrored(story, config={"cleanup.policy": "compact", "min.cleanable.dirty.ratio": 0.01, **SMALL_SEGMENTS})


def test_a_truncation_is_applied_once_even_if_the_log_has_no_records_since() -> None:
    async def story(t: Mirrored) -> None:
        await t.write(range(5))
        await truncated(t, 0, is_reset=True, change_id="once")
        await t.append(0, start=70)
        await t.truncate(0, is_reset=True, change_id="once")
        (follower, *_), leader = t.followers(), t.leader().host
        for host in (follower, leader):
            await t.nodes(t.cluster.stop, host)
            await t.mend()
        assert t.cluster.loop.trace.tail(20_000).count("log.truncated_by_mirror") == 3
        assert await t.append(None) == MirroredLog(NONE, "", 70, 70)

    run_mirrored(story)


def test_a_lost_mark_costs_no_later_record_and_a_moved_log_keeps_its_mark() -> None:
    async def story(t: Mirrored) -> None:
        await t.write(range(5))
        await truncated(t, 2)
        await t.write(range(2, 6), b"b")
        await t.client.admin.move_to_directories(1, {("t", 0): other_directory(t)})
        await t.cluster.until(lambda: t.replicas()["b1"].log.moves == 1, "moved")
        directory, member = t.replicas()["b1"].log.directory, t.leader()
        await t.nodes(t.cluster.stop, "b1")
        (mark,) = filter(is_truncation_mark, member.storage.listdir(directory))
        member.storage.remove(directory / mark)
        await t.mend()
        assert await t.read() == records(range(2)) | records(range(2, 6), b"b")

    def other_directory(t: Mirrored) -> str:
        return "/two" if str(t.replicas()["b1"].log.directory.parent) == "/one" else "/one"

    run_mirrored(story, brokers=1, settings={"log_dirs": "/one,/two"})


def test_a_transaction_whose_marker_is_removed_is_open_again() -> None:
    async def story(t: Mirrored) -> None:
        with pytest.raises(KeyError):  # noqa: PT012
            async with t.client.transaction("x") as transaction:
                await transaction.send("t", b"aborted")
                await transaction.flush()
                raise KeyError
        await t.until_all(lambda replica: replica.high_watermark == 2, "ended")
        await t.set_origin(1, WRITER, expected="")
        assert await truncated(t, 1) == MirroredLog(NONE, "", 0, 1, 0)
        assert await truncated(t, 0) == MirroredLog(NONE)
        await t.write(range(3))
        assert [each.log.aborted_transactions(Offset(0), Offset(3)) for each in t.replicas().values()] == [[]] * 3
        assert await t.read(isolation="read_committed") == records(range(3))

    run_mirrored(story, config={MIRROR_WRITER: ""})


def test_a_queue_delivers_the_records_that_replace_finished_ones() -> None:
    async def finish(t: Mirrored, count: int) -> list[bytes]:
        values = []
        async with t.client.queue("t", group="q") as queue:
            for _ in range(count):
                job = await queue.take()
                values.append(job.value)
                await job.ack()
        return values

    async def story(t: Mirrored) -> None:
        await t.write(range(4))
        await finish(t, 4)
        await truncated(t, 2)
        await t.write(range(2, 4), b"b")
        assert await finish(t, 2) == [b"b2", b"b3"]

    run_mirrored(story, brokers=1)


def test_a_tiered_log_is_truncated_above_its_parts_and_below_its_start_but_not_into_them() -> None:
    async def story(t: Mirrored) -> None:
        await t.write(range(40), size=200)
        await t.set_origin(20)
        await t.cluster.until(lambda: t.image.remote.pointer(t.topic_id, 0).end_offset > 15, "uploaded")
        refused = await t.ask(TruncateMirroredRequest(WRITER, (Truncation(t.topic_id, 0, 10),)))
        assert refused.error is ErrorCode.POLICY_VIOLATION
        assert "delete the topic" in refused.message
        await truncated(t, 30)
        assert await t.read() == records(range(30), size=200)
        await t.append(30, start=28)
        await t.until_all(lambda replica: replica.log.log_start_offset == 28, "trimmed")
        assert await truncated(t, 22) == MirroredLog(NONE, "", 22, 22)
        await t.write(range(22, 50), b"b", size=200)
        await t.set_origin(50, "")
        await t.cluster.until(lambda: t.image.remote.pointer(t.topic_id, 0).end_offset > 40, "uploaded again")
        assert await t.read() == records(range(22, 50), b"b", size=200)

    run_mirrored(story, remote=True, config={"internal.segment.bytes": 2_500, "local.retention.bytes": 0})


def test_many_logs_share_the_writes_of_the_checkpoints() -> None:
    count = 60

    async def story(t: Mirrored) -> None:
        await t.client.admin.grow_topic("t", count)
        manager, data = t.leader().node.components.manager, batches(range(2))
        await t.append_to_all(count, 0, data)
        await until_checkpointed()
        storage, written = t.leader().storage, []
        replace = storage.replace
        storage.replace = lambda old, new: (written.append(new.name), replace(old, new))[1]
        await t.ask(TruncateMirroredRequest(WRITER, tuple(Truncation(t.topic_id, n, 1) for n in range(count))))
        await t.cluster.until(lambda: len(manager.led) == count, "led again")
        assert {each.high_watermark for each in manager.led} == {1}
        assert len([name for name in written if name.endswith("offset-checkpoint")]) < count // 4

    run_mirrored(story, brokers=1)


@pytest.mark.quick_cases(change=2)
@pytest.mark.parametrize("change", range(1, 41))  # a reset makes fewer than 40
@pytest.mark.parametrize("is_reset", [False, True], ids=["truncation", "reset"])
def test_the_power_fails_at_each_change_of_the_disk(is_reset: bool, change: int) -> None:
    async def story(t: Mirrored) -> None:
        await t.write(range(100, 108), size=60)
        await until_checkpointed()
        request = TruncateMirroredRequest(WRITER, (Truncation(t.topic_id, 0, 103, is_reset),), "once")
        await t.nodes(t.cluster.cut_power_at, "b1", change)
        asking = asyncio.create_task(t.ask(request))
        await asyncio.sleep(1)
        await t.nodes(t.cluster.power_loss, "b1")
        await t.mend()
        await asking
        first = 20 if is_reset else 103
        assert (await t.append(None)).end == (0 if is_reset else 103)
        await t.write(range(first, first + 2), b"b")
        await t.restart(t.cluster.kill)
        assert await t.read() == records(range(100, first), size=60) | records(range(first, first + 2), b"b")

    run_mirrored(story, change, brokers=1, config=SMALL_SEGMENTS)


@pytest.mark.parametrize("seed", range(2))
def test_truncations_amid_kills_and_power_losses(seed: int) -> None:
    """One node at a time fails, often in the middle of its truncation, and may stay away for the next ones."""
    rng = seeded(seed, "truncations")

    async def fail(t: Mirrored) -> None:
        await t.mend()
        host, how = rng.choice(t.cluster.hosts), rng.choice(["kill", "power_loss", "stop", *["cut_power_at"] * 3])
        await t.nodes(getattr(t.cluster, how), host, *([rng.randrange(1, 40)] if how == "cut_power_at" else []))

    async def story(t: Mirrored) -> None:
        expected: dict[int, bytes] = {}
        start = end = 0
        for turn in range(5):
            first, mark = end or rng.choice([0, rng.randrange(50)]), b"%d:" % turn
            start, end = start if end else first, first + rng.randrange(2, 10)
            start = rng.choice([start, start, rng.randrange(start, end)])
            expected |= records(range(first, end), mark, size=60)
            while (known := (await t.append(None)).end) != end:
                await t.append(known, batches(range(known or first, end), mark, size=60), start)
            await t.until_started_at(start)
            await asyncio.sleep(rng.choice([0, 0, 6]))
            if not turn or rng.random() < 0.6:
                await fail(t)
            is_reset = rng.random() < 0.2
            end = 0 if is_reset else rng.randrange(max(1, start - 2), end + 1)
            start = min(start, end)
            expected = {offset: value for offset, value in expected.items() if start <= offset < end}
            assert (await truncated(t, end, is_reset=is_reset, change_id=f"turn {turn}")).end == end
        await t.mend()
        assert await t.read() == expected
        assert await t.append(end, batch(end, b"last")) == MirroredLog(NONE, "", start, end + 1)

    run_mirrored(story, seed, config=SMALL_SEGMENTS)
