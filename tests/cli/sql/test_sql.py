"""`ottla sql` on a real cluster: names, flags, outputs, failures, and the process."""

import csv
import io
import json
import os
import pty
import signal
import subprocess
import sys
from contextlib import suppress
from decimal import Decimal
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from ottla.client import sync

from .sample_topics import TEXTS, Sql, servers, sql

pytestmark = pytest.mark.slow

__all__ = ["servers", "sql"]  # fixtures


def rows(sql: Sql, *words: str) -> list[list[Any]]:
    done = sql(*words, "-o", "json")
    assert done.code == 0, done.err
    return [list(row.values()) for row in json.loads(done.out, parse_float=Decimal, parse_constant=pytest.fail)]


def command(servers: str, *words: str) -> list[str]:
    return [sys.executable, "-m", "ottla.cli.main", "sql", *words, "--servers", servers]


# --- names and flags --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("select city, count(*) from orders group by city order by 1", [["Oslo", 2], ["Rome", 1]]),
        ("select count(*) from orders a join orders b using (id)", [[5]]),
        ("select count(*) from orders where id < (select max(id) from ORDERS)", [[2]]),
        ('select count(customers.id) from public.customers join "public.customers" c using (id)', [[5]]),
        ('select id from "web-clicks" union all select id from db.public.items', [[7], [7]]),
        ('select id from "a.b.c.d"', [[7]]),
        ("select id from main.orders", [[7]]),
        ("select id from events.csv", [[7]]),
        ("select id from orders except select 1", [[2]]),
        ("select id from Twin", [[8]]),
        ("with twin as (select 1) from Twin, twin t", [[1, 1]]),
        ("with orders as (from orders where id = 2) select city from orders", [["Rome"]]),
        ("select (with orders as (select 9) from orders), count(*) from orders", [[9, 3]]),
        ("with recursive r(n) as (select id from twin union all select n + 1 from r where n < 8) from r", [[7], [8]]),
        ("pivot (select city, qty from orders) on city using sum(qty)", [[2, 3]]),
        ("create macro twice(x) as 2 * x; select twice(id) from /* c */ db.public.items;", [[14]]),
        ("select column_type from (describe orders) limit 2", [["BIGINT"], ["VARCHAR"]]),
        ("select max from (summarize orders) where column_name = 'qty'", [["3"]]),
        ("from orders where id = 0", []),
    ],
)
def test_queries(sql: Sql, query: str, expected: list[list[Any]]) -> None:
    assert rows(sql, query) == expected


@pytest.mark.parametrize("query", ["describe orders", "summarize orders", "explain select city from orders"])
def test_statements_about_a_topic(sql: Sql, query: str) -> None:
    done = sql(query)
    assert (done.code, "city" in done.out, "\\n" in done.out) == (0, True, False), done


def test_a_join_with_a_local_file(sql: Sql, tmp_path: Path) -> None:
    (tmp_path / "events.csv").write_text("id,label\n2,two\n")
    assert rows(sql, "select city, label from orders join 'events.csv' using (id)") == [["Rome", "two"]]


@pytest.mark.parametrize(
    ("query", "flags", "expected"),
    [
        ("select _offset from orders", "--since 1970-01-03T00:00Z --until 1970-01-04T00:00Z", [[1]]),
        ("select count(*) from orders", "--since -1h", [[0]]),
        ("select count(*) from orders", "-p 1", [[0]]),
        ("select count(*) from orders, twin", "--since orders=1970-01-04T00:00Z", [[1]]),
        ("select name from public.customers", "--latest", [["Bo"], ["Cy"]]),
        ("select name, vip from public.customers", "--latest --merge", [["Bo", None], ["Cy", True]]),
        ("select count(*) from orders join public.customers using (id)", "--latest-of public.customers", [[3]]),
        ("select p, _rest ->> 'p' is null from exact", "--type p=int32 --keep-unfit", [[None, False]]),
        ("select p from exact", "--type p=decimal(4,2)", [[Decimal("1.10")]]),
        ("select typeof(t.id) from twin t, exact", "--type twin:id=int32", [["INTEGER"]]),
        ("select _key, value from twin", "--keys bytes --values text", [["Nw==", '{"id": 7}']]),
        ("select count(new), count(_rest) from odd", "--sample all --skip-undecodable", [[1, 0]]),
    ],
)
def test_flags(sql: Sql, query: str, flags: str, expected: list[list[Any]]) -> None:
    assert rows(sql, query, *flags.split()) == expected


@pytest.mark.parametrize(
    ("query", "flags", "code", "message"),
    [
        ("from twin, Twin", "", 2, "ignores case"),
        ("pivot (from twin, Twin t) on id", "", 2, "ignores case"),
        ("from TWIN", "", 2, "may be Twin or twin"),
        ("from orders o, main.orders m", "", 2, 'Quote it: "main.orders"'),
        ("from nothing_here", "", 3, "ottla topic ls"),
        ("pivot nothing_here on a", "", 3, "ottla topic ls"),
        ("from web-clicks", "", 1, 'quote it: "web-clicks"'),
        ("select nope from orders", "", 1, "--sample all"),
        ("select sum(p) from exact", "--type p=int32", 1, "--keep-unfit"),
        ("from odd", "-o csv", 1, "--skip-undecodable"),
        ("select count(*) from odd a, odd b", "", 1, "OTTLA-UNDECODABLE"),
        ("from long", "-o parquet", 1, "OTTLA-UNDECODABLE"),
        ("from long", "--max-rows 0", 1, "OTTLA-UNDECODABLE"),
        ("select 170141183460469231731687303715884105727", "-o parquet", 1, "OTTLA-QUERY-FAILED"),
        ("install httpfs; select 1", "", 2, "one query"),
        ("select 1; select 2", "", 2, "one query"),
        ("delete from orders", "", 2, "one query"),
        ("show tables", "", 2, "ottla topic ls"),
        (" -- nothing", "", 2, "empty"),
        ("from orders", "--since soon", 2, "--since 'soon'"),
        ("from orders", "--type id=money", 2, "--type 'id=money'"),
        ("from orders, twin", "--type id=int32", 2, "--type TOPIC:"),
        ("from orders", "--latest --history", 2, "cannot have both"),
        ("from orders", "--latest-of order", 2, "does not read"),
        ("from orders", "--sample 0", 2, "--sample"),
        ("from orders", "-p 2", 3, "partitions 0 to 1"),
    ],
)
def test_a_failure_has_its_code_and_no_output(sql: Sql, query: str, flags: str, code: int, message: str) -> None:
    done = sql(query, *flags.split())
    assert (done.code, done.data, message in done.err, "Traceback" in done.err) == (code, b"", True, False), done.err


def test_skipped_and_unfit_records_are_counted_once(sql: Sql) -> None:
    done = sql("select count(*) from odd a, odd b", "--sample", "1", "--skip-undecodable", "--keep-unfit")
    skipped, unfit = done.err.splitlines()
    assert (done.code, done.out.split()[1]) == (0, "16")
    assert "skipped: 1." in skipped
    assert all(part in unfit for part in (": 1 (", "_rest", "--sample all", "local_timestamp"))


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_the_query_comes_from_a_file_or_standard_input(sql: Sql, monkeypatch: Any, encoding: str) -> None:
    data = "-- note\r\nselect 'é\r\n', id\r\nfrom twin;\r\n".encode(encoding)
    Path("q.sql").write_bytes(data)
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(data)))
    assert rows(sql, "--file", "q.sql") == rows(sql) == [["é\n", 7]]


def test_no_extension_is_downloaded_and_nothing_spills_into_the_working_directory(sql: Sql, tmp_path: Path) -> None:
    [[installs, spill]] = rows(
        sql, "select current_setting('autoinstall_known_extensions'), current_setting('temp_directory')"
    )
    assert (installs, Path(spill).is_absolute(), Path(spill).parent.exists()) == (False, True, False)
    assert sql("from orders", "-o", "parquet").code == 0
    assert list(tmp_path.iterdir()) == []


def test_a_missing_extra_names_the_command(sql: Sql, monkeypatch: Any) -> None:
    monkeypatch.setitem(sys.modules, "duckdb", None)
    done = sql("select 1")
    assert (done.code, "duckdb is not installed" in done.err, "pip install" in done.err) == (1, True, True)


# --- outputs ----------------------------------------------------------------------------------------------------------

VALUES = [
    ("sum(big) + sum(big)", "18446744073709551614"),
    ("12345678901234567890.123456789", "12345678901234567890.123456789"),
    ("-0.5::decimal(2,2)", "-0.50"),
    ("'nan'::double", '"NaN"'),
    ("['-inf'::float, 0.1, null]", '["-Infinity",0.1,null]'),
    ("timestamp_ns '2026-01-01 00:00:00.123456789'", '"2026-01-01T00:00:00.123456789"'),
    ("timestamptz '2026-01-01 02:00:00+02'", '"2026-01-01T00:00:00Z"'),
    ("timetz '12:00:00+02'", '"12:00:00+02"'),
    ("interval 1 microsecond", '"00:00:00.000001"'),
    ("'\\xff'::blob", '"/w=="'),
    ("{'a\"b': [sum(big) + 2], 'm': map {1: true}}", '{"a\\"b":[9223372036854775809],"m":{"1":true}}'),
    ("any_value(mixed)", '[0.12345678901234567890123,"x"]'),
    ("[1, 2]::int[2]", "[1,2]"),
    ("null", "null"),
]
EXACT = "select " + ", ".join(f"{value} as v" for value, _ in VALUES) + " from exact"
NAMES = ["v", *(f"v_{n}" for n in range(1, len(VALUES)))]


def test_json_and_csv_have_exact_values(sql: Sql) -> None:
    line = ",".join(f'"{name}":{text}' for name, (_, text) in zip(NAMES, VALUES, strict=True))
    _, data, warnings = sql(EXACT, "-o", "jsonl")
    assert (data, warnings.count("\n")) == (f"{{{line}}}\n".encode(), 1)
    assert warnings.startswith("Warning: The column 'mixed.item' of exact has numbers")
    cells = ["" if text == "null" else text.strip('"') for _, text in VALUES]
    assert list(csv.reader(io.StringIO(sql(EXACT, "-o", "csv").out))) == [NAMES, cells]
    assert sql(EXACT).out.splitlines()[1].split() == [cell or "NULL" for cell in cells]


def test_parquet_has_exact_values(sql: Sql) -> None:
    data = sql(EXACT, "-o", "parquet").data
    table = pq.read_table(pa.BufferReader(data))
    assert (table.column_names, table["v"].to_pylist()) == (NAMES, [2**64 - 2])
    Path("out.parquet").write_bytes(data)
    assert rows(sql, "from 'out.parquet'") == rows(sql, EXACT)


def test_rare_types_and_names(sql: Sql) -> None:
    query = "select (1, 'a'), union_value(a := 1), map {[1]: 2}, map {'a'::blob: 2}, {'a': 1}::variant"
    assert rows(sql, query) == [[[1, "a"], "1", {"[1]": 2}, {"YQ==": 2}, {"a": 1}]]
    assert sql(query, "-o", "parquet").code == 0
    [[nested]] = rows(sql, "select s from exact")
    assert list(nested.values()) == [1, 2, 3]


def test_nanoseconds_in_utc_stay(sql: Sql) -> None:
    pq.write_table(pa.table({"t": pa.array([1], pa.timestamp("ns", "UTC"))}), "in.parquet")
    assert rows(sql, "from 'in.parquet'") == [["1970-01-01T00:00:00.000000001Z"]]
    assert pq.read_table(pa.BufferReader(sql("from 'in.parquet'", "-o", "parquet").data))["t"][0].value == 1


def test_csv_has_no_formulas_and_tells_null_from_empty_text(sql: Sql) -> None:
    query = "select #1, -5 as n from texts"
    escaped = sql(query, "-o", "csv").out
    expected = ["'=a\"b", *(f"'{text}" for text in TEXTS[:6]), *(text or "" for text in TEXTS[6:])]
    assert [row[0] for row in csv.reader(io.StringIO(escaped))] == expected
    assert '\n-5,-5\n"",-5\n,-5\n' in escaped
    raw = sql(query, "-o", "csv", "--raw-csv").out
    assert [row[0] for row in csv.reader(io.StringIO(raw))] == ['=a"b', *(text or "" for text in TEXTS)]


def test_csv_reports_the_cells_that_it_has_changed(sql: Sql) -> None:
    query = "select '+1 (555) 010' as phone, '-5' as n from range(3)"
    assert ": 3 ('phone' in 3). --raw-csv" in sql(query, "-o", "csv").err
    assert sql(query, "-o", "csv", "--raw-csv").err == sql("select 'a'", "-o", "csv").err == ""


def test_a_table_is_aligned_and_says_if_it_is_cut_short(sql: Sql) -> None:
    assert (
        sql("select city, qty from orders", "--max-rows", "3").out == "city   qty\nOslo     2\nRome     3\nOslo  NULL\n"
    )
    assert "more than 2 rows" in sql("from orders", "--max-rows", "2").out.splitlines()[3]
    assert sql("select #1 from texts").out.endswith("\\x1b[2J\\x9b[bold]x[/]\n")


@pytest.mark.parametrize("shape", ["csv", "json", "jsonl"])
def test_output_that_fails_midway_cannot_be_parsed(sql: Sql, shape: str) -> None:
    done = sql("set streaming_buffer_size = '1KB'; set threads = 1; select n from long", "-o", shape)
    assert (done.code, "OTTLA-UNDECODABLE" in done.err, "1000" in done.out) == (1, True, True), done.err
    parse = {
        "csv": lambda text: list(csv.reader(io.StringIO(text), strict=True)),
        "json": json.loads,
        "jsonl": lambda text: list(map(json.loads, text.splitlines())),
    }[shape]
    with pytest.raises((csv.Error, ValueError)):
        parse(done.out)


# --- the process ------------------------------------------------------------------------------------------------------


def test_a_limit_ends_the_reading_and_times_are_in_utc(servers: str) -> None:
    """A longer read would fail at the topic's undecodable record."""
    words = command(servers, "select _timestamp from long limit 1", "-o", "csv")
    environment = os.environ | {"TZ": "Asia/Tokyo"}
    done = subprocess.run(words, capture_output=True, text=True, env=environment, timeout=60, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (0, "_timestamp\n1970-01-02T00:00:00Z\n", "")


@pytest.mark.parametrize(("number", "code"), [(signal.SIGINT, 130), (signal.SIGTERM, 143), (None, 0)])
def test_a_signal_or_a_closed_pipe_ends_a_query(servers: str, tmp_path: Path, number: int | None, code: int) -> None:
    words = command(servers, "select n, r.range from long, range(1000000) r", "-o", "csv", "--skip-undecodable")
    environment = os.environ | {"TMPDIR": str(tmp_path)}
    with subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.PIPE, env=environment) as process:
        try:
            assert process.stdout.readline() == b"n,range\n"
            process.send_signal(number) if number else process.stdout.close()
            assert process.wait(30) == code
            assert all(line.startswith(b"Warning: Records") for line in process.stderr)
        finally:
            process.kill()
    assert list(tmp_path.iterdir()) == []


def test_a_terminal_gets_a_progress_bar_and_no_control_sequence_of_a_record(servers: str) -> None:
    ours, theirs = pty.openpty()
    words, shown = command(servers, "select #1, repeat('y', 99) as y from texts"), b""
    with subprocess.Popen(words, stdout=theirs, stderr=theirs, env=os.environ | {"TERM": "xterm"}) as process:
        os.close(theirs)
        with suppress(OSError):
            while data := os.read(ours, 1 << 16):
                shown += data
    os.close(ours)
    assert (process.returncode, b"Reading" in shown, b"cut short" in shown, b"\x1b[2J" in shown) == (
        0,
        True,
        True,
        False,
    )


def test_other_formats_on_a_terminal(sql: Sql, monkeypatch: Any) -> None:
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    assert sql("from orders", "-o", "parquet")[:2] == (2, b"")
    assert not {"\x1b", "\x9b"} & set(sql("from texts", "-o", "csv").out + sql("from texts", "-o", "json").out)
    assert rows(sql, "select #1 from texts") == [[text] for text in TEXTS]


@pytest.mark.parametrize(
    ("topic", "more", "current"), [("captured", [], 80), ("buried", [("__connect.errors.topic", b"captured")], 280)]
)
def test_a_captured_table_has_its_current_rows_unless_its_history_is_requested(
    sql: Sql, servers: str, topic: str, more: list[tuple[str, bytes]], current: int
) -> None:
    headers = [("ottla.key", b'["id"]'), ("ottla.table", b'{"source":"shop","schema":"public","table":"t"}'), *more]
    with sync.connect(servers) as client:
        with client.producer() as producer:
            for key, value in ((b"1", b'{"n":100}'), (b"2", b'{"n":100}'), (b"1", b'{"n":80}'), (b"2", None)):
                producer.send(topic, value, key=key, headers=headers)
        assert client.table(topic).to_polars()["n"].sum() == current
        assert client.table(topic, latest=False).to_polars()["n"].sum() == 280
    for flags, total in (((), current), (("--history",), 280), (("--latest", "--history-of", topic), 280)):
        assert sql(f"select sum(n) as n from {topic}", "-o", "csv", *flags).out.split() == ["n", str(total)]
    assert sql(f"from {topic}", "--latest").err == sql("from orders").err == ""
