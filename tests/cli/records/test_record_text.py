import json

import pytest
from hypothesis import given, strategies as st

from ottla.cli.records.input_records import BadPart, LineSplitter, TextReader, parse_json_record
from ottla.cli.records.record_text import (
    BadInputRecord,
    TextRecord,
    key_separator,
    merge_headers,
    parse_header,
    record_formatter,
    show_json,
    split_keys,
    unescape,
)
from ottla.client.consumer import ConsumerRecord
from ottla.common.command_errors import UsageProblem

CONTENT = st.none() | st.binary(max_size=20) | st.text(max_size=20).map(str.encode)
HEADERS = st.lists(st.tuples(st.text(max_size=5), CONTENT), max_size=4).map(tuple)


def record(**fields: object) -> ConsumerRecord:
    base = ConsumerRecord("orders", 3, 42, 1_700_000_000_000, b"k", b"v", (("src", b"web"), ("n", None)))
    return base._replace(**fields)


@given(key=CONTENT, value=CONTENT, headers=HEADERS, timestamp=st.integers(10**10, 2**53))
def test_what_consume_prints_as_json_produce_reads_back(key, value, headers, timestamp) -> None:
    line = show_json(record(key=key, value=value, headers=headers, timestamp_ms=timestamp))
    assert line.endswith(b"\n")
    assert line.count(b"\n") == 1
    assert parse_json_record(line) == TextRecord(value, key, headers, 3, timestamp)


@given(data=st.lists(st.sampled_from([b"a", b"\n", b"\r", b"bc"]), max_size=30), cuts=st.lists(st.integers(1, 5)))
def test_lines_do_not_depend_on_where_chunks_end(data: list[bytes], cuts: list[int]) -> None:
    whole, splitter, lines, position = b"".join(data), LineSplitter(), [], 0
    for cut in cuts:
        lines += splitter.receive(whole[position : position + cut])
        position += cut
    lines += splitter.receive(whole[position:])
    lines += splitter.end()
    end = b"\n" if b"\n" in whole else b"\r"
    *expected, last = whole.split(end)
    expected = [line.removesuffix(b"\r") for line in expected]
    assert lines == ([*expected, last] if last else expected)


def test_an_empty_line_is_a_record_and_the_last_line_needs_no_newline() -> None:
    splitter = LineSplitter()
    assert splitter.receive(b"a\n\nb") == [b"a", b""]
    assert splitter.end() == [b"b"]
    assert splitter.end() == []


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be", "utf-32", "cp1252"])
def test_text_in_another_encoding_is_refused(encoding: str) -> None:
    text = "süß\n" if encoding == "cp1252" else "tea\n"
    with pytest.raises(BadPart, match=r"line 1 .*; save the text as UTF-8") as refused:
        TextReader(None).receive(text.encode(encoding))
    assert refused.value.before == []


def test_the_lines_before_an_invalid_one_are_kept_wherever_chunks_end() -> None:
    reader = TextReader(None)
    found = [each for byte in "é\r\n".encode("utf-8-sig") for each in reader.receive(bytes([byte]))]
    with pytest.raises(BadPart, match="line 3 is not UTF-8") as refused:
        reader.receive(b"b\n\xe9\nd\n")
    assert [each.record.value for each in (*found, *refused.value.before)] == ["é".encode(), b"b"]


def test_key_and_value_part_at_the_first_separator() -> None:
    lines = [b"k\tv\tw", b"no separator", b"\tv"]
    assert split_keys(lines, key_separator("\\t")) == ([b"k", None, b""], [b"v\tw", b"no separator", b"v"])
    assert split_keys([b"a=b"], key_separator(None)) == ([None], [b"a=b"])
    with pytest.raises(UsageProblem):
        key_separator("")


@pytest.mark.parametrize(
    ("shape", "expected"),
    [
        ("value", b"v\n"),
        ("%k\\t%v\\t%o", b"k\tv\t42\n"),
        ("%t-%p %T %h", b"orders-3 1700000000000 src=web,n=\n"),
        ("100%% %v\\\\n", b"100% v\\n\n"),
    ],
)
def test_formats(shape: str, expected: bytes) -> None:
    assert record_formatter(shape)(record()) == expected


def test_what_is_not_there_prints_as_nothing() -> None:
    assert record_formatter("[%k|%v|%h]")(record(key=None, value=None, headers=())) == b"[||]\n"
    assert json.loads(show_json(record(value=None)))["value"] is None


@pytest.mark.parametrize("shape", ["table", "%x", "%v%", ""])
def test_formats_that_mean_nothing_are_refused(shape: str) -> None:
    with pytest.raises(UsageProblem):
        record_formatter(shape)


def test_json_values_that_are_not_strings_are_kept_as_json() -> None:
    assert parse_json_record(b'{"value": {"id": 1, "x": [true]}}').value == b'{"id": 1, "x": [true]}'
    assert parse_json_record(b'{"value": 7}').value == b"7"


def test_equal_keys_are_one_key_however_they_are_spaced() -> None:
    for key in ('{"id":1.10}', '{ "id" : 1.10 }', '{\n  "id": 1.10\n}'):
        assert parse_json_record(f'{{"key": {key}}}'.encode()).key == b'{"id":1.10}'


def test_headers_may_repeat() -> None:
    pairs = (("a", b"1"), ("a", b"2"))
    assert parse_json_record(show_json(record(headers=pairs))).headers == pairs
    assert parse_json_record(b'{"headers": {"a": "1"}}').headers == (("a", b"1"),)


@pytest.mark.parametrize(
    "line",
    [b"{", b"[]", b'{"valu": 1}', b'{"partition": -1}', b'{"partition": true}', b'{"headers": [["a"]]}', b"\xff"],
)
def test_lines_that_are_no_records_are_refused(line: bytes) -> None:
    with pytest.raises(BadInputRecord):
        parse_json_record(line)


def test_headers_of_the_command_line_come_first() -> None:
    assert merge_headers([parse_header("a=b=c")], (("x", None),)) == (("a", b"b=c"), ("x", None))
    for text in ("a", "=b"):
        with pytest.raises(UsageProblem):
            parse_header(text)


def test_escapes() -> None:
    assert unescape(r"a\tb\nc\\d\q") == "a\tb\nc\\d\\q"


@pytest.mark.parametrize(
    "line",
    [
        b'{"value": "text", "partition": 2.0, "timestamp": 1793491200000.0, "offset": 3.0}',
        b'{"value": "text", "partition": "2", "timestamp": "1793491200000", "offset": "3", "topic": 7}',
        b'{"value": {"base64": "dGV4\\ndA==\\n"}, "partition": 2, "timestamp": "20261101"}',
    ],
)
def test_numbers_as_spreadsheets_and_data_frames_write_them(line: bytes) -> None:
    assert parse_json_record(line) == TextRecord(b"text", None, (), 2, 1_793_491_200_000)


@pytest.mark.parametrize(
    ("line", "said"),
    [
        (b'{"timestamp": "now"}', 'timestamp is "now", not a whole number of milliseconds since 1970'),
        (b'{"value": ' + b"[" * 100_000, "not JSON"),
        (b'{"value": "\\ud800 x"}', "not JSON"),
        (b'{"value": "x", "vlaue": 1}', "unknown field `vlaue`"),
        (b'{"timestamp": 1765432100}', "timestamp is 1765432100, which is in seconds"),
        (b'{"timestamp": "1765432100"}', 'timestamp is "1765432100", which is in seconds'),
        (b'{"partition": "first"}', "partition is 'first', not a whole number from 0"),
        (b'{"key": "%s", "value": NaN}' % (b"k" * 99), r"is not JSON: .*byte 120"),
        (b'{"value": 1, "key": \'a\'}', r"is not JSON: .*byte 20"),
        (b'{"value": {"base64": "?"}}', "value: '.' is not base64"),
    ],
)
def test_what_is_wrong_with_a_line_is_reported(line: bytes, said: str) -> None:
    with pytest.raises(BadInputRecord, match=said):
        parse_json_record(line)
