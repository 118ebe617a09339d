"""On a cluster, each record is written, or is a dead letter, or its connector stops and says why."""

import asyncio
import sqlite3
from contextlib import closing

import aiohttp
import msgspec
import pytest

import ottla.client as ottla
from ottla.cli.main import run as command
from ottla.client import ConfigError
from ottla.client.capture.table_headers import TABLE, TableHeader
from ottla.client.group import classic_membership
from ottla.connect import Bad, Checkpoint, Record, Source, dead_letters
from ottla.connect.configuration import check_connector
from ottla.connect.run import make_task, run
from ottla.connect.tasks.dead_letters import write_dead_letters
from ottla.connect.tasks.sink import group_inputs
from ottla.connect.tasks.source.offset_store import ClusterOffsetStore
from tests.client.time_limit import limited
from tests.connect.tasks.harness import (
    Appending,
    Exact,
    client,
    dead,
    drain,
    name,
    of,
    recreate,
    refuse,
    retried,
    running,
    send,
    servers,
    stored,
    yielding,
)
from tests.helpers.ports import free_ports

pytestmark = pytest.mark.slow

__all__ = ["client", "name", "servers"]  # fixtures


# --- positions -------------------------------------------------------------------------------------------------------


@limited
async def test_a_topic_that_is_recreated_while_a_sink_runs_is_read_from_the_start(client, name):
    sink = Appending()
    await send(client, name, b"a", b"b")
    async with running(client, of(name, sink)) as (task, until):
        await until(lambda: task.is_idle)
        old = sink.topic_ids[name]
        await recreate(client, name, b"c", b"d", b"e")
        await until(lambda: b"e" in sink.values)
    assert sink.values == [b"a", b"b", b"c", b"d", b"e"]
    assert old != sink.topic_ids[name] == (await client.admin.describe_topic(name)).topic_id


@limited
async def test_a_write_during_which_its_topic_is_recreated_commits_nothing_in_the_new_one(client, name, monkeypatch):
    class Slow(Appending):
        async def write(self, records):
            if not self.values:
                assigned.clear()
                with monkeypatch.context() as patch:  # a consumer that sees the topic missing waits for the write
                    patch.setattr(client.cluster, "_apply", lambda _: None)
                    async with ottla.connect(list(map(str, client.cluster._servers))) as other:
                        await recreate(other, name)
                await assigned.wait()
            await super().write(records)

    async def noting(inputs, keys, begin=group_inputs.SinkGroupInputs._begin):
        try:
            await begin(inputs, keys)
        finally:
            assigned.set()

    monkeypatch.setattr(classic_membership, "METADATA_AGE_S", 0.2)
    monkeypatch.setattr(group_inputs.SinkGroupInputs, "_begin", noting)
    sink, assigned = Slow(), asyncio.Event()
    await send(client, name, b"a", b"b")
    async with running(client, of(name, sink)) as (task, until):
        await until(lambda: sink.values and task.is_idle)
    await send(client, name, b"c", b"d", b"e")
    await drain(client, of(name, sink))
    assert sink.values == [b"a", b"b", b"c", b"d", b"e"]


@limited
async def test_a_sink_with_checkpoints_stops_at_a_recreated_topic_until_they_are_removed(client, name):
    sink = Exact()
    await send(client, name, b"a", b"b")
    await drain(client, of(name, sink))
    await recreate(client, name, b"c", b"d", b"e")
    with pytest.raises(ConfigError, match="deleted and created again"):
        await drain(client, of(name, sink))
    sink.checkpoints.clear()
    await drain(client, of(name, sink))
    assert sink.values == [b"a", b"b", b"c", b"d", b"e"]


@limited
async def test_the_files_sink_appends_a_recreated_topic(client, name, tmp_path):
    files = check_connector(name, {"use": "files-sink", "topics": [name], "directory": str(tmp_path)})
    await send(client, name, b"a", b"b")
    await drain(client, files)
    await recreate(client, name, b"c", b"d", b"e")
    await drain(client, files)
    assert (tmp_path / f"{name}-0.jsonl").read_text().split() == list("abcde")


@limited
async def test_an_offset_without_an_id_or_a_commit_stops_the_sink(client, name):
    sink = Exact()
    sink.checkpoints[f"{name}/0/0"] = Checkpoint(name, 0, 5)
    await send(client, name, b"a")
    with pytest.raises(ConfigError, match=f"offset 5 of {name}-0, but that may be"):
        await drain(client, of(name, sink))


@pytest.mark.parametrize("kind", [Appending, Exact])
@limited
async def test_deleted_records_stop_a_sink_until_that_is_resolved(client, servers, name, kind):
    sink = kind()
    await send(client, name, b"a")
    await drain(client, of(name, sink))
    await send(client, name, b"b", b"c", b"d")
    await client.admin.delete_records(name, {0: 3})
    with pytest.raises(ConfigError, match=f"offsets 1 to 2 of {name}-0 were deleted") as raised:
        await drain(client, of(name, sink))
    remedy = raised.value.hint.partition("ottla ")[2].split()
    assert await asyncio.to_thread(command, [*remedy, "-y", "--servers", ",".join(servers)]) == 0
    await drain(client, of(name, sink))
    assert sink.values == [b"a", b"d"]


@limited
async def test_a_new_destination_is_written_from_the_beginning_or_from_a_seek(client, servers, name, tmp_path, caplog):
    async def written(directory):
        settings = {"use": "files-sink", "topics": [name], "directory": str(tmp_path / directory)}
        await drain(client, check_connector(name, settings))
        return (tmp_path / directory / f"{name}-0.jsonl").read_text().split()

    seek = ["group", "seek", f"connect-{name}", "--to", f"{name}:0:1", "-y", "--servers", ",".join(servers)]
    await send(client, name, b"1", b"2")
    assert await written("first") == await written("second") == ["1", "2"]
    assert await asyncio.to_thread(command, seek) == 0
    assert await written("third") == ["2"]
    assert await asyncio.to_thread(command, seek) == 0
    assert await written("third") == ["2"]
    assert f"resolve {name} --to {name}:0:1" in caplog.text


@limited
async def test_a_sink_is_moved_before_its_first_start_and_keeps_a_skip(client, servers, name, tmp_path):
    async def skip_and_write(value, renamed=name):
        await send(client, name, b"skipped")
        words = f"connect resolve {name} --to end -t {name} -y --servers {','.join(servers)}"
        assert await asyncio.to_thread(command, words.split()) == 0
        await drain(client, check_connector(name, settings))
        await send(client, name, value)
        await drain(client, check_connector(renamed, settings))

    settings = {"use": "files-sink", "topics": [name], "directory": str(tmp_path)}
    await skip_and_write(b"a")
    await skip_and_write(b"b", f"{name}-renamed")
    assert (tmp_path / f"{name}-0.jsonl").read_text().split() == ["a", "b"]


@pytest.mark.parametrize(("option", "values"), [("--adopt", [b"a"]), ("", [b"a", b"a"])])
@limited
async def test_a_sink_with_another_name_and_other_settings_stops_once(client, servers, name, option, values):
    class Tuned(Exact):
        timeout_s: int = 1

    sink = Tuned()
    await send(client, name, b"a")
    await drain(client, of(f"{name}-former", sink, [name]))
    sink.timeout_s = 2
    with pytest.raises(ConfigError, match="another sink"):
        await drain(client, of(name, sink))
    words = f"connect resolve {name} {option} -y --servers {','.join(servers)}"
    assert await asyncio.to_thread(command, words.split()) == 0
    await drain(client, of(name, sink))
    assert (sink.values, len(sink.checkpoints)) == (values, len(values))


@pytest.mark.parametrize("renamed", ["", "-renamed"])
@limited
async def test_a_deleted_transaction_marker_is_no_gap(client, name, renamed):
    sink = Exact()
    async with client.transaction(name) as transaction:
        await transaction.send(name, b"a")
    async with running(client, of(name, sink)) as (task, until):
        await until(lambda: task.is_idle)
        while (await client.admin.describe_group(f"connect-{name}")).partitions[0].committed != 2:
            await asyncio.sleep(0.01)
    await client.admin.delete_records(name, {0: 2})
    await send(client, name, b"b")
    await drain(client, of(name + renamed, sink, [name]))
    assert sink.values == [b"a", b"b"]


@limited
async def test_a_sink_writes_the_topics_that_exist_and_waits_for_the_others(client, name):
    sink = Appending()
    async with running(client, of(name, sink, [name, f"{name}-late"])) as (task, until):
        await until(lambda: task.progress.waiting == f"the topic {name}, {name}-late to be created")
        await send(client, name, b"a")
        await until(lambda: sink.values)
        assert task.progress.waiting == f"the topic {name}-late to be created"
        await send(client, f"{name}-late", b"b")
        await until(lambda: len(sink.values) == 2)
        assert (sink.values, task.progress.waiting) == ([b"a", b"b"], "")


@limited
async def test_a_sink_does_not_wait_for_a_topic_that_cannot_exist(servers, name):
    with pytest.raises(ConfigError, match="name of a topic is wrong"):
        await run([of(name, Appending(), ["a b"])], ",".join(servers))


@limited
async def test_a_cancelled_run_ends_only_when_all_its_connectors_have(client, servers, name):
    closed = []

    class SlowToClose(Appending):
        async def close(self):
            await asyncio.sleep(1)
            closed.append(self)

    quick, slow = Appending(), SlowToClose()
    await send(client, name, b"a")
    work = asyncio.create_task(run([of(name, quick), of(f"{name}-slow", slow, [name])], ",".join(servers)))
    while not (quick.values and slow.values):
        assert not work.done()
        await asyncio.sleep(0.05)
    work.cancel()
    await asyncio.wait([work])
    assert closed


@limited
async def test_a_consumer_ends_a_list_of_columns_by_its_bytes(client, name):
    await send(client, name, *[bytes(100_000)] * 10)
    async with client.consumer(name, group=name, start="earliest") as consumer:
        async for found in consumer.column_batches(1_000, 3_600, max_bytes=250_000):
            assert len(found[0].offsets) >= 3
            break


# --- dead letters ----------------------------------------------------------------------------------------------------


@limited
async def test_a_record_that_the_destination_passed_before_a_crash_is_a_dead_letter(client, name):
    sink = Exact()
    await send(client, name, b"a", b"poison", b"b")

    async def crash(bad):
        raise SystemError("killed")

    async with running(client, of(name, sink)) as (task, until):
        task._write_dead_letters = crash
        with pytest.raises(SystemError):
            await until(lambda: False)
    assert (sink.checkpoints[f"{name}/0/0"].offset, await dead(client, name)) == (3, [])
    for _ in range(2):
        await drain(client, of(name, sink))
    assert (sink.values, await dead(client, name)) == ([b"a", b"b"], [b"poison"])


@limited
async def test_a_large_last_record_is_one_whole_dead_letter_of_a_sink(client, name, caplog):
    sink, large = Exact(), b"bad" + bytes(2_000_000)
    await client.admin.create_topic(name, partitions=1, config={"max.message.bytes": 3_000_000})
    await send(client, name, b"a", large)
    for _ in range(2):
        await drain(client, of(name, sink))
    assert await dead(client, name) == [large]
    assert f"{name} made a dead letter of the record at offset 1 of {name}-0: refused" in caplog.text


@limited
async def test_a_large_record_of_a_source_is_counted_kept_whole_and_retried(client, servers, name):
    large = bytes(2_000_000)

    class Large(Source):
        async def read(self, unit, position):
            if position is None:
                self.skipped_records += 2
                yield [Record(name, large, b"1"), Record(name, b"small", b"2", position=1)]

    address = f"127.0.0.1:{free_ports(1)[0]}"
    work = asyncio.create_task(run([of(name, Large())], ",".join(servers), address))
    while not await dead(client, name):
        assert not work.done()
        await asyncio.sleep(0.05)
    async with aiohttp.ClientSession() as session:
        page = ""
        while f'ottla_connect_dead_letters_total{{connector="{name}",task="0"}} 1.0' not in page:
            page = await (await session.get(f"http://{address}/metrics")).text()
    assert f'ottla_connect_skipped_records_total{{connector="{name}",task="0"}} ' in page
    assert f'ottla_connect_skipped_records_total{{connector="{name}",task="0"}} 0.0' not in page
    work.cancel()
    await asyncio.wait([work])
    await client.admin.alter_topic_config(name, {"max.message.bytes": 3_000_000})
    await client.cluster.refresh([name])
    assert await dead_letters.retry(client, name, await dead_letters.waiting_dead_letters(client, name)) == (1, [])
    assert [record.value for record in await stored(client, name)] == [b"small", large]


@limited
async def test_a_retry_undoes_no_newer_record_and_keeps_the_partition(client, name):
    await client.admin.create_topic(name, partitions=3)
    await send(client, name, b"updated", b"newer", key=b"1")
    await send(client, name, b"deleted", None, key=b"2")
    async with client.producer() as producer:
        for partition in range(3):
            for value in (b"first", b"last"):
                await producer.send(name, value, b"p%d" % partition, partition=partition)
    await refuse(client, name, b"updated", b"deleted", b"first", b"last")
    newer = dict.fromkeys([b"updated", b"deleted", b"first"], dead_letters.NEWER_RECORD)
    assert await retried(client, name) == (3, newer)
    last = {record.partition: (record.key, record.value) for record in await stored(client, name)}
    assert last == {partition: (b"p%d" % partition, b"last") for partition in range(3)}


@limited
async def test_a_retry_skips_an_old_generation_and_what_it_cannot_check(client, name):
    def table(generation):
        return ((TABLE, msgspec.json.encode(TableHeader("shop", "public", "t", generation))),)

    await send(client, name, b"trimmed", key=b"0")
    await send(client, name, b"old", key=b"1", headers=table(1))
    await send(client, name, b"new", key=b"2", headers=table(2))
    await refuse(client, name, b"trimmed", b"old", b"new")
    await client.admin.delete_records(name, {0: 1})
    assert await retried(client, name) == (
        1,
        {b"trimmed": dead_letters.NO_HISTORY, b"old": dead_letters.NEWER_GENERATION},
    )


@limited
async def test_a_retry_of_a_source_writes_only_the_newest_record_of_each_key(client, name):
    async with client.producer() as producer:
        await producer.send(name, b"older", b"1", timestamp_ms=1)
    rows = [(b"first", b"1"), (b"second", b"1"), (b"stale", b"2")]
    await write_dead_letters(client, name, [Bad(Record(name, value, key), "refused") for value, key in rows])
    async with client.producer() as producer:
        await producer.send(
            name, b"newer", b"2", timestamp_ms=(await stored(client, f"dlq.connect-{name}"))[-1].timestamp_ms + 1
        )
    assert await retried(client, name) == (
        1,
        {b"first": dead_letters.NEWER_DEAD_LETTER, b"stale": dead_letters.NEWER_RECORD},
    )
    assert (await stored(client, name))[-1].value == b"second"


@limited
async def test_a_record_that_is_written_during_a_retry_is_not_undone(client, name, monkeypatch):
    await send(client, name, b"old", key=b"1")
    await refuse(client, name, b"old")
    read_history = dead_letters._read_history

    async def overtaken(*arguments):
        history = await read_history(*arguments)
        monkeypatch.setattr(dead_letters, "_read_history", read_history)
        await send(client, name, b"new", key=b"1")
        return history

    monkeypatch.setattr(dead_letters, "_read_history", overtaken)
    assert await retried(client, name) == (0, {b"old": dead_letters.NEWER_RECORD})
    assert [record.value for record in await stored(client, name)] == [b"old", b"new"]


@limited
async def test_a_refused_part_of_a_record_does_not_take_the_others_with_it(client, name):
    def split(record):
        return [Record(name, part) for part in record.value.split(",")]

    await client.admin.create_topic(name, partitions=1)
    offset_store = ClusterOffsetStore(client, name)
    offset_store.limits[name] = 200
    task = make_task(client, yielding(name, [Record(name, f"a,{'x' * 200},c")], split), offset_store)
    work = asyncio.create_task(task.run())
    while not task.is_idle and not work.done():
        await asyncio.sleep(0.01)
    work.cancel()
    await asyncio.wait([work])
    assert [record.value for record in await stored(client, name)] == [b"a", b"c", b"end"]
    assert await dead(client, name) == [b"x" * 200]


@limited
async def test_a_record_that_the_producer_refuses_is_a_dead_letter(client, name):
    faults = [{"timestamp_ms": -1}, {"timestamp_ms": 1_700_000_000}, {"headers": (("h", 1),)}, {"partition": "0"}]
    await drain(client, yielding(name, [Record(name, number, **fault) for number, fault in enumerate(faults)]))
    assert [record.value for record in await stored(client, name)] == [b"end"]
    assert await dead(client, name) == [b"0", b"1", b"2", b"3"]


@limited
async def test_a_retry_applies_the_transforms_that_a_dead_letter_has_not_passed(client, name):
    def check(record):
        return record if record.value == "end" else 1 / 0

    def mask(record):
        return record if record.value == "end" else Record(name, record.value | {"ssn": ""})

    failing = yielding(name, [Record(name, {"id": 2, "ssn": "222"})], check)
    await drain(client, failing)

    async def retry(source):
        return await dead_letters.retry(client, name, await dead_letters.waiting_dead_letters(client, name), source)

    with pytest.raises(ConfigError, match="have not passed its transforms"):
        await retry(None)
    assert [reason for _, reason in (await retry(failing)).skipped] == [dead_letters.REFUSED_AGAIN]
    assert await retry(failing._replace(transforms=[mask])) == (1, [])
    assert [record.value for record in await stored(client, name)] == [b"end", b'{"id":2,"ssn":""}']
    assert await dead(client, name) == []


@limited
@pytest.mark.parametrize("how", ["primary key", "key_columns", "transform", "spelling"])
async def test_a_retry_finds_a_newer_row_by_the_identity_of_the_sink(client, name, tmp_path, how):
    with closing(sqlite3.connect(tmp_path / "db")) as database:
        database.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, v TEXT CHECK (v != 'bad'))")
    more = {
        "key_columns": {"key_columns": ["id"]},
        "transform": {
            "transforms": ["k"],
            "transforms.k.type": "org.apache.kafka.connect.transforms.ValueToKey",
            "transforms.k.fields": "id",
        },
    }.get(how, {}) | {"errors.tolerance": "all"}
    sink = check_connector(
        name, {"use": "sqlite-sink", "file": str(tmp_path / "db"), "table": "t", "topics": [name]} | more
    )
    rows = {b'{"id": 1}': b'{"id":1,"v":"bad"}', b'{"id":2}': b'{"id":2,"v":"bad"}'}
    for key, value in rows.items():
        await send(client, name, value, key=key if how == "spelling" else None)
    await drain(client, sink)
    await send(client, name, b'{"id":1,"v":"new"}', key=b'{"id":1}' if how == "spelling" else None)
    assert await retried(client, name) == (1, {b'{"id":1,"v":"bad"}': dead_letters.NEWER_RECORD})


@limited
@pytest.mark.parametrize(("fields", "result"), [((), (1, {})), (None, (0, {b"bad": "NO_IDENTITY"}))])
async def test_a_keyless_dead_letter_is_retried_unless_a_later_record_may_be_its_row(client, name, fields, result):
    sink = Appending()
    sink.identity_fields = lambda record: fields
    await send(client, name, b"bad", b"later")
    await drain(client, of(name, sink))
    assert await retried(client, name) == (
        result[0],
        {key: getattr(dead_letters, reason) for key, reason in result[1].items()},
    )


@limited
async def test_a_retry_writes_a_dead_letter_by_the_newest_schema(client, name):
    async def register(topic, kind, value):
        async with client.producer(value=ottla.Avro(kind)) as producer:
            await producer.send(topic, value)

    old = msgspec.defstruct("Row", [("id", int)])
    new = msgspec.defstruct("Row", [("id", int), ("x", int, 0)])
    await register(name, old, old(1))
    source = yielding(name, [Record(name, {"id": 2, "x": 3})])._replace(use_schema=True)
    await drain(client, source)
    await register(name, new, new(2, 3))
    waiting = await dead_letters.waiting_dead_letters(client, name)
    with pytest.raises(ConfigError, match="have not passed its schema"):
        await dead_letters.retry(client, name, waiting)
    assert (await dead_letters.retry(client, name, waiting, source)).written == 1
    _, expected, found = await stored(client, name)
    assert found.value == expected.value
