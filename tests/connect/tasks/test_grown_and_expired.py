"""Dead letters and sinks in topics that have grown, or whose records have expired."""

import time

import pytest

from ottla.client import ConfigError, partition_for_key
from ottla.connect import dead_letters
from ottla.connect.tasks.sink import group_inputs
from tests.client.time_limit import limited
from tests.connect.tasks.harness import (  # noqa: F401
    Appending,
    client,
    drain,
    grow,
    name,
    of,
    refuse,
    retried,
    running,
    send,
    servers,
    stored,
)

pytestmark = pytest.mark.slow

# ruff: noqa: F811

FRAMED = b"\0\0\0\0\1\2a"


@limited
async def test_a_dead_letter_has_its_own_time_and_a_retry_that_of_the_record(client, name):
    old_ms = int(time.time() - 6 * 86_400) * 1000
    async with client.producer() as producer:
        await producer.send(name, b"bad", b"k", timestamp_ms=old_ms)
    await refuse(client, name, b"bad")
    assert (await stored(client, f"dlq.connect-{name}"))[0].timestamp_ms > old_ms
    assert await retried(client, name) == (1, {})
    assert [each.timestamp_ms for each in await stored(client, name)] == [old_ms, old_ms]
    await refuse(client, name, b"bad")
    await client.admin.delete_records(f"dlq.connect-{name}", {0: None})
    assert await dead_letters.expired_dead_letters(client, name) == 2


@limited
async def test_two_dead_letters_of_a_keyless_record_are_retried_once(client, name):
    await send(client, name, b"bad")
    await refuse(client, name, b"bad")
    await refuse(client, name, b"bad")
    written, skipped = await retried(client, name)
    assert (written, skipped) == (1, {b"bad": dead_letters.DUPLICATE})


@limited
@pytest.mark.parametrize(("other", "trims", "last"), [(FRAMED, 0, FRAMED), (FRAMED, 1, None), (b"1", 1, b'{"s":"a"}')])
async def test_a_decoded_value_is_never_written(client, name, other, trims, last):
    await send(client, name, FRAMED, other)
    found = (await stored(client, name))[0]
    record = dead_letters.Record(name, b'{"s":"a"}', None, (), found.timestamp_ms, None, 0, 0)
    await group_inputs.write_dead_letters(client, name, [group_inputs.Bad(record, "refused")])
    await client.admin.delete_records(name, {0: trims})
    await retried(client, name)
    assert [each.value for each in await stored(client, name) if each.offset > 1] == ([last] if last else [])


@limited
@pytest.mark.parametrize("grows_first", [False, True])
async def test_a_key_that_has_moved_is_not_retried(client, name, grows_first):
    await client.admin.create_topic(name, partitions=2)
    keys = [b"%d" % number for number in range(12)]
    for key in keys:
        await send(client, name, key, key=key)
    if grows_first:
        await grow(client, name, 3)
    await refuse(client, name, *keys)
    if not grows_first:
        await grow(client, name, 3)
    written, skipped = await retried(client, name)
    assert written > 0
    assert set(skipped.values()) == {dead_letters.MOVED}
    assert all(partition_for_key(key, 2) == partition_for_key(key, 3) for key in keys if key not in skipped)


@limited
async def test_timestamps_do_not_order_partitions(client, name):
    await client.admin.create_topic(name, partitions=2)
    now_ms = int(time.time()) * 1000
    async with client.producer() as producer:
        await producer.send(name, b"bad", b"k", partition=0, timestamp_ms=now_ms)
        await producer.send(name, b"newer", b"k", partition=1, timestamp_ms=now_ms - 1000)
    await refuse(client, name, b"bad")
    assert await retried(client, name) == (0, {b"bad": dead_letters.NO_ORDER})


@limited
async def test_a_gap_in_an_added_partition_stops_a_sink(client, name):
    await send(client, name, b"a")
    await drain(client, of(name, Appending()))
    await grow(client, name, 2)
    async with client.producer() as producer:
        await producer.send(name, b"lost", partition=1)
    await client.admin.delete_records(name, {1: 1})
    with pytest.raises(ConfigError, match=f"offsets 0 to 0 of {name}-1 were deleted"):
        await drain(client, of(name, Appending()))
    await drain(client, of(f"{name}-new", Appending(), [name]))


@limited
async def test_a_sink_reports_an_open_transaction(client, name, monkeypatch):
    monkeypatch.setattr(group_inputs, "BLOCKED_S", 0)
    await send(client, name, b"a")
    async with running(client, of(name, Appending())) as (task, until):
        async with client.transaction(name) as transaction:
            await transaction.send(name, b"open")
            await until(lambda: f"an open transaction in {name}-0" in task.progress.waiting)
            assert not task.is_idle
        await until(lambda: task.is_idle and not task.progress.waiting)
