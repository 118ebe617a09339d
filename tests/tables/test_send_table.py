"""``send_table`` writes each row of a frame as one record, and changes no value."""

import asyncio
import json
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Annotated, Any
from uuid import UUID

import duckdb
import msgspec
import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pydantic
import pytest
from confluent_kafka.schema_registry import Schema, SchemaRegistryClient
from google.type.color_pb2 import Color

import ottla.client as ottla
from ottla.client import ConfigError, RecordTooLarge, TransactionAborted, UnencodableRecord, sync
from ottla.client.testing import LocalCluster

NOON = datetime(2026, 12, 24, 12, 0, 0, 500_000, tzinfo=UTC)
NOON_NS = 1_798_113_600_500_000_000
ID = UUID("12345678-1234-5678-1234-567812345678")
EVERY_TYPE = pa.table(
    {
        "int": [2**63 - 1, -(2**63), None],
        "small": pa.array([-128, 127, None], pa.int8()),
        "float": [float("inf"), 0.1, None],
        "float32": pa.array([0.1, 7.038531e-26, None], pa.float32()),
        "decimal": pa.array([Decimal("1234567890123456789012345678.0123456789"), Decimal("-1E-10"), None]),
        "whole": pa.array([10**38 - 1, -1, None], pa.decimal128(38, 0)),
        "text": ['"Zoë"\n', "", None],
        "bytes": [b"\xff\0", b"", None],
        "flag": [True, False, None],
        "uuid": pa.array([ID.bytes, bytes(16), None], pa.uuid()),
        "json": pa.array(['{"a":[1.10]}', '"x"', None], pa.json_()),
        "instant": pa.array([NOON_NS + 1, -1, None], pa.timestamp("ns", "UTC")),
        "local": pa.array([datetime.min, datetime.max, None], pa.timestamp("us")),
        "date": [date.min, date.max, None],
        "time": pa.array([86_400 * 10**9 - 1, 0, None], pa.time64("ns")),
        "duration": pa.array([-1, 90 * 10**9, None], pa.duration("ns")),
        "map": pa.array([[(1, NOON), (2, None)], [], None], pa.map_(pa.int32(), pa.timestamp("ms", "UTC"))),
        "nested": [{"prices": [Decimal("1.10"), None], "at": {"day": date.max}}, {"prices": [], "at": None}, None],
    }
)


def stored(client: sync.Client, topic: str) -> list[tuple[bytes | None, Any]]:
    rows = client.table(topic, key=bytes, value=bytes).to_arrow().to_pylist()
    return [(row["_key"], row["value"] and json.loads(row["value"])) for row in rows]


def sent(client: sync.Client, topic: str, frame: Any, **options: Any) -> list[tuple[bytes | None, Any]]:
    with client.producer() as producer:
        count = producer.send_table(topic, frame, **options)
    found = stored(client, topic)
    assert count == len(found)
    return found


def test_a_table_with_the_schema_of_the_frame_gives_the_frame_back(client: sync.Client, topic: str) -> None:
    frame = pa.concat_tables([EVERY_TYPE] * 200).combine_chunks()  # so that chunks are slices of arrays
    sent(client, topic, frame)
    table = client.table(topic, schema=frame.schema)
    assert table.to_arrow().select(frame.column_names).equals(frame)
    assert table.unfit_records == 0


def test_values_are_json_that_any_reader_keeps(client: sync.Client, topic: str) -> None:
    frame = EVERY_TYPE.set_column(2, "float", [[float("nan"), 0.1, None]])
    assert sent(client, topic, frame)[0][1] == {
        "int": 2**63 - 1,
        "small": -128,
        "float": "NaN",
        "float32": 0.1,
        "whole": 10**38 - 1,
        "text": '"Zoë"\n',
        "decimal": "1234567890123456789012345678.0123456789",
        "bytes": "/wA=",
        "flag": True,
        "uuid": str(ID),
        "json": {"a": [1.1]},
        "instant": "2026-12-24T12:00:00.500000001Z",
        "local": "0001-01-01T00:00:00",
        "date": "0001-01-01",
        "time": "23:59:59.999999999",
        "duration": "-PT0.000000001S",
        "map": {"1": "2026-12-24T12:00:00.500000Z", "2": None},
        "nested": {"prices": ["1.10", None], "at": {"day": "9999-12-31"}},
    }


@pytest.mark.parametrize("library", ["polars", "pandas", "duckdb", "reader"])
def test_each_library_gives_the_same_records(client: sync.Client, topic: str, library: str) -> None:
    at = pa.array([NOON, None], pa.timestamp("us", "Asia/Tokyo"))
    arrow = pa.table({"id": [1, 2], "kind": pa.array(["a", None]).dictionary_encode(), "tags": [["x"], None], "at": at})
    frames = {"polars": pl.DataFrame, "pandas": pa.Table.to_pandas, "duckdb": duckdb.from_arrow}
    assert sent(client, topic, frames.get(library, pa.Table.to_reader)(arrow), key="id") == [
        (b"1", {"id": 1, "kind": "a", "tags": ["x"], "at": "2026-12-24T12:00:00.500000Z"}),
        (b"2", {"id": 2, "kind": None, "tags": None, "at": None}),
    ]


def test_pandas_keeps_a_named_index_and_each_cell_of_a_mixed_column(client: sync.Client, topic: str) -> None:
    mixed = [2**70, 0.5, "x", date(2026, 1, 2), pd.Timestamp(NOON_NS + 1, tz="Asia/Tokyo"), {"a": np.int8(1)}]
    mixed += [pd.Timedelta(-1), np.nan, pd.NaT, pd.NA]
    frame = pd.DataFrame({"mixed": pd.Series(mixed, dtype=object), 2026: np.nan, "id": range(10)})
    found = sent(client, topic, frame.set_index("id", append=True), key="id")
    expected = [2**70, 0.5, "x", "2026-01-02", "2026-12-24T12:00:00.500000001Z", {"a": 1}, "-PT0.000000001S"]
    assert found == [
        (b"%d" % number, {"id": number, "mixed": cell, "2026": None})
        for number, cell in enumerate([*expected, None, None, None])
    ]
    assert sent(client, f"{topic}b", frame[["id"]].set_index("id", drop=False))[0] == (None, {"id": 0})


def test_keys_are_text_as_postgres_prints_it(client: sync.Client, topic: str) -> None:
    cells = [7, True, 1.0, 1e15, Decimal("1.50"), "é", b"\xff", ID, NOON, date(2026, 1, 2), time(10, 20), None]
    texts = [
        "7",
        "t",
        "1",
        "1e+15",
        "1.50",
        "é",
        "\\xff",
        str(ID),
        "2026-12-24 12:00:00.5+00",
        "2026-01-02",
        "10:20:00",
    ]
    frame = pd.DataFrame({"a": pd.Series(cells, dtype=object), "b": 1})
    assert [key for key, _ in sent(client, topic, frame, key="a")] == [*map(str.encode, texts), None]
    several = [key for key, _ in sent(client, f"{topic}b", frame, key=["a", "b"])]
    assert several == [msgspec.json.encode([text, "1"]) for text in (*texts, None)]


def test_a_column_gives_the_timestamps(client: sync.Client, topic: str) -> None:
    now = datetime.now(UTC).replace(microsecond=123_000) - timedelta(hours=1)
    sent(client, topic, pa.table({"at": [now]}), timestamp="at")
    assert client.table(topic).to_arrow()["_timestamp"].to_pylist() == [now]
    for cell, reason in ((now.replace(tzinfo=None), "no time zone"), (None, "null"), (1_798_113_600, "in seconds")):
        with client.producer() as producer, pytest.raises(UnencodableRecord, match=f"row 0 .*column at: .*{reason}"):
            producer.send_table(topic, pa.table({"at": [cell]}), timestamp="at")


@pytest.mark.parametrize(
    ("frame", "options", "message"),
    [
        ([{"a": 1}], {}, "of type list"),
        (pl.Series([1]), {}, "cannot be read as a table"),
        (pd.DataFrame([[1, 2]], columns=["a", "a"]), {}, "several columns 'a'"),
        (pd.DataFrame({("a", "b"): [1]}), {}, "has the name"),
        (pd.DataFrame({"a": pd.period_range("2026", periods=1, freq="M")}), {}, "the column a has the type"),
        (pd.DataFrame(index=[1]), {}, "no columns"),
        (pd.DataFrame(index=[1]), {"key": "a"}, "no columns"),
        (pa.table({"a": []}), {"key": "b"}, "key is 'b', but the frame has the columns a"),
        (pa.table({"a": [1]}), {"key": []}, "key is"),
    ],
)
def test_a_wrong_frame_is_refused(client: sync.Client, frame: Any, options: dict[str, Any], message: str) -> None:
    with client.producer() as producer, pytest.raises(ConfigError, match=message):
        producer.send_table("refused", frame, **options)


def test_an_empty_frame_sends_nothing(client: sync.Client, topic: str) -> None:
    with client.producer() as producer:
        assert [producer.send_table(topic, each) for each in (pd.DataFrame(), EVERY_TYPE[:0], pl.DataFrame())] == [
            0
        ] * 3
        assert producer.send_table(topic, pd.DataFrame([]), key="id", timestamp="at") == 0


@pytest.mark.parametrize(
    ("cell", "kind"), [("x" * (20 << 20), RecordTooLarge), (object(), UnencodableRecord)], ids=type
)
def test_an_error_names_its_row_and_the_rows_sent(client: sync.Client, topic: str, cell: Any, kind: Any) -> None:
    frame = pd.DataFrame({"a": pd.Series([*range(700), cell, 0], dtype=object)})
    with (
        client.producer(compression="none") as producer,
        pytest.raises(kind, match=r"row 700 .*first 500 rows") as error,
    ):
        producer.send_table(topic, frame)
    assert [value["a"] for _, value in stored(client, topic)] == list(range(error.value.rows_sent))


def test_a_stream_is_read_only_as_fast_as_it_is_acknowledged(client: sync.Client, topic: str) -> None:
    def batches() -> Iterator[pa.RecordBatch]:
        for start in range(0, 3000, 1000):
            assert producer.metrics().buffered_bytes == 0
            assert not start or client.table(topic).to_arrow().num_rows == start
            yield pa.record_batch({"n": range(start, start + 1000)})
        raise OSError("the file has ended")

    with client.producer(buffer_bytes=20_000) as producer, pytest.raises(OSError, match="first 3000 rows were sent"):
        producer.send_table(topic, pa.RecordBatchReader.from_batches(pa.schema({"n": pa.int64()}), batches()))
    assert [value["n"] for _, value in stored(client, topic)] == list(range(3000))


BROKEN = pd.DataFrame({"a": pd.Series([*range(600), object()], dtype=object)})


def test_a_transaction_commits_a_whole_frame_or_nothing(client: sync.Client, topic: str) -> None:
    with pytest.raises(TransactionAborted), client.transaction(topic) as tx, pytest.raises(UnencodableRecord):
        tx.send_table(topic, BROKEN)
    with client.transaction(topic) as tx:
        assert tx.send_table(topic, BROKEN[:1]) == 1
    assert stored(client, topic) == [(None, {"a": 0})]


async def test_asyncio_sends_frames_and_copies_tables(servers: LocalCluster, client: sync.Client, topic: str) -> None:
    records = [(b"a", {"n": 1, "_offset": 5}), (b"b", {"n": "x", "new": 1, "_offset": None}), (b"a", None)]
    async with ottla.connect(servers) as other, other.producer(value=dict) as producer:
        with pytest.raises(TransactionAborted):  # noqa: PT012 - the end of the block raises
            async with other.transaction(topic) as tx:
                with pytest.raises(UnencodableRecord):
                    await tx.send_table(topic, BROKEN)
        await producer.send_columns(topic, [value for _, value in records], [key for key, _ in records])
        schema = pa.schema({"n": pa.int64(), "_offset_": pa.int64()}).set(
            1, pa.field("_offset_", pa.int64(), metadata={"ottla.field": "_offset"})
        )
        assert await producer.send_table(f"{topic}b", other.table(topic, schema=schema, keep_unfit=True)) == 3
    assert await asyncio.to_thread(stored, client, f"{topic}b") == records
    assert (
        await asyncio.to_thread(lambda: sent(client, f"{topic}c", client.table(topic, schema=schema, keep_unfit=True)))
        == records
    )


@dataclass
class Score:
    id: int
    price: Annotated[Decimal, ottla.Digits(10, 2)]
    at: datetime
    weight: float
    data: bytes


class ScoreModel(pydantic.BaseModel):
    id: int
    price: Decimal
    at: datetime
    weight: float
    data: bytes


SCORE = {"id": 2**62 + 1, "price": Decimal("19.90"), "at": NOON, "weight": 0.1, "data": b"abc"}


@pytest.mark.parametrize("form", ["class", "pydantic", "avro", "json", "newest avro"])
def test_a_codec_takes_rows_without_a_change_or_fails(client: sync.Client, topic: str, form: str) -> None:
    codec: Any = {"class": Score, "pydantic": ScoreModel, "json": ottla.Json(Score)}.get(form, ottla.Avro(Score))
    with client.producer(key=int, value=codec) as producer:
        assert producer.send_table(topic, pa.Table.from_pylist([SCORE]), key="id") == 1
    changes: list[dict[str, Any]] = [{"weight": 2**53 + 1}, {"at": pd.Timestamp(NOON_NS + 1, tz="UTC")}, {"more": 1}]
    changes += [{"id": 0.5}, {"id": None}, {"weight": Decimal("0.12345678901234567890")}]
    if "avro" in form:
        changes += [{"price": Decimal("0.001")}, {"at": NOON.replace(tzinfo=None)}]
    with client.producer(key=int, value=ottla.Avro() if form == "newest avro" else codec) as producer:
        for change in changes:
            frame = pd.DataFrame([SCORE | change], dtype=object)
            with pytest.raises(UnencodableRecord, match=r"row 0 .* No row was sent"):
                producer.send_table(topic, frame, key="id")
        producer.send_table(topic, pl.DataFrame([SCORE]), key="id")
    with client.consumer(topic, key=int, value=codec, start="earliest") as consumer:
        assert [(each.key, vars(each.value)) for each in consumer.read_to_end()] == [(SCORE["id"], SCORE)] * 2


def test_avro_does_not_cut_a_time_or_an_int(servers: LocalCluster, client: sync.Client, topic: str) -> None:
    fields = [{"name": "at", "type": {"type": "long", "logicalType": "timestamp-millis"}}, {"name": "n", "type": "int"}]
    with SchemaRegistryClient({"url": f"http://{servers.servers[0]}"}) as registry:
        registry.register_schema(
            f"{topic}-value", Schema(json.dumps({"type": "record", "name": "R", "fields": fields}))
        )
    with client.producer(value=ottla.Avro()) as producer:
        for at, number in ((NOON + timedelta(microseconds=1), 1), (NOON, 2**31)):
            with pytest.raises(UnencodableRecord, match="row 1 "):
                producer.send_table(topic, pa.table({"at": [NOON, at], "n": [1, number]}))


def test_protobuf_takes_rows_without_a_change_or_fails(client: sync.Client, topic: str) -> None:
    with client.producer(value=ottla.Protobuf(Color)) as producer:
        assert producer.send_table(topic, pa.table({"red": [0.1], "alpha": [None]})) == 1
        for column in ({"red": [0.5, 0.123456789]}, {"red": [1, 2**24 + 1]}, {"red": [1, None]}):
            with pytest.raises(UnencodableRecord, match=r"row 1 .*red is .* would change"):
                producer.send_table(topic, pa.table(column))
    found = client.table(topic).to_arrow().select(["red", "alpha"]).to_pylist()
    assert found == [{"red": float(np.float32(0.1)), "alpha": None}]
