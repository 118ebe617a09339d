"""Transforms give the same results for a batch as for single records, and as in release 0.4.0."""

import asyncio
import json
from dataclasses import replace
from datetime import UTC, datetime
from itertools import groupby
from random import Random

import pytest

from ottla.connect import Bad, Batch, Record, Sink, Source
from ottla.connect.connectors.files.formats import Lines
from ottla.connect.kafka_transforms.time_format import TimeFormat
from ottla.connect.model import Position, Records
from ottla.connect.tasks import row_headers, transforms
from ottla.connect.tasks.masking import Unmaskable, masked_dead_letters
from ottla.connect.tasks.record_lists import RecordLists
from ottla.connect.tasks.sink import transformed as in_sinks
from ottla.connect.tasks.source import transformed as in_sources
from ottla.connect.tasks.source.task import SourceTask
from ottla.connect.tasks.transforms import chain
from ottla.connect.testing import MemoryOffsetStore
from tests.connect.connectors.tables.copies import person
from tests.connect.connectors.tables.transformed import kafka
from tests.connect.kafka_transforms.generated import case, digest, one_by_one, shown
from tests.helpers import polling
from tests.released.releases import HERE


@pytest.fixture(autouse=True)
def small_chunks(monkeypatch):
    for module in (in_sinks, in_sources):
        monkeypatch.setattr(module, "CHUNK_RECORDS", 17)


@pytest.fixture
def nothing_masked(monkeypatch):
    """Keep the messages and records of all failures, which are left out if a transform may mask fields."""
    monkeypatch.setattr(transforms, "may_hide", lambda step: False)


def in_a_sink(functions, records, *, as_columns=True):
    read, refused = Batch.of(Batch(records).columns) if as_columns else Batch(records), []
    batch = in_sinks.SinkTransforms(Sink(), chain(functions)).apply(read, refused)
    assert (batch.columns, batch.ends) == (Batch(batch).columns, read.ends)
    results = [[] for _ in records]
    for bad in refused:
        assert bad.record == records[bad.record.offset]
        results[bad.record.offset] = str(bad)
    for record, origin in zip(batch, batch.origins, strict=True):
        assert record.coordinates == (origin.topic, 1, origin.offset, len(results[origin.offset]))
        assert (record.partition, record.offset, record.timestamp_ms) == (1, origin.offset, origin.timestamp_ms)
        results[origin.offset].append(shown(record))
    return results


@pytest.mark.parametrize("seeds", [range(40), pytest.param(range(40, 600), marks=pytest.mark.slow)])
def test_the_results_are_those_of_the_release(seeds, nothing_masked):
    recorded = json.loads((HERE / "c749584b/transforms.json").read_text())
    assert [seed for seed in seeds if digest(in_a_sink(*case(seed))) != recorded[seed]] == []


@pytest.mark.parametrize("seed", range(4))
def test_a_sink_gets_the_results_of_single_records(seed, monkeypatch):
    functions, records = case(seed)
    results = in_a_sink(functions, records, as_columns=seed % 2)
    monkeypatch.setattr(row_headers, "CACHED_MAX", 0)
    assert results == one_by_one(chain(functions), records)


@pytest.mark.parametrize("seed", range(12))
async def test_a_source_writes_the_results_of_single_records(seed, nothing_masked):
    functions, records = case(seed)
    items, dead = [], []
    for (topic, headers, is_text), run in groupby(
        records, lambda it: (it.topic, it.headers, bool(it.key and it.value and it.value.isascii()))
    ):
        run = list(run)
        items += [Records(topic, [it.key for it in run], [it.value for it in run], None, headers)] if is_text else run

    class Fixed(Source):
        commits_at_once = True

        async def read(self, unit, position):
            for item in () if position else [*items, Position(1)]:
                yield item

    store = MemoryOffsetStore()
    task = SourceTask(Fixed(), store, lambda _, bad: dead.append((bad.record, str(bad))), chain(functions), 0.001)
    work = asyncio.create_task(task.run())
    try:
        await polling.until(polling.while_running(work, lambda: task.is_idle))
    finally:
        work.cancel()
        await asyncio.gather(work, return_exceptions=True)
    records = [record for item in items for record in (item if isinstance(item, Records) else [item])]
    results = one_by_one(chain(functions), records)
    assert list(map(shown, store.records)) == [part for each in results if isinstance(each, list) for part in each]
    assert dead == [(record, each) for record, each in zip(records, results, strict=True) if isinstance(each, str)]
    assert task.records == len(store.records)


def test_a_mask_at_the_front_covers_the_dead_letters_of_any_transforms():
    count = 0
    for functions, records in map(case, range(40)):
        steps = chain([*kafka("MaskField$Value", fields="card"), *functions])
        marked = [replace(it, value=it.value and it.value.replace(b"{", b'{"card":"4111",', 1)) for it in records]
        for index, failure in steps.apply(RecordLists.of(marked)).errors.items():
            letters = masked_dead_letters(steps, marked[index], failure)
            assert "4111" not in repr([(bad.record, str(bad)) for bad in letters])
            count += not isinstance(letters[0], Unmaskable)
    assert count > 20


@pytest.mark.parametrize("functions", [[], [lambda record: Record("t", record.value + b" ")]])
def test_the_lines_of_a_file_are_transformed_in_bulk(functions):
    lines = Lines("t", [None] * 3, [b"2024-01-01 up", b"\xff", b"1.50"])
    transform = chain([*functions, *kafka("HoistField$Value", field="line")])
    [(_, _, run)] = in_sources.transformed(transform, [("", lines, None)])
    assert [[shown(record)] for record in run.in_bulk().records()] == one_by_one(transform, lines)


def test_the_position_of_a_long_run_follows_its_last_record():
    entries = [("", Records("t", [b"k"] * 34, [b"{}"] * 34, "end"), None)]
    pieces = in_sources.transformed(chain(kafka("Flatten$Value")), entries)
    assert [(len(piece), piece.position) for _, piece, _ in pieces] == [(17, None), (17, "end")]


def test_rows_with_one_signature_are_compared_once_and_need_no_objects(monkeypatch):
    compared, fields = [], row_headers._fields
    monkeypatch.setattr(row_headers, "_fields", lambda value: compared.append(value) or fields(value))
    read = Batch.of(Batch(person(number, f"n{number}") for number in range(100)).columns)
    batch = in_sinks.SinkTransforms(Sink(), chain(kafka("MaskField$Value", fields="name"))).apply(read)
    assert batch.input_topics(batch.columns[0]) == ["t"]
    assert (len(compared), batch.has_record_objects, read.has_record_objects) == (2, False, False)


@pytest.mark.parametrize(("error", "raised"), [(OSError, OSError), (ValueError, Bad)])
def test_a_sink_transforms_little_beyond_a_failure(error, raised):
    def fail(record):
        seen.append(record)
        raise error

    seen = []
    with pytest.raises(raised):
        in_sinks.SinkTransforms(Sink(), chain([fail])).apply(Batch([Record("t")] * 100))
    assert len(seen) == 1


@pytest.mark.parametrize(
    ("pattern", "codes"),
    [("yyyy-MM-dd HH:mm:ss", "%Y-%m-%d %H:%M:%S"), ("ddMMyyyy mm.HHZ", "%d%m%Y %M.%H%z"), ("HH:mm", "%H:%M")],
)
def test_times_are_written_and_read_as_by_the_standard_library(pattern, codes, seed):
    times_s, format_ = Random(seed).sample(range(-(10**10), 10**11), 20), TimeFormat(pattern)
    texts = [datetime.fromtimestamp(time_s, UTC).strftime(codes) for time_s in times_s]
    assert [format_.write(time_s * 1000 + 999) for time_s in times_s] == texts
    times = (datetime.strptime(text, codes).replace(tzinfo=UTC) for text in texts)
    assert format_.read_all(texts) == [time.timestamp() * 1000 for time in times]
