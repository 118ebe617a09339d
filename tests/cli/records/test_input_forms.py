"""`ottla produce` reads files as editors and spreadsheets save them, or refuses them and sends nothing."""

import json
from pathlib import Path

import pytest

from ottla.cli.records.input_records import TextReader
from ottla.client.testing import LocalCluster

from .commands import ottla, servers, stored

pytestmark = pytest.mark.slow

__all__ = ["servers"]  # fixtures


TEXT = "k:süß\nl:1.10\n"
JSON = '{"key": "k", "value": "süß"}\n{"key": "l", "value": 1.10}\n'
RECORDS = [(b"k", "süß".encode()), (b"l", b"1.10")]
FORMS = {
    "clean": lambda text: text.encode(),
    "byte-order mark": lambda text: text.encode("utf-8-sig"),
    "CRLF": lambda text: text.replace("\n", "\r\n").encode(),
    "CR": lambda text: text.replace("\n", "\r").encode(),
    "no newline at the end": lambda text: text.rstrip().encode(),
    "all at once": lambda text: text.rstrip().replace("\n", "\r\n").encode("utf-8-sig"),
}
JSON_FORMS = FORMS | {
    "empty lines": lambda text: text.replace("\n", "\n\n \n").encode(),
    "an array": lambda text: f"[{text.strip().replace(chr(10), ',')}]".encode(),
    "an array over lines": lambda text: f"[\n  {text.strip().replace(chr(10), ',' + chr(10))}\n]\n".encode("utf-8-sig"),
    "an object over lines": lambda text: text.replace("{", "{\n  ").replace(", ", ",\n  ").encode(),
}


@pytest.mark.parametrize("form", JSON_FORMS)
def test_json_in_any_form_is_the_same_records(servers: LocalCluster, tmp_path: Path, form: str) -> None:
    file = tmp_path / "records.jsonl"
    file.write_bytes(JSON_FORMS[form](JSON))
    done = ottla(servers, "produce", "forms", "--json", given=file)
    assert (done.returncode, stored(servers, "forms")) == (0, RECORDS), done.stderr


@pytest.mark.parametrize("form", FORMS)
def test_text_in_any_form_is_the_same_records(servers: LocalCluster, form: str) -> None:
    done = ottla(servers, "produce", "forms", "-k", ":", given=FORMS[form](TEXT))
    assert (done.returncode, stored(servers, "forms")) == (0, RECORDS), done.stderr


@pytest.mark.parametrize(
    ("content", "said"),
    [
        (JSON.encode() + b"{'value': 1}\n", "records.jsonl, line 3: \"{'value': 1}\" is not JSON"),
        (JSON.encode("latin-1"), "records.jsonl, line 1 is not UTF-8; save the text as UTF-8."),
        (JSON.encode("utf-16-le"), "line 1 has a zero byte, as UTF-16 does; save the text as UTF-8."),
        (JSON.encode("utf-16"), "records.jsonl, line 1 is not UTF-8"),
        (b'[{"value": 1},\n {"value": 2}\n', "records.jsonl, line 2: the array has no"),
        (b'[{"value": 1},\n {"vlaue": 2}]', "records.jsonl, line 2: "),
        (b'{"value": 1, "timestamp": 1765432100}', "line 1: timestamp is 1765432100, which is in seconds"),
    ],
)
def test_a_file_with_a_mistake_is_refused_as_a_whole(
    servers: LocalCluster, tmp_path: Path, content: bytes, said: str
) -> None:
    file = tmp_path / "records.jsonl"
    file.write_bytes(content)
    done = ottla(servers, "produce", "forms", "--json", given=file)
    assert done.returncode == 1
    assert said in done.stderr.decode()
    assert done.stderr.startswith(b"OTTLA-BAD-RECORD: ")
    assert stored(servers, "forms") == []


def test_a_formatted_document_is_the_same_records(servers: LocalCluster) -> None:
    values = [{"price": 3.5, "of": ["a, b", {"c": {}}]}, [1, [2]], "a\nb"]
    for indent in (None, 4):
        document = json.dumps([{"value": value} for value in values], indent=indent)
        assert ottla(servers, "produce", "forms", "--json", given=document.encode()).returncode == 0
        assert [value for _, value in stored(servers, "forms")] == [
            *(json.dumps(value).encode() for value in values[:2]),
            b"a\nb",
        ]


def test_json_keeps_its_text(servers: LocalCluster) -> None:
    values = ['{"wei": 0.123456789012345678, "price": 3.50}', '{"mass": 1e400}', '{"a": 1, "a": 2}', "1.10"]
    done = ottla(servers, "produce", "forms", "--json", given="".join(f'{{"value": {v}}}\n' for v in values).encode())
    assert done.returncode == 0, done.stderr
    shown = ottla(servers, "consume", "forms", "-o", "json").stdout
    assert [json.loads(line)["value"] for line in shown.splitlines()] == values
    assert [value for _, value in stored(servers, "forms")] == [value.encode() for value in values]


def test_a_long_pipe_reports_what_was_sent(servers: LocalCluster) -> None:
    lines = [b'{"value": "%d"}' % number for number in range(20_000)]
    done = ottla(servers, "produce", "forms", "--json", given=b"\n".join([*lines, b"no", *lines]))
    assert done.returncode == 1
    assert b"line 20001: 'no' is not JSON" in done.stderr
    assert b"Those before it were sent." in done.stderr
    assert stored(servers, "forms") == [(None, b"%d" % number) for number in range(20_000)]


def test_a_binary_table_is_not_cut_into_lines(servers: LocalCluster) -> None:
    done = ottla(servers, "produce", "forms", given=b"PAR1\x15\x04\n\x00PAR1")
    assert (done.returncode, stored(servers, "forms")) == (1, [])
    assert b"in the format Parquet" in done.stderr


@pytest.mark.parametrize(("text", "lines"), [(b"{}\n\n{}\r\n \r\n", [1, 3]), (b"a\n{}\n\n", [1, 2, 3]), (b"\n", [1])])
def test_blank_lines_are_records_except_in_json_lines(text: bytes, lines: list[int]) -> None:
    assert [record.line for record in TextReader(None).receive(text)] == lines


@pytest.mark.parametrize(("first", "lines"), [(b"{}\n", []), (b"{}\n{a\n", [3]), (b"a}\n{}\n", [3]), (b"{", [1])])
def test_earlier_parts_decide_whether_a_blank_line_is_a_record(first: bytes, lines: list[int]) -> None:
    reader = TextReader(None)
    reader.receive(first)
    assert [record.line for record in reader.receive(b"\n")] == lines
