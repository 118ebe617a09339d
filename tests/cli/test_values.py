"""The conversion of options and arguments, whose rules and messages are Ottla's and not those of pydantic."""

import os
from pathlib import Path

import pytest
import typer

from ottla.cli.app import make_app
from ottla.cli.main import run
from ottla.cli.output import Output


def parsed(*words: str) -> dict[str, object]:
    command, rest = typer.main.get_command(make_app(words)), list(words)
    while hasattr(command, "commands"):
        command = command.commands[rest.pop(0)]
    return command.make_context("ottla", rest).params


@pytest.mark.parametrize(
    ("line", "name", "value"),
    [
        ("topic create t -p 1_0", "partitions", 10),
        ("topic create t -p ٣", "partitions", 3),
        ("topic create t", "partitions", None),
        ("consume t -p 0 -p 2", "partitions", [0, 2]),
        ("consume t", "partitions", None),
        ("consume a b", "topics", ["a", "b"]),
        ("consume", "topics", None),
        ("consume caf\udce9", "topics", ["caf\udce9"]),  # bytes that are not UTF-8
        ("bench end-to-end --topic t", "rate", 1000.0),
        ("top", "interval", 2.0),
        ("top --interval 1m", "interval", 60.0),
        ("status", "output", Output.table),
        ("status -o json", "output", Output.json),
        ("log dump a ./b/", "files", [Path("a"), Path("b")]),
    ],
    ids=ascii,
)
def test_a_value_gets_the_type_of_its_parameter(line: str, name: str, value: object) -> None:
    assert repr(parsed(*line.split())[name]) == repr(value)


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("topic create t -p 1.0", "'-p' / '--partitions': '1.0' is not a whole number."),
        ("topic create t -p 0", "'-p' / '--partitions': 0 is below 1."),
        ("consume t -p 0 -p -1", "'-p' / '--partition': -1 is below 0."),
        ("dev -n 8", "'-n': 8 is not from 1 to 7."),
        ("bench produce --rate x", "'--rate': 'x' is not a number."),
        ("status -o JSON", "'-o' / '--output': 'JSON' is not one of 'table', 'json', 'yaml'."),
        ("dev kill 10000000001", "'NODE': '10000000001' is not the number of a node"),
    ],
)
def test_a_wrong_value_is_a_usage_error(line: str, message: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(line.split()) == 2
    assert capsys.readouterr().err.startswith(f"OTTLA-USAGE: Invalid value for {message}")


def test_a_file_that_exists_must_be_readable(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "access", lambda *_: False)  # root can read every file
    with pytest.raises(typer.BadParameter, match=r"Path '.*' is not readable"):
        parsed("apply", __file__)
