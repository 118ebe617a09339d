"""Files as programs and people save them give the same records as clean ones."""

import bz2
import csv
import gzip
import hashlib
import io
import json
import lzma
import os
import random
import shutil
import time
import zipfile
from collections import Counter
from compression import zstd
from contextlib import asynccontextmanager
from copy import deepcopy
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

from ottla.client import ConfigError
from ottla.connect import Bad, Waiting
from ottla.connect.connectors.files import source as source_module, text as text_module
from ottla.connect.tasks.encoding import position_value, unit_key
from ottla.connect.tasks.source import task as source_task
from ottla.connect.tasks.source.resolution import PositionStop
from ottla.connect.testing import MemoryOffsetStore, check_source, read_source

from .sources import source

TABLE = 'id,name,amount\n1,Ann,3.5\n2,"Bob, Jr.\nof York",-7\n3,Zoë,0.25\n'
ROWS = [
    {"id": 1, "name": "Ann", "amount": 3.5},
    {"id": 2, "name": "Bob, Jr.\nof York", "amount": -7},
    {"id": 3, "name": "Zoë", "amount": 0.25},
]


@pytest.fixture(autouse=True)
def settled(monkeypatch: pytest.MonkeyPatch) -> None:
    """Treat the files of these tests as complete as soon as they are written."""
    monkeypatch.setattr(text_module, "QUIET_S", -1.0)


async def rows(directory: Path, **settings: Any) -> list[Any]:
    return [json.loads(value or b"null") for _, _, value in await read_source(source(directory, **settings))]


def other_separator(text: str, separator: str) -> str:
    return text.replace("Bob,", "Bob@").replace(",", separator).replace("@", ",")


@pytest.mark.parametrize(
    "data",
    [
        TABLE.encode(),
        TABLE.encode("utf-8-sig"),
        TABLE.replace("\n", "\r\n").replace("Jr.\r\n", "Jr.\n").encode(),
        TABLE.replace("\n", "\r").replace("Jr.\r", "Jr.\n").encode(),
        TABLE.rstrip("\n").encode(),
        ("\n\n" + TABLE + "\n\n").encode(),
        ("Accounts of 2026\n" + TABLE).encode(),
        ("Accounts of 2026,,\n,,\n" + TABLE).encode(),
        other_separator(TABLE, ";").encode(),
        ("sep=;\n" + other_separator(TABLE, ";")).encode("utf-8-sig"),
        other_separator(TABLE, "\t").encode(),
        TABLE.replace("id,name", " id , name ").encode(),
    ],
)
async def test_all_forms_of_a_table_are_the_same(data: bytes, tmp_path: Path) -> None:
    (tmp_path / "accounts.csv").write_bytes(data)
    assert await rows(tmp_path) == ROWS


async def test_windows_text_needs_its_encoding(tmp_path: Path) -> None:
    (tmp_path / "accounts.csv").write_bytes(TABLE.encode("cp1252"))
    *good, (topic, _, reason) = await read_source(source(tmp_path))
    assert [json.loads(value) for _, _, value in good] == ROWS[:2]
    assert topic == "dead"
    assert reason.startswith(b"accounts.csv: the row is not utf-8")
    assert await rows(tmp_path, encoding="windows-1252") == ROWS


async def test_lines_and_json_lines_keep_their_text(tmp_path: Path) -> None:
    (tmp_path / "a.log").write_bytes(b"one\r\n\n  two \nthree")
    (tmp_path / "b.jsonl").write_text('{"id": 1, "n": 12345678901234567890}\n\nno json\n{"id": 2}\n')
    found = await read_source(source(tmp_path, key="id"))
    assert Counter(found) == Counter(
        [
            ("t", None, b"one"),
            ("t", None, b""),
            ("t", None, b"  two "),
            ("t", None, b"three"),
            ("t", b"1", b'{"id": 1, "n": 12345678901234567890}'),
            ("t", b"2", b'{"id": 2}'),
            ("dead", None, b"b.jsonl: the line is not JSON: JSON is malformed: invalid character (byte 4)"),
        ]
    )


async def test_a_row_with_too_many_cells_is_a_dead_letter(tmp_path: Path) -> None:
    (tmp_path / "a.csv").write_text("a,b\n1,2\n3,4,5\n6\n")
    found = await read_source(source(tmp_path))
    assert [value for _, _, value in found] == [
        b'{"a":1,"b":2}',
        b"a.csv: the row has 3 cells, but there are 2 columns",
        b'{"a":6,"b":null}',
    ]


async def test_no_quote_hides_the_rows_behind_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "a.csv").write_text('a,b\n1,"5" screen\n2,"open\n3,x\n')
    found = [value for _, _, value in await read_source(source(tmp_path))]
    rest = [rb'{"a":1,"b":"\"5\" screen"}', b'{"a":3,"b":"x"}']
    assert found == [rest[0], b"a.csv: the row cannot be read: a quote has no end", rest[1]]
    monkeypatch.setattr(text_module, "QUIET_S", 1_000.0)  # the rest of the quote may still come
    (tmp_path / "a.csv").write_text('a,b\n1,"""5"" screen"\n2,"open\n3,x\n')
    assert [value for _, _, value in await read_source(source(tmp_path))] == rest[:1]


@pytest.mark.parametrize("separator", ["\t", ","])
async def test_quotes_that_do_not_enclose_a_cell_are_kept(separator: str, tmp_path: Path) -> None:
    text = 'a|"b" c\n"5" screen|"two\n""lines"""\n"x"|"7" or "8"\ny|"open\nz|"9" disk\n'
    (tmp_path / "a.tsv").write_text(text.replace("|", separator))
    found = [value if topic == "dead" else json.loads(value) for topic, _, value in await read_source(source(tmp_path))]
    assert found == [
        {"a": '"5" screen', '"b" c': 'two\n"lines"'},
        {"a": "x", '"b" c': '"7" or "8"'},
        b"a.tsv: the row cannot be read: text follows a quoted separator or line end",
        {"a": "z", '"b" c': '"9" disk'},
    ]


@pytest.mark.parametrize(
    "row",
    [
        '2,"first\nsay "hi" there\nlast",x',
        '2,"first\n"hi", she, said\n\nlast","x\ny"',
        '2,"a, 5" screen\nis, too, small\n",x',
        '2,"a 5" screen\nlast",x',
        '2,x,"say "hi"\none, two, three"',
        '2,x,"a 5" screen\na 7"\nlast"',
        '2,"never\nclosed',
        '2,"' + "long\n" * 300_000 + '",x',
    ],
    ids=range(8),
)
async def test_all_lines_of_a_damaged_row_are_one_dead_letter(row: str, tmp_path: Path) -> None:
    after = '3,y,z\n4,"two\nlines",z\n'
    (tmp_path / "a.csv").write_text(f"a,b,c\n1,y,z\n{row}\n{after}")
    reader = source(tmp_path, header_line=1, separator=",", infer_types=False)
    reader.open()
    (unit,) = reader.units()
    items = [each for item in reader.read(unit, None) if isinstance(item, list) for each in item]
    found = [each.record.value.decode() if isinstance(each, Bad) else each.value["a"] for each in items]
    assert found == ["1", row, "3", "4"]


async def test_a_later_inch_mark_does_not_close_the_quotes_of_a_complete_row(tmp_path: Path) -> None:
    names = ['"Pro" kettle', 'monitor 24"', '"Pro" kettle', "kettle", 'monitor 27"', "kettle"]
    (tmp_path / "a.csv").write_text("id,name,price\n" + "".join(f"{n},{name},5\n" for n, name in enumerate(names)))
    assert [json.loads(value)["name"] for _, _, value in await read_source(source(tmp_path))] == names


async def test_a_row_with_a_stray_quote_waits_for_its_other_lines(tmp_path, monkeypatch):
    path, new = tmp_path / "a.csv", Restarts(tmp_path)
    monkeypatch.setattr(text_module, "QUIET_S", 1_000.0)
    path.write_text('a,b\n1,x\n2,"a 5" screen\n')
    assert len(await new()) == 1
    path.write_text('a,b\n1,x\n2,"a 5" screen\nlast"\n')
    (dead_letter,) = await new()
    assert "stray quote" in dead_letter


async def test_long_cells_are_read_and_endless_ones_are_dead_letters(tmp_path: Path) -> None:
    (tmp_path / "a.csv").write_text(f"a,b\n1,{'x' * 200_000}\n2,{'x' * 2_000_000}\n3,y\n")
    found = [value for _, _, value in await read_source(source(tmp_path))]
    assert [len(value or b"") for value in found[::2]] == [200_014, 15]
    assert found[1:2] == [b"a.csv: the row cannot be read: field larger than field limit (1048576)"]


async def test_gzip_is_read_and_workbooks_are_left_out(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    (tmp_path / "a.log").write_text("one\n")
    (tmp_path / "a.log.1.gz").write_bytes(gzip.compress(b"zero\n"))
    with zipfile.ZipFile(tmp_path / "b.xlsx", "w") as book:
        book.writestr("sheet", "x\n" * 100)
    assert sorted(await read_source(source(tmp_path))) == [("t", None, b"one"), ("t", None, b"zero")]
    assert [record.getMessage().split()[0].rpartition("/")[2] for record in caplog.records] == ["b.xlsx"]


async def test_a_key_that_is_no_column_is_refused(tmp_path: Path) -> None:
    (tmp_path / "a.csv").write_text("ID,name\n1,Ann\n")
    with pytest.raises(
        ConfigError, match=r"a.csv is not read: it has no column id, which is the setting key. Its columns are ID, name"
    ):
        await read_source(source(tmp_path, key="id"))


async def test_only_what_is_new_is_read(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(text_module, "QUIET_S", 1_000.0)
    offset_store, path = MemoryOffsetStore(), tmp_path / "a.log"

    async def new() -> list[bytes | None]:
        count = len(offset_store.seen)
        return [value for _, _, value in (await read_source(source(tmp_path), offset_store))[count:]]

    path.write_text("one\ntw")
    assert await new() == [b"one"], "the second line is still being written"
    path.write_text("one\ntwo\n")
    assert await new() == [b"two"]
    path.rename(tmp_path / "a.log.1")
    assert await new() == [], "only the name has changed"
    path.write_text("three\n")
    assert await new() == [b"three"]
    (tmp_path / "a.log.1").write_text("four\n")
    assert await new() == [b"four"], "it was cut in place"


async def test_a_killed_source_loses_and_repeats_nothing(tmp_path: Path) -> None:
    (tmp_path / "a.log").write_text("".join(f"line {number}\n" for number in range(5)))
    (tmp_path / "b.csv").write_text(TABLE)
    found = await check_source(lambda: source(tmp_path))
    assert len(found) == 8


class Restarts:
    """Starts a source again for each call, and returns the new values."""

    def __init__(self, directory, pattern="*", **settings):
        self.offset_store = MemoryOffsetStore()
        self.make = lambda: source(directory, pattern, **settings)

    async def __call__(self):
        count = len(self.offset_store.records)
        return [value.decode() for _, _, value in (await read_source(self.make(), self.offset_store))[count:]]

    async def accept_gap(self):
        with pytest.raises(PositionStop, match="was truncated or replaced"):
            await self()
        await self.offset_store.resolve()


def append(path, data):
    with path.open("ab") as file:
        file.write(data)


def age(path, seconds):
    os.utime(path, (time.time() - seconds,) * 2)


@pytest.mark.parametrize(
    ("text", "settings", "expected"),
    [
        ('n\tzip\tcode\n1,250\t10115,10117\t" A\n"\n', {}, [{"n": "1,250", "zip": "10115,10117", "code": " A\n"}]),
        ("n;zip\n1.250,50;1,2\n", {"decimal_comma": "n"}, [{"n": "1250.50", "zip": "1,2"}]),
        (",name\n0,Anna\n1,Tom\n", {}, [{"column 1": "0", "name": "Anna"}, {"column 1": "1", "name": "Tom"}]),
        ("id,name\n1,Anna,\n2,Tom,\n", {}, [{"id": "1", "name": "Anna"}, {"id": "2", "name": "Tom"}]),
        ("a,b,c\n1,x\n2,y\n", {}, [{"a": "1", "b": "x", "c": ""}, {"a": "2", "b": "y", "c": ""}]),
        ('id, name\n1 , "Bob, Jr."\n,\n', {"trim": True}, [{"id": "1", "name": "Bob, Jr."}]),
        ('id,name\n1, "Bob, Jr." \n', {"trim": True}, [{"id": "1", "name": "Bob, Jr."}]),
        ("a,b\n,\n", {}, [{"a": "", "b": ""}]),
        ("note\na;b\n", {"separator": ","}, [{"note": "a;b"}]),
        ("1;Anna\n", {"columns": "id, name"}, [{"id": "1", "name": "Anna"}]),
        ("Sales, EUR\nland;2025\nFR;7\n", {"header_line": 2}, [{"land": "FR", "2025": "7"}]),
        ("x,y\n1,2\n", {"header_line": 1, "columns": "a, b"}, [{"a": "1", "b": "2"}]),
    ],
)
async def test_cells_keep_their_text_and_columns(text, settings, expected, tmp_path):
    (tmp_path / "a.csv").write_text(text)
    assert await rows(tmp_path, infer_types=False, **settings) == expected


@pytest.mark.parametrize(
    ("data", "doubt"),
    [
        (b"1,Anna\n2,Tom\n", "line 1 has the number 1"),
        (b"note\na;b\nc;d\n", "later rows contain ';'"),
        (b"a,b;c\n1,2;3\n", "may be ',' or ';'"),
        (b"People,\nname,town\nAnna,Rome\n", "may be a title"),
        (b"id,name\n1,Bob,Jr.\n", "fewer cells than most rows"),
        (b"id,caf\xe9\n1,2\n", "header is not utf-8"),
        (gzip.compress(b"a,b\n1,2\n", mtime=0)[:-5], "incomplete or damaged"),
    ],
)
async def test_a_doubtful_file_is_named_and_the_others_are_read(data, doubt, tmp_path, caplog):
    (tmp_path / "bad.csv").write_bytes(data)
    (tmp_path / "good.csv").write_text(TABLE)
    assert await rows(tmp_path) == ROWS
    (message,) = caplog.messages
    assert "bad.csv is not read" in message
    assert doubt in message
    strict = source(tmp_path)
    strict.errors_tolerance = "none"
    with pytest.raises(ConfigError, match=doubt):
        await read_source(strict)


def test_a_sample_reports_what_was_inferred(tmp_path):
    (tmp_path / "a.csv").write_text("Title\nid;name\n1;Ann\n")
    made = source(tmp_path)
    made.open()
    list(made.sample(*made.units()))
    guess = "guessed the separator ';' and the header in line 2, with the columns id, name"
    assert made.sample_notes == [f"{tmp_path / 'a.csv'}: {guess}"]


@pytest.mark.parametrize(("written", "setting"), [("utf-16",) * 2, ("utf-8-sig",) * 2, ("utf-8-sig", "UTF8")])
async def test_a_byte_order_mark_is_counted_once(written, setting, tmp_path):
    (tmp_path / "a.csv").write_bytes(TABLE.encode(written))
    new = Restarts(tmp_path, encoding=setting)
    assert list(map(json.loads, await new())) == ROWS
    assert await new() == []


@pytest.mark.parametrize("wrong", ["", "cp1252"])
@pytest.mark.parametrize("name", ["a.csv", "a.log", "a.jsonl"])
@pytest.mark.parametrize(
    ("mark", "written", "setting"),
    [
        ("\ufeff", "utf-16-le", "utf-16"),
        ("\ufeff", "utf-16-be", "utf-16"),
        ("\ufeff", "utf-32-le", "utf-32"),
        ("", "utf-16-le", "utf-16-le"),
        ("", "utf-16-be", "utf-16-be"),
    ],
)
async def test_a_begun_file_waits_for_its_encoding_and_then_continues(mark, written, setting, name, wrong, tmp_path):
    path, new = tmp_path / name, Restarts(tmp_path, encoding=setting)
    path.write_bytes(f'{mark}"a"\r\n"b"\r\n'.encode(written))
    assert (await new())[-1] in ('"b"', '{"a":"b"}')
    append(path, '"é"\r\n'.encode(written))
    strict = source(tmp_path, encoding=wrong)
    strict.errors_tolerance = "none"
    with pytest.raises(ConfigError, match=rf'byte [01] .*Set encoding = .*"{setting}"'):
        await read_source(strict, new.offset_store)
    assert await new() == ['{"a":"é"}' if name == "a.csv" else '"é"']


async def test_the_mark_of_utf8_contradicts_another_encoding(tmp_path, caplog):
    (tmp_path / "a.log").write_text("é\n", "utf-8-sig")
    assert await Restarts(tmp_path, encoding="cp1252")() == []
    assert 'Set encoding = "utf-8"' in caplog.text


async def test_lines_may_have_zero_bytes_if_the_encoding_is_set(tmp_path):
    (tmp_path / "a.log").write_bytes(b"a\0b\n")
    assert await Restarts(tmp_path)() == []
    assert await Restarts(tmp_path, encoding="utf-8")() == ["a\0b"]


@pytest.mark.parametrize("name", ["a.jsonl", "a.json"])
async def test_json_in_another_encoding_names_the_setting(name, tmp_path, caplog):
    (tmp_path / name).write_bytes('["é"]\n'.encode("cp1252"))
    dead = await read_source(source(tmp_path))
    said = caplog.text + repr(dead)
    assert "is not utf-8 (before byte" in said
    assert 'encoding = "windows-1252"' in said


async def test_a_half_written_line_is_awaited(tmp_path, monkeypatch):
    monkeypatch.setattr(text_module, "QUIET_S", 100.0)
    path, new = tmp_path / "a.log", Restarts(tmp_path)
    with path.open("wb", buffering=0) as writer:
        writer.write(b"one\ntw")
        age(path, 200)
        assert await new() == ["one"], "the writer has the file open"
    append(path, b"o\nthr")
    age(path, 200)
    assert await new() == ["two"], "the file is growing"
    age(path, 10_000)
    assert await new() == ["thr"]
    append(path, b"ee\nfour\n")
    dead_letter, line = await new()
    assert "was incomplete" in dead_letter
    assert line == "four"


def rotate(path, how, olddir=""):
    """Rotate as logrotate and logging libraries do. Earlier generations move up."""
    directory = path.parent / olddir
    for number in range(8, 0, -1):
        for old in directory.glob(f"{path.name}.{number}*"):
            old.rename(old.with_name(old.name.replace(f".{number}", f".{number + 1}")))
    first = directory / f"{path.name}.1"
    if how == "date":
        first = directory / f"{path.name}-2026010{len(list(directory.iterdir()))}"
    if how.startswith("copy"):
        shutil.copyfile(path, first)
    else:
        path.rename(first)
    path.write_bytes(b"")
    if how.endswith("gzip"):
        first.with_name(f"{first.name}.gz").write_bytes(gzip.compress(first.read_bytes()))
        first.unlink()


ROTATIONS = ["rename", "date", "copy", "gzip", "copy and gzip"]


@pytest.mark.parametrize("pattern", ["*.log", "app.log*"])
@pytest.mark.parametrize("how", ROTATIONS)
async def test_rotation_while_stopped_loses_and_repeats_nothing(how, pattern, tmp_path):
    path, new = tmp_path / "app.log", Restarts(tmp_path, pattern)
    path.write_text("1\n")
    assert await new() == ["1"]
    for line in (b"2\n", b"3\n"):
        append(path, line)
        rotate(path, how)
    append(path, b"4\n")
    assert sorted(await new()) == ["2", "3", "4"]
    rotate(path, how)
    append(path, b"5\n")
    assert await new() == ["5"]


@pytest.mark.parametrize("is_linked", [False, True])
@pytest.mark.parametrize("how", ROTATIONS)
async def test_a_rotation_into_an_olddir_loses_and_repeats_nothing(how, is_linked, tmp_path, caplog):
    path, new = tmp_path / "logs" / "app.log", Restarts(tmp_path, "logs/*.log")
    olddir = tmp_path / "archive" if is_linked else path.parent / "old"
    path.parent.mkdir()
    olddir.mkdir()
    if is_linked:
        (path.parent / "old").symlink_to(olddir)

    async def after_two_scans():
        return sorted(await new() + await new())

    path.write_text("1\n")
    assert await new() == ["1"]
    for line in (b"2\n", b"3\n"):
        append(path, line)
        rotate(path, how, "old")
    append(path, b"4\n")
    assert await after_two_scans() == ["2", "3", "4"]
    append(path, b"5\n")
    rotate(path, how, "old")
    assert await after_two_scans() == ["5"]
    assert not caplog.records


async def test_a_subdirectory_with_its_own_log_is_no_olddir(tmp_path):
    path, new = tmp_path / "app.log", Restarts(tmp_path, "*.log")
    path.write_text("started\n")
    assert await new() == ["started"]
    (tmp_path / "other").mkdir()
    (tmp_path / "other" / "app.log").touch()
    (tmp_path / "other" / "app.log.1").write_text("started\nof another program\n")
    path.write_text("2\n")
    await new.accept_gap()
    assert await new() + await new() == ["2"]


async def test_an_empty_log_is_followed(tmp_path):
    path, new = tmp_path / "app.log", Restarts(tmp_path, "*.log")
    path.touch()
    assert await new() == []
    append(path, b"1\n")
    rotate(path, "rename")
    assert await new() == ["1"]


async def test_a_copy_is_not_read_before_its_original_is_truncated(tmp_path):
    path, new = tmp_path / "app.log", Restarts(tmp_path)
    path.write_text("1\n")
    assert await new() == ["1"]
    append(path, b"2\n")
    shutil.copyfile(path, tmp_path / "app.log.1")
    assert await new() == ["2"]
    path.write_text("3\n")
    assert await new() == ["3"]


async def test_a_new_log_may_begin_like_the_rotated_one(tmp_path):
    path, new = tmp_path / "app.log", Restarts(tmp_path, "*.log")
    for _ in range(2):
        path.write_text("started\n")
        assert await new() == ["started"]
        path.rename(tmp_path / "app.log.1")


async def test_replaced_files_are_compared_by_content(tmp_path):
    path, new = tmp_path / "a.log", Restarts(tmp_path, "*.log")
    edge = "x" * 5000
    path.write_text(f"{edge}\nmon\n{edge}\n")
    await new()
    (tmp_path / "next").write_text(f"{edge}\nmon\n{edge}\nmore\n")
    (tmp_path / "next").replace(path)
    assert await new() == ["more"]
    path.write_text(f"{edge}\ntue\n{edge}\nmore\n")
    await new.accept_gap()
    assert await new() == [edge, "tue", edge, "more"]


async def test_positions_of_the_first_release_continue(tmp_path):
    path, new = tmp_path / "a.csv", Restarts(tmp_path)
    path.write_text("a;b\n1;2\n3;4\n")
    head = hashlib.blake2b(b"a;b\n1;2\n", digest_size=8).hexdigest()
    old = {"byte": 8, "head": head, "separator": ";", "columns": ["a", "b"]}
    new.offset_store.stored[unit_key("", f"{path.stat().st_dev}-{path.stat().st_ino}")] = position_value(old)
    assert await new() == ['{"a":"3","b":"4"}']
    assert await new() == []
    (tmp_path / "b.csv").write_text("a;b\n5;\n")
    assert await new() == ['{"a":"5","b":""}'], "its columns keep their type"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
async def test_a_json_array_may_grow(encoding, tmp_path):
    path, new = tmp_path / "a.json", Restarts(tmp_path, encoding=encoding)
    text = '[\n {\n  "n": 1234567890123456.78,\n  "s": "é"\n },\n [1]'
    path.write_text(text + "\n]", encoding)
    assert await new() == ['{"n":1234567890123456.78,"s":"é"}', "[1]"]
    path.write_text(text + ", 2", encoding)
    assert await new() == []
    path.write_text(text + ", 23]", encoding)
    assert await new() == ["23"]


async def test_records_of_several_lines_with_the_name_of_their_file(tmp_path):
    path = tmp_path / "a.log"
    new = Restarts(tmp_path, record_start=r"\d", name_header="file", last_line_s=100)
    path.write_text("1 error\n  at a\n2 error\n")
    assert await new() == ["1 error\n  at a"]
    append(path, b"  at b\n")
    age(path, 200)
    assert await new() == ["2 error\n  at b"]
    assert {record.headers for record in new.offset_store.records} == {(("file", bytes(path)),)}


CELLS = ["1,250", "19,90", " a ", "", "x;y", "a|b", "t\tu", '5" disk', "two\nlines", "cr\r\nlf", "Zoë", "007", "-1.5"]


def random_table(rng, writer, separator):
    names = ["id", *rng.sample(["name", "amount", "a b", "größe", "x,y"], rng.randint(1, 4))]
    table = [[str(rng.getrandbits(40)), *rng.choices(CELLS, k=len(names) - 1)] for _ in range(rng.randint(1, 8))]
    style = {"quoting": rng.choice([csv.QUOTE_MINIMAL, csv.QUOTE_ALL]), "lineterminator": rng.choice(["\n", "\r\n"])}
    if writer == "pandas":
        frame = pytest.importorskip("pandas").DataFrame(table, columns=names)
        return frame.to_csv(sep=separator, index=rng.random() < 0.5, **style)
    text = io.StringIO()
    csv.writer(text, delimiter=separator, **style).writerows([names, *table])
    return text.getvalue()


@pytest.mark.nightly
@pytest.mark.parametrize("writer", ["csv", "pandas"])
@pytest.mark.parametrize("seed", range(5))
async def test_random_tables_in_pieces_equal_what_csv_reads(seed, writer, tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(text_module, "QUIET_S", 1_000.0)
    rng, path = random.Random(f"{writer}{seed}"), tmp_path / "t.csv"
    encodings = rng.choice([("utf-8", "utf-8-sig"), ("utf-16",)])
    new = Restarts(tmp_path, rng.choice(["*.csv", "t.csv*"]), infer_types=False, encoding=encodings[0])
    expected, found = [], []
    for generation in range(3):
        if generation:
            rotate(path, rng.choice(ROTATIONS))
        separator = rng.choice(",;\t|")
        text = random_table(rng, writer, separator)
        names, *table = csv.reader(io.StringIO(text, newline=""), delimiter=separator)
        expected.append([dict(zip([name or "column 1" for name in names], row, strict=True)) for row in table])
        data = text.encode(rng.choice(encodings))
        cuts = [0, *sorted(rng.sample(range(len(data)), 3)), len(data)]
        for begin, end in pairwise(cuts):
            append(path, data[begin:end])
            if rng.random() < 0.6 or (not found and end == len(data)):
                found += await new()
    age(path, 10_000)
    caplog.clear()
    records = list(map(json.loads, found + await new()))
    read = [table for table in expected if table[0] in records]
    assert sorted(records, key=repr) == sorted((row for table in read for row in table), key=repr)
    assert len(expected) - len(read) == sum("is not read: its separator may be" in each for each in caplog.messages)


def test_a_refused_file_is_in_the_status_until_it_is_repaired(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(source_module, "REFUSED_S", 0.0)
    monkeypatch.setattr(source_module, "TIMESTAMP_S", -1.0)
    (tmp_path / "a.csv").write_text("a\tb\n1,2\n")
    made = source(tmp_path)
    made.open()
    (unit,) = made.units()
    for _ in range(2):  # the second time, it is known to be unchanged
        (waiting,) = made.read(unit, None)
        assert "a.csv is not read: its separator may be" in waiting.reason
    (tmp_path / "a.csv").write_text("a,b\n1,22\n")
    assert not any(isinstance(item, Waiting) for item in made.read(unit, None))


async def test_json_numbers_may_have_any_size_and_keys_are_not_rounded(tmp_path: Path) -> None:
    (tmp_path / "a.jsonl").write_text('{"id":1234567890123456.789}\n{"id":1.50,"x":1e400}\n')
    found = await read_source(source(tmp_path, key="id"))
    assert [(topic, key) for topic, key, _ in found] == [("t", b"1234567890123456.789"), ("t", b"1.5")]


@pytest.mark.parametrize("pattern", ["*.log", "app.log*"])
@pytest.mark.parametrize(
    ("suffix", "pack"),
    [("xz", lzma.compress), ("bz2", bz2.compress), ("zst", zstd.compress), ("old", bytes), ("bak", bytes)],
)
async def test_copies_with_other_suffixes_are_continued(suffix, pack, pattern, tmp_path, caplog):
    path, new = tmp_path / "app.log", Restarts(tmp_path, pattern)
    path.write_text("1\n")
    assert await new() == ["1"]
    (tmp_path / f"app.log.1.{suffix}").write_bytes(pack(b"1\n2\n"))
    path.write_text("3\n")
    assert sorted(await new()) == ["2", "3"]
    assert not caplog.records


@pytest.mark.parametrize(("name", "pack"), [("xz", lzma.compress), ("bzip2", bz2.compress), ("zstd", zstd.compress)])
async def test_damaged_compressed_files_are_refused(name, pack, tmp_path, caplog):
    (tmp_path / "cut").write_bytes(pack(b"1\n2\n3\n")[:-8])
    (tmp_path / "damaged").write_bytes(pack(b"1\n")[:12] + b"\xff" * 100)
    assert await read_source(source(tmp_path)) == []
    assert caplog.text.count(f"its {name} data is incomplete or damaged") == 2


async def test_the_hole_of_a_truncated_log_is_skipped(tmp_path):
    path, new = tmp_path / "app.log", Restarts(tmp_path, "*.log")
    with path.open("wb", buffering=0) as writer:  # without O_APPEND
        for line in ("first", "x" * text_module.CHUNK_BYTES, "third"):
            writer.write(f"{line}\n".encode())
            assert await new() == [line]
            rotate(path, "copy")


@pytest.mark.parametrize("remedy", ["link", "resolve", "setting"])
@pytest.mark.parametrize("move", [shutil.copyfile, os.rename])
async def test_a_rotation_into_an_unrelated_directory_stops_the_source(move, remedy, tmp_path):
    path, new = tmp_path / "logs" / "app.log", Restarts(tmp_path, "logs/*.log")
    path.parent.mkdir()
    path.write_text("1\n")
    assert await new() == ["1"]
    append(path, b"2\n")
    (tmp_path / "old").mkdir()
    move(path, tmp_path / "old" / "app.log.1")
    path.write_text("3\n")
    for _ in range(2):
        with pytest.raises(PositionStop, match="may have had lines after byte 2"):
            await new()
    if remedy == "link":
        (path.parent / "old").symlink_to(tmp_path / "old")
        assert sorted(await new() + await new()) == ["2", "3"]
    elif remedy == "setting":
        new.make = lambda: source(tmp_path, "logs/*.log", skip_deleted=True)
        assert await new() == ["3"]
    else:
        await new.offset_store.resolve()
        assert await new() == ["3"]
        path.write_text("4\n")
        with pytest.raises(PositionStop):  # the command has accepted only the first gap
            await new()


@pytest.mark.parametrize(("suffix", "pack"), [("", bytes), (".gz", gzip.compress)])
async def test_generations_that_keep_the_extension_are_read(suffix, pack, tmp_path):
    path, new = tmp_path / "app.log", Restarts(tmp_path, "app.log")

    def rotated(*generations):
        for number, data in enumerate(generations, 1):
            (tmp_path / f"app.{number}.log{suffix}").write_bytes(pack(data))
            age(tmp_path / f"app.{number}.log{suffix}", number * 10)

    path.write_text("1\n")
    assert await new() == ["1"]
    (tmp_path / "app-7.log").write_text("another log\n")
    rotated(b"3\n", b"1\n2\n", b"before the first run\n")
    path.write_text("4\n")
    assert sorted(await new()) == ["2", "3", "4"]
    assert await new() == []


@pytest.mark.parametrize(("suffix", "pack"), [("1", bytes), ("gz", gzip.compress), ("old", bytes)])
@pytest.mark.parametrize("content", [b"id\n7\n", b"id\n1\n7\n"])
async def test_a_second_download_is_no_rotation(suffix, pack, content, tmp_path):
    path, new = tmp_path / "prices.csv", Restarts(tmp_path, "prices.csv")
    path.write_text("id\n1\n")
    (tmp_path / f"prices.csv.{suffix}").write_bytes(pack(content))
    assert await new() + await new() == ['{"id":1}']
    append(path, b"2\n")
    assert await new() == ['{"id":2}']
    path.write_text("id\n3\n")
    await new.accept_gap()
    assert await new() + await new() == ['{"id":3}']


@pytest.mark.parametrize("pack", [bytes, gzip.compress])
async def test_binary_tables_are_not_cut_into_lines(pack, tmp_path, caplog):
    arrow, avro = pytest.importorskip("pyarrow"), pytest.importorskip("fastavro")
    table, files = arrow.table({"id": range(20)}), [io.BytesIO() for _ in range(4)]
    pytest.importorskip("pyarrow.parquet").write_table(table, files[0])
    avro.writer(files[1], "int", range(20))
    for file, new_writer in zip(files[2:], (arrow.ipc.new_file, arrow.ipc.new_stream), strict=True):
        with new_writer(file, table.schema) as writer:
            writer.write(table)
    for name, file in zip("abcd", files, strict=True):
        (tmp_path / name).write_bytes(pack(file.getvalue()))
    (tmp_path / "text").write_bytes(pack(b"PAR1\n"))
    assert await Restarts(tmp_path)() == ["PAR1"]
    assert [caplog.text.count(f"in the format {name}") for name in ("Parquet", "Avro", "Arrow")] == [1, 1, 2]


@pytest.mark.parametrize(
    ("cells", "settings", "expected", "warns"),
    [
        ("9|| 10 |9223372036854775807", {}, "9|null|10|9223372036854775807", False),
        ("0|19.90|.5|1e3|-inf", {}, '0.0|19.90|0.5|1E+3|"-Infinity"', False),
        ("10115|00123", {}, '"10115"|"00123"', True),
        ("1|9223372036854775808", {}, '"1"|"9223372036854775808"', True),
        ("+4930123", {}, '"+4930123"', True),
        ("31.01.2026", {}, '"31.01.2026"', True),
        ("2026-01-31|", {}, '"2026-01-31"|null', False),
        ("NA|NA|NA|7", {}, '"NA"|"NA"|"NA"|"7"', True),
        ("NA|7,5", {"null_values": "NA", "decimal_comma": "v"}, "null|7.5", False),
        ("NA|7|", {"null_values": "NA", "text_columns": "v"}, '"NA"|"7"|""', False),
        ("NA|7|", {"null_values": "NA", "infer_types": False}, 'null|"7"|""', False),
    ],
)
async def test_a_column_has_numbers_if_all_its_values_are(cells, settings, expected, warns, tmp_path, caplog):
    (tmp_path / "a.csv").write_text("k;v\n" + "".join(f"x;{cell}\n" for cell in cells.split("|")))
    assert await Restarts(tmp_path, **settings)() == [f'{{"k":"x","v":{value}}}' for value in expected.split("|")]
    assert ("the column v " in caplog.text) == warns


async def test_a_word_in_a_later_file_leaves_the_numbers_of_its_column(tmp_path, caplog):
    new = Restarts(tmp_path)
    files = [("1", "1"), ("N/A|20", '"N/A"|20'), ("-", '"-"'), ("30", "30"), ("007|8", '"007"|"8"')]
    for number, (cells, expected) in enumerate(files):
        (tmp_path / f"{number}.csv").write_text("k,v\n" + "".join(f"1,{cell}\n" for cell in cells.split("|")))
        assert await new() == [f'{{"k":1,"v":{value}}}' for value in expected.split("|")]
    assert "the column v has numbers, and now 'N/A'" in caplog.text


async def test_types_continue_after_restarts_and_in_later_files(tmp_path, caplog):
    path, new = tmp_path / "a.csv", Restarts(tmp_path)
    path.write_text("zip,n,late\n00123,1,\n")
    assert await new() == ['{"zip":"00123","n":1,"late":null}']
    append(path, b"10115,007,5\n")
    assert await new() == ['{"zip":"10115","n":"007","late":5}']
    assert "the column n has numbers, and now '007'" in caplog.text
    (tmp_path / "b.csv").write_text("zip,n\n10117,2\n")
    assert await new() == ['{"zip":"10117","n":2}']


@pytest.mark.parametrize("header", ["id, name, town", "id,name,town"])
async def test_a_space_may_precede_a_quoted_cell(header, tmp_path, caplog):
    (tmp_path / "a.csv").write_text(f'{header}\n1, "Berg, Anna", Lund\n')
    assert await rows(tmp_path) == [{"id": 1, "name": "Berg, Anna", "town": "Lund"}]
    assert await rows(tmp_path, infer_types=False) == []
    assert "A quote after a space" in caplog.text
    (dead_letter,) = await Restarts(tmp_path, infer_types=False, header_line=1)()
    assert "Set trim = true" in dead_letter


async def test_codes_stay_text_and_numeric_columns_are_logged(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO", "ottla.connect")
    (tmp_path / "a.csv").write_text("code,count,ratio\n12E3,4e+05,1e3\n5,7,0.5\n")
    assert [list(row.values()) for row in await rows(tmp_path)] == [["12E3", 400_000, 1000], ["5", 7, 0.5]]
    assert "a.csv: these columns are read as numbers: count, ratio." in caplog.text


async def test_a_new_file_with_a_reused_inode_is_read_from_its_beginning(tmp_path, monkeypatch):
    path, new = tmp_path / "monday.csv", Restarts(tmp_path, "*.csv")
    monkeypatch.setattr(source_module, "inode_generation", lambda *_: 1)
    path.write_text("item,stock\ntea,5\n")
    stock = await new()
    path = path.rename(tmp_path / "renamed.csv")
    assert await new() == []
    monkeypatch.setattr(source_module, "inode_generation", lambda *_: 2)
    path.rename(tmp_path / "tuesday.csv")
    assert await new() == stock
    assert await new() == []


@pytest.mark.parametrize(
    ("name", "text"), [("a.log", "a\nb\n"), ("a.csv", TABLE), ("a.jsonl", "1\nbad\n"), ("a.json", "[1, 2]")]
)
async def test_a_restart_after_a_commit_under_backpressure_repeats_nothing(name, text, tmp_path, monkeypatch):
    committed = []

    class Copying(MemoryOffsetStore):
        @asynccontextmanager
        async def begin(self):
            async with super().begin() as outputs:
                yield outputs
            committed.append(deepcopy(self))

    monkeypatch.setattr(source_task, "BUFFER_ITEMS", 1)
    (tmp_path / name).write_text(text)
    expected = await read_source(source(tmp_path), Copying())
    assert committed[0].records
    assert await read_source(source(tmp_path), committed[0]) == expected


async def test_an_undecodable_line_of_json_is_the_only_dead_letter(tmp_path):
    (tmp_path / "a.jsonl").write_bytes(b'1\n\n"\x81"\n \n2\n')
    assert [topic for topic, _, _ in await read_source(source(tmp_path, encoding="cp1252"))] == ["t", "dead", "t"]


async def test_rotations_in_zstd_that_an_earlier_release_left_are_not_sent_again(tmp_path, caplog):
    log, packed, new = tmp_path / "a.log", tmp_path / "a.log.2.zst", Restarts(tmp_path)
    log.write_text("two\n")
    assert await new() == ["two"]
    stored = new.offset_store.stored
    stored |= {key: value.replace(b'"zstd_after":0,', b"") for key, value in stored.items()}
    packed.write_bytes(zstd.compress(b"one\n"))
    age(packed, 1000)
    for line in ("three", "four"):
        append(log, f"{line}\n".encode())
        assert await new() == [line]
    assert "a.log.2.zst is not read: an earlier release" in caplog.text
    age(packed, -1)
    assert await new() == ["one"]
