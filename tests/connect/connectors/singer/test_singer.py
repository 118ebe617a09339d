"""Taps and targets of Singer, which are programs of their own."""

import json
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from ottla.client import ConfigError
from ottla.connect import Batch, Record
from ottla.connect.connectors.singer import SingerTap, SingerTarget, protocol
from ottla.connect.connectors.singer.protocol import messages
from ottla.connect.settings import configured
from ottla.connect.testing import MemoryOffsetStore, check_sink, read_source
from ottla.connect.typed_sink import BadRecords
from tests.client.time_limit import limited
from tests.helpers.polling import until

TAP = """
import argparse, json, subprocess, sys
options = argparse.ArgumentParser()
options.add_argument("--config"); options.add_argument("--state")
given = options.parse_args()
config = json.load(open(given.config))
done = json.load(open(given.state))["done"] if given.state else 0
say = lambda message: print(json.dumps(message), flush=True)
print("starting up...", flush=True)
say({"type": "SCHEMA", "stream": "people", "schema": {}, "key_properties": ["id"]})
for number in range(done, config["until"]):
    say({"type": "RECORD", "stream": "people", "record": {"id": number}})
    say({"type": "STATE", "value": {"done": number + 1}})
if "child" in config:
    child = subprocess.Popen(["sleep", "1000"])
    open(config["child"], "w").write(str(child.pid))
    child.wait()
sys.stderr.write(config.get("problem", ""))
sys.exit("problem" in config)
"""
TARGET = """
import argparse, json, sys
options = argparse.ArgumentParser()
options.add_argument("--config")
config = json.load(open(options.parse_args().config))
messages = [json.loads(line) for line in sys.stdin]
with open(config["file"], "a") as file:
    for message in messages:
        file.write(json.dumps(message) + "\\n")
"""


@pytest.fixture
def commands(tmp_path: Path) -> tuple[str, str]:
    (tmp_path / "tap.py").write_text(TAP)
    (tmp_path / "target.py").write_text(TARGET)
    return f"{sys.executable} {tmp_path}/tap.py", f"{sys.executable} {tmp_path}/target.py"


def tap(command: str, **config: Any) -> SingerTap:
    made = configured(SingerTap, {"command": command, "config": json.dumps(config), "every_s": 0})
    assert isinstance(made, SingerTap)
    return made


@limited
async def test_a_tap_continues_where_it_was(commands: tuple[str, str]) -> None:
    offset_store = MemoryOffsetStore()
    assert await read_source(tap(commands[0], until=2), offset_store) == [
        ("people", b"%d" % n, b'{"id":%d}' % n) for n in (0, 1)
    ]
    assert len(await read_source(tap(commands[0], until=5), offset_store)) == 5


@limited
async def test_a_tap_that_fails_reports_why(commands: tuple[str, str]) -> None:
    with pytest.raises(RuntimeError, match="the program ended with 1: the login is wrong"):
        await read_source(tap(commands[0], until=1, problem="the login is wrong"))
    for command in ("no-such-tap", ""):
        with pytest.raises(ConfigError, match="command"):
            await read_source(tap(command))


@limited
async def test_nothing_is_left_of_a_tap_that_hangs(
    commands: tuple[str, str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (file := tmp_path / "child").touch()
    running = protocol.running

    @asynccontextmanager
    async def running_with_its_child(*arguments: Any) -> AsyncIterator[protocol.Running]:
        """Python may need longer than ``silence_s`` to start."""
        async with running(*arguments) as program:
            await until(file.read_text)
            yield program

    def has_ended() -> bool:
        try:
            return "(zombie)" in Path(f"/proc/{int(file.read_text())}/status").read_text()
        except FileNotFoundError, ProcessLookupError:
            return True

    monkeypatch.setattr(protocol, "running", running_with_its_child)
    source = tap(commands[0], until=1, child=str(file))
    source.silence_s = 0.5
    with pytest.raises(TimeoutError):
        await read_source(source)
    await until(has_ended)


@limited
async def test_a_killed_sink_writes_everything(commands: tuple[str, str], tmp_path: Path) -> None:
    file = tmp_path / "rows"

    async def read() -> set[str]:
        found = {line for line in file.read_text().splitlines() if "RECORD" in line}
        file.unlink()
        return found

    settings = {"command": commands[1], "config": json.dumps({"file": str(file)}), "keys": "id", "tombstones": "skip"}
    records = [Record("people", {"id": number, "name": None if number else "Ann"}) for number in range(3)]
    found = await check_sink(lambda: configured(SingerTarget, settings), [*records, Record("people")], read, every=200)
    assert found == {
        json.dumps({"type": "RECORD", "stream": "people", "record": {"id": number, "name": None if number else "Ann"}})
        for number in range(3)
    }


def test_a_schema_has_the_types_of_all_rows() -> None:
    target = configured(SingerTarget, {"command": "x", "keys": "id"})
    assert isinstance(target, SingerTarget)
    rows = [{"id": 1, "a": None}, {"id": 2, "a": 1.5}, {"id": "3", "a": [1]}]
    schema = json.loads(next(iter(target.describe([Record("t", json.dumps(row).encode()) for row in rows]))))  # type: ignore[arg-type]
    assert schema["key_properties"] == ["id"]
    assert schema["schema"]["properties"] == {
        "id": {"type": ["integer", "string", "null"]},
        "a": {"type": ["array", "number", "null"]},
    }


def lines_tap(tmp_path: Path, *lines: str) -> SingerTap:
    (tmp_path / "lines").write_text("\n".join([*lines, ""]))
    (tmp_path / "tap.py").write_text(f"print(open({str(tmp_path / 'lines')!r}).read(), end='')")
    made = configured(SingerTap, {"command": f"{sys.executable} {tmp_path}/tap.py"})
    assert isinstance(made, SingerTap)
    return made


@limited
async def test_numbers_keep_their_digits_and_invalid_records_are_dead_letters(tmp_path: Path) -> None:
    row = '{"id":1.50,"amount":1234567890123456.78,"large":123456789012345678901234567890}'
    found = await read_source(
        lines_tap(
            tmp_path,
            '{"type":"SCHEMA","stream":"s","key_properties":["id"]}',
            '{"type":"RECORD","stream":"s","record":{"id":NaN}}',
            '{"type":"RECORD","stream":"s","rec',
            '{"type":"RECORD","stream":"s"}',
            f'{{"type":"record","stream":"s","record":{row}}}',
        )
    )
    assert [topic for topic, _, _ in found] == ["dead", "dead", "dead", "s"]
    assert found[-1] == ("s", b"1.5", row.encode())
    target = configured(SingerTarget, {"command": "unused"})
    assert isinstance(target, SingerTarget)
    assert row in list(target.describe(Batch([Record("s", row.encode())])))[-1]


@limited
async def test_batch_messages_stop_a_tap(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="BATCH"):
        await read_source(lines_tap(tmp_path, '{"type":"BATCH","stream":"s"}', '{"type":"STATE","value":1}'))


REFRESHING = """
import json, sys
config = json.load(open(sys.argv[2]))
state = open(sys.argv[4]).read() if len(sys.argv) > 3 else None
json.dump({"token": config["token"] + 1}, open(sys.argv[2], "w"))
print(json.dumps({"type": "RECORD", "stream": "s", "record": {"token": config["token"], "state": state}}))
print('{"type":"STATE","value":{"at":1234567890123456.789}}')
print('{"type":"STATE"}')
"""


@pytest.mark.parametrize("is_file", [False, True])
@limited
async def test_a_tap_gets_back_its_exact_state_and_its_changed_settings(tmp_path: Path, is_file: bool) -> None:
    (tmp_path / "tap.py").write_text(REFRESHING)
    (file := tmp_path / "config.json").write_text('{"token": 0}')
    source = tap(f"{sys.executable} {tmp_path}/tap.py", token=0)
    source.config = str(file) if is_file else source.config
    await source.open()
    _, position = [item async for item in source.read("", None)]
    stored = json.loads(json.dumps(position.value))
    (record,) = [item async for item in source.read("", stored) if isinstance(item, Record)]
    assert record.value == {"token": 1, "state": '{"at":1234567890123456.789}'}
    assert json.loads(file.read_text()) == {"token": 2 * is_file}


@limited
async def test_any_stream_has_a_topic_and_rows_without_a_key_share_none(tmp_path: Path) -> None:
    lines = [
        '{"type":"SCHEMA","stream":"Sheet 1","key_properties":["id"]}',
        '{"type":"RECORD","stream":"Sheet 1","record":{"a":1}}',
    ]
    assert await read_source(lines_tap(tmp_path, *lines)) == [("Sheet_1", None, b'{"a":1}')]
    with pytest.raises(ConfigError, match="would share the topic Sheet_1"):
        await read_source(lines_tap(tmp_path, *lines, '{"type":"RECORD","stream":"Sheet_1","record":{}}'))


def test_a_schema_has_the_fields_of_nested_objects() -> None:
    values = [b'{"o": {"a": 1, "b": {"c": "x"}}}', b'{"o": {"a": "y", "d": {}}}', b'{"o": null}']
    schema = json.loads(next(messages([Record("t", value) for value in values], [])))
    assert schema["schema"]["properties"]["o"]["properties"] == {
        "a": {"type": ["integer", "string", "null"]},
        "b": {"type": ["object", "null"], "properties": {"c": {"type": ["string", "null"]}}},
        "d": {"type": ["object", "null"]},
    }


def test_a_deeply_nested_value_is_written_or_a_bad_record() -> None:
    def nested(depth: int) -> list[Record]:
        return [Record("t", b'{"a":' * depth + b"1" + b"}" * depth)]

    assert len(list(messages(nested(600), []))) == 2
    with pytest.raises(BadRecords, match=r"recursion|Stack overflow"):
        list(messages(nested(100_000), []))
