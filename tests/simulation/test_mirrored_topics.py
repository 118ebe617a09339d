"""A mirrored topic takes the batches of its writer at their offsets, and nothing from anybody else."""

import asyncio

import pytest

from ottla.client.errors import OttlaError
from ottla.log.batch.rebuilding import PIECE_BATCHES
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.mirrors import (
    MIRROR_WRITER,
    DescribeOriginsRequest,
    MirrorAppendRequest,
    MirroredAppend,
    MirroredLog,
    TopicOrigin,
)

from .mirrored import FENCING, WRITER, Mirrored, batch, batches, gap, records, run_mirrored

pytestmark = pytest.mark.slow

NONE = ErrorCode.NONE
COMPACTED = {"cleanup.policy": "compact", "segment.bytes": 300, "min.cleanable.dirty.ratio": 0.01}


def test_each_partition_of_a_request_succeeds_or_fails_alone() -> None:
    good, large = batch(0, b"a"), batch(0, b"x" * 5_000)
    many = batches(range(PIECE_BATCHES + 5))
    cases = [
        (0, good, NONE, 1),
        (0, large, NONE, 1),
        (0, many, NONE, PIECE_BATCHES + 5),
        (3, batch(3, b"a"), ErrorCode.OFFSET_OUT_OF_RANGE, 0),
        (0, batch(7, b"a")[:-1] + b"!", ErrorCode.CORRUPT_MESSAGE, 0),
        (0, good[:-1], ErrorCode.CORRUPT_MESSAGE, 0),
        (0, batch(0, b"a", producer_id=1, producer_epoch=0, base_sequence=0), ErrorCode.INVALID_RECORD, 0),
        (0, good + batch(2, b"a"), ErrorCode.INVALID_RECORD, 0),
        (0, good, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, 0),
    ]

    async def story(t: Mirrored) -> None:
        await t.client.admin.grow_topic("t", len(cases) - 1)
        appends = [MirroredAppend(t.topic_id, n, case[0], 0, len(case[1])) for n, case in enumerate(cases)]
        response = await t.ask_node(1, MirrorAppendRequest(WRITER, 2_000, tuple(appends)), [case[1] for case in cases])
        assert [(each.error, each.end) for each in response.logs] == [case[2:] for case in cases]
        assert (await t.append(1, batch(2, b"a"))).error is ErrorCode.INVALID_RECORD
        assert (await t.append(None, good)).error is ErrorCode.OFFSET_OUT_OF_RANGE
        t.writer = "another"
        assert (await t.append(1, batch(1, b"a"))).error is ErrorCode.POLICY_VIOLATION

    run_mirrored(story, brokers=1, config={"max.message.bytes": 1_000})


def test_other_writers_are_refused_with_the_name_of_the_mirror_until_the_promotion() -> None:
    async def story(t: Mirrored) -> None:
        await t.write(range(10, 13))
        await t.set_origin(13, FENCING)
        with pytest.raises(OttlaError, match="the mirror dr writes"):
            await t.client.admin.delete_records("t", {0: 11})
        async with t.client.producer(delivery_timeout_s=2) as producer:
            with pytest.raises(OttlaError, match="the mirror dr writes"):
                await producer.send("t", b"early")
        async with t.client.producer() as producer:
            waiting = asyncio.ensure_future(producer.send("t", b"mine"))
            await asyncio.sleep(1)
            await t.set_origin(13, "")
            assert (await waiting).offset == 13
        assert (await t.append(14, batch(14, b"late"))).error is ErrorCode.POLICY_VIOLATION
        assert await t.read() == records(range(10, 13)) | {13: b"mine"}
        described = await t.ask(DescribeOriginsRequest((t.topic_id, "unknown")))
        assert described.origins == (TopicOrigin("source", "topic", (13,)), None)

    run_mirrored(story, brokers=1)


def test_a_result_waits_for_the_in_sync_replicas() -> None:
    async def story(t: Mirrored) -> None:
        first, second = t.followers()
        await t.nodes(t.cluster.pause, first)
        assert (await t.append_once(0, start=50)).error is ErrorCode.REQUEST_TIMED_OUT
        await t.nodes(t.cluster.resume, first)
        assert await t.append(None) == MirroredLog(NONE, "", 50, 50)
        assert {each.log.durable_log_start() for each in t.replicas().values()} == {50}
        await asyncio.sleep(1)  # without a heartbeat between the two pauses, the node would be fenced
        await t.nodes(t.cluster.pause, first)
        assert (await t.append_once(50, batch(50, b"a"))).error is ErrorCode.REQUEST_TIMED_OUT
        await t.nodes(t.cluster.resume, first)
        assert await t.append(51) == MirroredLog(NONE, "", 50, 51)
        await t.client.admin.alter_topic_config("t", {"min.insync.replicas": 3})
        await t.nodes(t.cluster.stop, second)
        await t.cluster.until(lambda: len(t.image.topics["t"].partitions[0].isr) == 2, "shrunk")
        await asyncio.sleep(0.5)
        assert (await t.append_once(51, batch(51, b"a"))).error is ErrorCode.NOT_ENOUGH_REPLICAS

    run_mirrored(story)


@pytest.mark.parametrize("seed", range(3))
def test_a_log_begins_inside_its_first_batch_and_its_start_survives_kills(seed: int) -> None:
    async def story(t: Mirrored) -> None:
        assert await t.append(0, batch(1_000, b"a", b"b", b"c"), 1_001) == MirroredLog(NONE, "", 1_001, 1_003)
        for offset in range(1_003, 1_008):
            assert (await t.append(offset, batch(offset, b"d"), offset - 1)).start == offset - 1
        await t.until_all(lambda replica: replica.log.durable_log_start() == 1_006, "checkpointed")
        await t.restart(t.cluster.kill)
        assert await t.append(None) == MirroredLog(NONE, "", 1_006, 1_008)

    run_mirrored(story, seed, config=COMPACTED)


def test_a_replica_follows_a_new_leader_that_has_not_begun_at_the_high_offset() -> None:
    async def story(t: Mirrored) -> None:
        leader = t.leader().host
        await t.client.admin.move_partitions({("t", 0): [t.replicas()[leader].known_leader, *followers(t)]})
        await asyncio.sleep(1)
        successor = next(h for h in t.followers() if node_id(t, h) == t.image.topics["t"].partitions[0].replicas[1])
        await t.nodes(t.cluster.partition, {(leader, successor)})
        await t.append_once(0, start=50)
        await t.nodes(t.cluster.kill, leader)
        await t.mend()
        assert (await t.append(None)).end == 0
        await t.until_all(lambda replica: replica.log.log_end_offset == 0, "back at 0")

    def node_id(t: Mirrored, host: str) -> int:
        return t.cluster.members[host].node.components.node_id

    def followers(t: Mirrored) -> list[int]:
        return [node_id(t, host) for host in t.followers()]

    run_mirrored(story)


def test_only_the_start_deletes_segments_until_the_promotion() -> None:
    async def story(t: Mirrored) -> None:
        await t.write(range(10), size=200)
        await t.append(10, start=4)
        await t.until_all(lambda replica: replica.log.segments[0].base_offset == 4, "deleted")
        await asyncio.sleep(2)
        assert await t.read() == records(range(4, 10), size=200)
        await t.set_origin(10, "")
        await t.until_all(lambda replica: replica.log.log_start_offset == 10, "expired")

    run_mirrored(story, brokers=1, config={"segment.bytes": 300, "retention.ms": 1, "retention.bytes": 1})


def test_a_record_above_the_fork_replaces_no_older_one() -> None:
    async def story(t: Mirrored) -> None:
        await t.write(range(10), size=200, key=b"k")
        await asyncio.sleep(2)
        assert list(await t.read()) == list(range(10))
        await t.set_origin(5)
        await asyncio.sleep(3)
        assert list(await t.read()) == list(range(4, 10))

    run_mirrored(story, brokers=1, config=COMPACTED)


def test_only_records_below_the_fork_are_uploaded_and_a_tiered_start_rises() -> None:
    async def story(t: Mirrored) -> None:
        await t.write(range(100, 140), size=200)
        await t.set_origin(120)
        await t.cluster.until(lambda: t.image.remote.pointer(t.topic_id, 0).end_offset > 115, "uploaded")
        await asyncio.sleep(5)
        assert t.image.remote.pointer(t.topic_id, 0).end_offset <= 120
        assert t.leader().node.components.remote.upload_age_s == 0
        await t.append(140, start=110)
        await t.until_all(lambda replica: replica.log.log_start_offset == 110, "trimmed")
        assert await t.read() == records(range(110, 140), size=200)

    run_mirrored(story, remote=True, config={"internal.segment.bytes": 2_500, "local.retention.bytes": 0})


def test_empty_batches_disturb_neither_readers_nor_compaction() -> None:
    far = 2**31 + 5

    async def story(t: Mirrored) -> None:
        first, last = batch(6, b"first", key=b"a", time_ms=10), batch(far, b"last", key=b"b", time_ms=20)
        assert (await t.append(0, gap(0, 6) + first + gap(7, far) + last + gap(far + 1, far + 9))).end == far + 9
        await t.set_origin(far + 9, "")
        await t.restart(t.cluster.stop)
        assert t.replicas()["b1"].log.empty_batches_end == far + 9
        for _ in range(2):
            assert await t.read() == {6: b"first", far: b"last"}
            assert [await t.client.admin.offsets_for_time("t", ms) for ms in (0, 11)] == [{0: 6}, {0: far}]
            await t.client.admin.alter_topic_config("t", COMPACTED)
            await t.cluster.until(lambda: t.replicas()["b1"].log.first_dirty_offset >= 7, "compacted")
        taken = []
        async with asyncio.timeout(60), t.client.queue("t", group="q") as worker:
            async for job in worker:
                taken.append(job.offset)
                if len(taken) == 2:
                    break
        assert taken == [6, far]

    run_mirrored(story, brokers=1)


def test_an_open_transaction_ends_without_a_marker_in_a_mirrored_log() -> None:
    async def story(t: Mirrored) -> None:
        async with t.client.producer() as producer:
            await producer.send("t", b"plain")
        async with t.client.transaction("x") as transaction:
            await transaction.send("t", b"open")
            await transaction.flush()
            await t.set_origin(1, WRITER, expected="")
        await t.restart(t.cluster.stop)
        await asyncio.sleep(12)
        assert [each.state for each in (await t.client.admin.list_transactions()).transactions] == ["CompleteCommit"]
        assert await t.append(None) == MirroredLog(NONE, "", 0, 2, 1)

    run_mirrored(story, brokers=1, config={MIRROR_WRITER: ""})
