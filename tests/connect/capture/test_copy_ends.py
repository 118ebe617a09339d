"""A source reports the end of a copy, and a sink finds out whether it has reached that end."""

import pytest

from ottla.client.capture.captured_tables import CapturedTable
from ottla.client.capture.table_headers import TableHeader
from ottla.connect import Record
from ottla.connect.capture.topics import CaptureTopics
from ottla.connect.tasks.sink import copy_ends
from ottla.connect.tasks.sink.copy_ends import CopyEnds, finished_offset
from ottla.connect.tasks.sink.decision import Commit
from ottla.protocol.mirrors import TopicOrigin
from tests.connect.tasks.harness import Appending, client, drain, name, of, recreate, send, servers  # noqa: F401
from tests.connect.tasks.restores import set_origin
from tests.helpers import polling

pytestmark = pytest.mark.slow

# ruff: noqa: F811


def described(name, **columns):
    return CapturedTable(name, "db", TableHeader(name, "public", "t", columns=columns), ("id",))


async def started(client, name, *, has_transforms=False, **columns):
    topics = CaptureTopics(client, name, lambda: "connect-offsets", has_transforms=has_transforms)
    await topics.declare([described(name, **columns)], [], may_share=False)
    return topics


async def is_complete(client, name, generation, offsets, ends=None, topic=""):
    ends, topic = ends or CopyEnds(client, name), topic or name
    return await ends.is_copy_complete(topic, await ends.topic_id(topic), (name, "public", "t"), generation, offsets)


async def test_a_copy_ends_at_its_last_committed_record(client, name):
    source = await started(client, name)
    async with client.transaction(name) as transaction:
        await transaction.send(name, b"1", b"1")
        await transaction.send(name, b"2", b"2")
    with pytest.raises(KeyError):  # noqa: PT012
        async with client.transaction(name) as transaction:
            await transaction.send(name, b"3", b"3")
            await transaction.flush()
            raise KeyError
    assert not await is_complete(client, name, 5, {0: 2})
    await source.report_copy("public", "t", 5, "")
    await send(client, name, b"later", key=b"4")
    await polling.until(lambda: is_complete(client, name, 5, {0: 2}))
    assert not await is_complete(client, name, 5, {0: 1})
    assert not await is_complete(client, name, 5, {})


async def test_the_ends_survive_restarts_new_columns_and_later_copies(client, name):
    await (await started(client, name)).report_copy("public", "t", 5, "")
    await send(client, name, b"1", key=b"1")
    source = await started(client, name, id="integer")
    await source.report_copy("public", "t", 5, "")
    await source.report_copy("public", "t", 7, "")
    await source.report_copy("public", "t", 8, "the id of a replaced topic")
    assert [await is_complete(client, name, generation, {}) for generation in (5, 6, 7)] == [True, False, False]
    assert [await is_complete(client, name, generation, {0: 1}) for generation in (6, 7, 8)] == [False, True, False]


async def test_a_restarted_source_reports_to_the_topics_of_its_transforms(client, name):
    source = await started(client, name, has_transforms=True)
    await source.route(Record(name), Record(f"{name}-routed"))
    assert not await is_complete(client, name, 5, {}, topic=f"{name}-routed")
    await (await started(client, name, has_transforms=True)).report_copy("public", "t", 5, "")
    assert await is_complete(client, name, 5, {}, topic=f"{name}-routed")


async def test_records_that_the_sink_has_dropped_count_as_passed(client, name):
    source = await started(client, name)
    await send(client, name, b"bad", key=b"1")
    await source.report_copy("public", "t", 5, "")
    assert not await is_complete(client, name, 5, {})
    await drain(client, of(name, Appending()))
    assert await is_complete(client, name, 5, {})


def test_a_commit_does_not_count_after_the_destination_has_moved_back():
    assert [finished_offset(stored, Commit.of(9, '{"written":4}')) for stored in (None, 3, 4, 12)] == [0, 3, 9, 12]


@pytest.mark.parametrize(("fork", "expected"), [(2, True), (1, False)])
async def test_a_restored_topic_has_a_copy_only_below_its_fork(client, name, fork, expected):
    source = await started(client, name)
    await send(client, name, b"1", b"2", key=b"1")
    await source.report_copy("public", "t", 5, "")
    origin = TopicOrigin("cluster", await CopyEnds(client, name).topic_id(name), (fork,), time_ms=1)
    await recreate(client, name, b"1", b"2")
    await set_origin(client, name, origin)
    assert await is_complete(client, name, 5, {0: 2}) is expected


async def test_without_a_description_a_pause_ends_the_copy_with_a_warning(client, name, caplog):
    now_s = 0.0
    ends = CopyEnds(client, name, lambda: now_s)
    for count in (1, 2):
        await send(client, name, b"row")
        now_s += copy_ends.QUIET_S
        assert not await is_complete(client, name, 5, {0: count}, ends)
    now_s += copy_ends.QUIET_S
    assert not await is_complete(client, name, 5, {0: 1}, ends)
    assert "assumes" not in caplog.text
    await send(client, name, b"a topic that never pauses")
    now_s += copy_ends.UNKNOWN_MAX_S
    assert await is_complete(client, name, 5, {0: 2}, ends)
    assert "assumes that the new snapshot" in caplog.text
