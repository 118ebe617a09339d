"""The rules that tasks apply to every connector, and that check_source and check_sink verify, without a cluster."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing, asynccontextmanager

import msgspec
import pytest

from ottla.client import ConfigError
from ottla.client.capture.table_headers import KEY, NULLS, TABLE, TRUNCATE, TableHeader, parse_table
from ottla.connect import (
    Bad,
    Batch,
    CaughtUp,
    DestinationError,
    Position,
    Record,
    Sink,
    Source,
    Strategy,
    Waiting,
    testing,
)
from ottla.connect.configuration import check_connector, read_file
from ottla.connect.connectors.search.sink import _refusal
from ottla.connect.connectors.singer.protocol import run_target
from ottla.connect.model import Records
from ottla.connect.tasks import calls, progress
from ottla.connect.tasks.sink.bisect_batch import FailurePolicy, write_bisecting
from ottla.connect.tasks.sink.task import SinkTask
from ottla.connect.tasks.source import task as source_task
from ottla.connect.tasks.source.task import SourceTask
from ottla.connect.tasks.supervisor import Supervisor
from ottla.connect.tasks.transforms import UNCHANGED, chain
from ottla.connect.testing import MemoryOffsetStore, check_sink, check_source
from ottla.connect.testing.memory_cluster import MemoryCluster, MemoryInputs
from tests.client.time_limit import limited
from tests.connect.tasks.background import running
from tests.connect.tasks.harness import StoringCheckpoints
from tests.helpers.polling import until
from tests.simulation.loop import SimulatedLoop


def batch(*values, topic="t"):
    return Batch(Record(topic, value, partition=0, offset=offset) for offset, value in enumerate(values))


# --- faults of the destination ---------------------------------------------------------------------------------------


async def test_a_destination_error_ends_the_batch_at_once():
    writes = []

    async def write(part):
        writes.append(part)
        raise DestinationError("no column")

    done, bad, error = await write_bisecting(write, batch(b"1", b"2", b"3"))
    assert (done, bad, str(error), len(writes)) == (0, [], "no column", 1)


@pytest.mark.parametrize("replays", [False, True])
@pytest.mark.parametrize("later", [None, b'{"id":3}'])
async def test_a_record_without_the_new_column_proves_nothing(later, replays):
    written = []

    async def write(part):
        if any(b"note" in (record.value or b"") for record in part):
            raise RuntimeError("no column note")
        written.extend(part)

    rows = batch(b'{"id":1,"note":1}', b'{"id":2,"note":1}', later)
    done, bad, error = await write_bisecting(write, rows, FailurePolicy(replays=replays))
    assert (done, bad, str(error)) == (0, [], "no column note")
    assert replays or not written, "the position in the destination has not passed them"


@pytest.mark.parametrize("replays", [False, True])
@pytest.mark.parametrize("failures", range(1, 12))
async def test_a_destination_that_recovers_during_the_search_makes_no_dead_letters(failures, replays, monkeypatch):
    monkeypatch.setattr("ottla.connect.tasks.sink.bisect_batch.DROP_PAUSE_S", 0)

    async def write(part):
        nonlocal failures
        failures -= 1
        if failures >= 0:
            raise RuntimeError("read-only")

    policy = FailurePolicy(replays=replays, probe=None if replays else write)
    assert (await write_bisecting(write, batch(*[b"x"] * 8), policy)).bad == []


@pytest.mark.parametrize(
    ("status", "kind", "raised"),
    [
        (403, "cluster_block_exception", DestinationError),
        (429, "cluster_block_exception", DestinationError),
        (400, "index_closed_exception", DestinationError),
        (400, "mapper_parsing_exception", Bad),
    ],
)
def test_a_blocked_or_closed_index_is_a_fault_of_the_destination(status, kind, raised):
    with pytest.raises(raised):
        raise _refusal(Record("t", b"{}"), {"status": status, "error": {"type": kind, "reason": "no"}}, "t")


def test_each_new_failure_is_logged_at_once(caplog):
    errors = [ConfigError("end"), DestinationError("blocked"), KeyError("b"), ValueError("a"), ValueError("a")]

    async def work():
        raise errors.pop()

    loop = SimulatedLoop(seed=1)
    with pytest.raises(ConfigError):
        loop.run_until_complete(Supervisor("copy", work).run())
    loop.dispose()
    assert caplog.messages == [
        "copy failed, and tries again: ValueError: a",
        "copy failed, and tries again: KeyError: 'b'",
        "copy is held, and waiting for the destination: blocked",
    ]


# --- sinks -----------------------------------------------------------------------------------------------------------


class Listing(Sink):
    """Appends values to a list. It refuses b"bad", and fails at b"poison"."""

    def __init__(self, events=None):
        self.events = [] if events is None else events

    async def write(self, batch):
        await asyncio.sleep(0)
        for record in batch:
            if record.value == b"bad":
                raise Bad(record, "refused")
            if record.value == b"poison":
                raise ValueError("poison")
        self.events += [record.value for record in batch]


class Exact(StoringCheckpoints, Listing):
    async def take(self):
        found, self.events, self.checkpoints = self.events, [], {}
        return found


async def events_of(sink, records, transform=UNCHANGED):
    """Write one batch, and return the values, dead letters and commits in their order."""

    class Inputs(MemoryInputs):
        async def read(self):
            if not left:
                raise EOFError
            return left.pop()

        async def commit(self, ends):
            sink.events.append(ends["t", 0])

    async def write_dead_letters(bad):
        sink.events += [f"dead {each.record.value.decode()}" for each in bad]

    left = [records]
    with pytest.raises(EOFError):
        await SinkTask(sink, Inputs(sink, MemoryCluster(records), 1).join, write_dead_letters, transform).run()
    return sink.events


async def test_dead_letters_are_stored_before_the_destination_passes_them():
    assert await events_of(Exact(), batch(b"a", b"bad", b"b")) == [b"a", "dead bad", b"b", 3]


async def test_a_transformed_last_record_is_a_dead_letter_as_it_was_read():
    lower = chain([lambda record: Record("t", record.value.lower())])
    assert await events_of(Listing(), batch(b"A", b"BAD"), lower) == [b"a", "dead BAD", 2]


@pytest.mark.parametrize(("applies", "second"), [(False, "dead x"), (True, b"x")])
async def test_truncate_is_a_dead_letter_unless_the_sink_applies_it(applies, second):
    sink, records = Exact(), batch(b"a", b"x", b"b")
    sink.applies_truncate = applies
    records[1].headers = ((TRUNCATE, b""),)
    assert await events_of(sink, records) == [b"a", second, b"b", 3]


@pytest.mark.parametrize(("value", "error"), [(b"bad", ConfigError), (b"poison", ValueError)])
async def test_a_sink_without_tolerance_stops_after_the_earlier_records(value, error):
    sink = Listing()
    sink.errors_tolerance = "none"
    with pytest.raises(error, match="offset 2 of t-0"):
        await events_of(sink, batch(b"a", b"b", value, b"c"))
    assert sink.events == [b"a", b"b", 2]


def test_the_tolerance_is_a_setting_of_every_connector(tmp_path):
    (tmp_path / "c.toml").write_text('[a]\nuse = "files-source"\nfiles = "x"\ntopic = "t"\nerrors.tolerance = "none"\n')
    assert read_file(tmp_path / "c.toml")[0].make().errors_tolerance == "none"
    with pytest.raises(ConfigError, match=r"errors\.tolerance is 'some'"):
        check_connector("a", {"use": "files-source", "files": "x", "topic": "t", "errors.tolerance": "some"})


def test_a_transform_leaves_no_headers_that_are_wrong():
    table = TableHeader("shop", "public", "t", 3, columns={"id": "integer"})
    headers = ((KEY, b'["id"]'), (TABLE, msgspec.json.encode(table)), (NULLS, b'["a","b"]'))

    def changed(**fields):
        def change(record):
            for name, value in fields.items():
                setattr(record, name, value)
            return record

        (made,) = chain([change])(Record("t", '{"id":1,"a":null,"b":null}', "1", headers))
        return made.headers

    assert changed(topic="u", key=1) == headers
    assert changed(key="2") == headers[1:]
    found = dict(changed(value={"id": "1", "a": None, "b": 0}))
    assert (found[KEY], found[NULLS]) == (b'["id"]', b'["a"]')
    assert parse_table(found[TABLE]) == TableHeader("shop", "public", "t", 3, is_partial=True)


# --- sources ---------------------------------------------------------------------------------------------------------


class Scripted(Source):
    """Yields what the test gives it."""

    def __init__(self):
        self.items = asyncio.Queue()

    async def read(self, unit, position):
        while True:
            yield await self.items.get()
            self.items.task_done()

    async def give(self, item):
        self.items.put_nowait(item)
        await self.items.join()


@limited
async def test_a_source_is_idle_from_caught_up_until_its_next_record():
    source, offset_store = Scripted(), MemoryOffsetStore()
    async with running(SourceTask(source, offset_store, None, quiet_commit_s=0)) as task:
        await source.give(CaughtUp())
        await source.give(Position(1))
        await until(lambda: task.is_idle)
        await source.give(Record("t", b"a", position=2))
        await until(lambda: task.records)
        await source.give(Waiting("the transaction 812 to end"))
        assert (task.is_idle, task.progress.waiting) == (False, "the transaction 812 to end")
        await source.give(CaughtUp())
        await until(lambda: task.is_idle)
        assert task.progress.waiting == ""
        await source.give(Record("t", b"b", position=3))
        await until(lambda: task.records == 2 and not task._is_open)
        assert not task.is_idle


@limited
async def test_a_call_that_does_not_return_is_logged_as_waiting(monkeypatch, caplog):
    monkeypatch.setattr(progress, "SLOW_S", 0)
    monkeypatch.setattr(progress, "WATCH_S", 0.001)

    class Silent(Source):
        connector_name = "shop"

        async def open(self):
            await asyncio.Event().wait()

    async with running(SourceTask(Silent(), MemoryOffsetStore(), None)):
        await until(lambda: caplog.messages)
    assert caplog.messages == ["shop is waiting for the source to open."]


def test_many_dead_letters_are_logged_as_a_count(caplog):
    state = progress.TaskProgress("shop")
    for _ in range(25):
        state.dead_letter(Bad(Record("t"), "no"))
    state.flush()
    assert (state.dead_letters, len(caplog.messages)) == (25, 11)
    assert caplog.messages[-1].startswith("shop made 15 more dead letters")


class Pages(Source):
    """Yields three lists, each with one position at its end."""

    async def read(self, unit, position):
        for page in range(position or 0, 3):
            yield [Record("t", f"{page}a"), Record("t", f"{page}b"), Record("t", f"{page}c", position=page + 1)]


@limited
async def test_a_source_without_tolerance_stores_nothing_after_its_last_position():
    def refuse(record):
        if record.value == "1b":
            raise ValueError("no")
        return [record]

    source, offset_store = Pages(), MemoryOffsetStore()
    source.errors_tolerance = "none"
    with pytest.raises(ConfigError, match=r"a record for t after position 1 cannot be written.*ValueError: no"):
        await SourceTask(source, offset_store, None, refuse).run()
    assert [record.value for record in offset_store.records] == ["0a", "0b", "0c"]
    assert list((await offset_store.positions()).values()) == [1]


@limited
async def test_a_source_is_not_resumed_while_its_buffer_is_full():
    value, yielded, blocked = bytes(1 << 20), 0, asyncio.Event()

    class Wide(Source):
        async def read(self, unit, position):
            nonlocal yielded
            for yielded in range(1, 100):
                yield Records("t", [b"k"], [value], yielded)

    class Stuck(MemoryOffsetStore):
        @asynccontextmanager
        async def begin(self):
            blocked.set()
            yield await asyncio.Event().wait()

    async with running(SourceTask(Wide(), Stuck(), None)):
        await blocked.wait()
    assert yielded == source_task.BUFFER_BYTES // len(value)


@limited
async def test_a_plain_generator_runs_ahead_by_few_bytes_and_may_block():
    value, made, release = bytes(calls.BYTES_AT_ONCE), [], threading.Event()

    def read():
        yield Record("t", b"small")
        release.wait()
        for number in range(10):
            made.append(number)
            yield Record("t", value)

    with ThreadPoolExecutor(1) as threads:
        async with aclosing(calls.iterate(read, threads)) as items:
            assert (await anext(items)).value == b"small"
            release.set()
            await anext(items)
    assert made == [0]


@limited
async def test_a_target_that_hangs_is_ended():
    with pytest.raises(TimeoutError, match="has not written a batch"):
        await run_target(["sh", "-c", "exec sleep 60"], {}, ["{}"], timeout_s=0.01)


# --- the checks find connectors that break a rule --------------------------------------------------------------------


async def test_a_count_of_items_is_not_taken_for_an_offset_in_their_file(tmp_path):
    class Items(Source):
        async def units(self):
            return [str(path)]

        async def read(self, unit, position):
            for number in range(position or 0, int(path.read_text())):
                yield Record("t", number, position=number + 1)

    path, store = tmp_path / "export", MemoryOffsetStore()
    for count in (2, 3):  # the second byte ends a line
        path.write_text(f"{count}\n")
        assert len(await testing.read_source(Items(), store)) == count


async def test_check_source_finds_a_position_that_outlives_its_origin():
    rows = ["a", "b"]

    class Counting(Source):
        async def read(self, unit, position):
            for number in range(position or 0, len(rows)):
                yield Record("t", rows[number], position=number + 1)

    async def recreate():
        rows[:] = ["c", "d", "e"]

    assert len(await check_source(Pages, every=20)) == 9
    with pytest.raises(AssertionError, match=r"created again.*b'c'"):
        await check_source(Counting, every=20, recreate=recreate)


@limited
async def test_check_source_finds_a_source_that_never_catches_up(monkeypatch):
    monkeypatch.setattr(source_task, "SLOW_S", 0)
    monkeypatch.setattr(progress, "WATCH_S", 0.001)
    with pytest.raises(AssertionError, match="neither ends nor yields CaughtUp"):
        await testing.read_source(Scripted())


async def test_check_sink_accounts_for_dead_letters_at_all_times(monkeypatch):
    monkeypatch.setattr(testing.memory_cluster, "STEP_S", 0)  # so that the sink is killed at every loop iteration
    sink, records = Exact(), list(batch(b"a", b"bad", b"poison", b"b", b"c"))
    found = await check_sink(lambda: sink, records, sink.take, batch=5, dead_letters=records[1:3])
    assert found == [b"a", b"b", b"c"]
    with pytest.raises(AssertionError, match="the sink refused records"):
        await check_sink(lambda: sink, records, sink.take, batch=5)


@pytest.mark.parametrize("blames_records", [False, True])
async def test_check_sink_finds_dead_letters_for_a_fault_of_the_destination(blames_records):
    class Blockable(Exact):
        is_blocked = False

        async def write(self, batch):
            if self.is_blocked:
                raise Bad(batch[0], "blocked") if blames_records else DestinationError("blocked")
            await super().write(batch)

    @asynccontextmanager
    async def fault():
        sink.is_blocked = True
        yield
        sink.is_blocked = False

    sink = Blockable()
    checking = check_sink(lambda: sink, list(batch(b"a", b"b")), sink.take, every=20, fault=fault)
    if blames_records:
        with pytest.raises(AssertionError, match="while the destination refused"):
            await checking
    else:
        assert await checking == [b"a", b"b"]


async def test_check_sink_finds_a_sink_that_identifies_records_by_their_offsets():
    rows = {}

    class ByOffset(Sink):
        async def write(self, batch):
            for record in batch:
                rows.setdefault(record.offset, record.value)

    async def take():
        return [rows.pop(offset) for offset in sorted(rows)]

    with pytest.raises(AssertionError, match="recognizes records by their offsets"):
        await check_sink(ByOffset, list(batch(b"a")), take, every=20, recreated=list(batch(b"b")))


async def test_check_sink_finds_a_sink_that_stores_only_when_it_is_closed():
    stored = set()

    class Buffering(Listing):
        async def close(self):
            stored.update(self.events)

    async def take():
        found = set(stored)
        stored.clear()
        return found

    with pytest.raises(AssertionError, match="write returned before it had stored"):
        await check_sink(Buffering, list(batch(b"a", b"b")), take, every=20)


@limited
async def test_check_source_finds_a_source_that_ignores_its_position():
    class Forgetting(Source):
        async def read(self, unit, position):
            yield Record("t", b"a", position=1)

    with pytest.raises(AssertionError, match="must resume after its position"):
        await check_source(Forgetting)


@limited
@pytest.mark.parametrize(("valid_s", "lag_s", "waiting"), [(5, 20, "its source system to respond"), (None, 0, "")])
async def test_the_lag_of_a_silent_origin_counts_from_its_last_response(valid_s, lag_s, waiting):
    source, now_s = Scripted(), 0
    state = progress.TaskProgress(now_s=lambda: now_s)
    async with running(SourceTask(source, MemoryOffsetStore(), None, progress=state)) as task:
        await source.give(CaughtUp(valid_s))
        now_s = 4
        assert state.lag_s(task._sample()) == 0
        now_s = 20
        assert (state.lag_s(task._sample()), state.waiting) == (lag_s, waiting)
        await source.give(CaughtUp(valid_s))
        assert (state.lag_s(task._sample()), state.waiting) == (0, "")


async def test_the_parts_of_a_record_have_positions_of_their_own():
    class Placing(Listing):
        async def write(self, batch):
            self.events += [str(record.coordinates) for record in batch]

    split = chain([lambda record: [Record("u", part) for part in record.value.split(b",")]])
    assert await events_of(Placing(), batch(b"a", b"b,c"), split) == ["t-0-0", "t-0-1", "t-0-1.1", 2]


@pytest.mark.parametrize("attribute", [{"offsets": lambda self, partitions: {}}, {"identifies_by_offset": True}])
async def test_a_sink_that_relies_on_bare_offsets_is_refused_until_it_declares_a_strategy(attribute):
    sink = type("Old", (Listing,), attribute)()
    with pytest.raises(ConfigError, match="Old relies on offsets"):
        await events_of(sink, batch(b"a"))
    sink.checkpoint_strategy = Strategy.GROUP_OFFSETS
    assert await events_of(sink, batch(b"a")) == [b"a", 1]
