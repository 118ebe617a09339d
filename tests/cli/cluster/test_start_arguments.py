"""`ottla start` reads its usual command lines without typer, and with the same result."""

from pathlib import Path
from typing import Any

import pytest
import typer

from ottla.cli.app import make_app
from ottla.cli.cluster import start
from ottla.cli.cluster.start_arguments import StartArguments, read_start

pytestmark = pytest.mark.slow

COMMANDS: Any = typer.main.get_command(make_app())
OPTIONS = {option: parameter for parameter in COMMANDS.commands["start"].params for option in parameter.opts}


@pytest.fixture(autouse=True)
def in_a_directory_with_a_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("3").touch()  # so "3" is a value for every option


def read_by_typer(arguments: list[str], monkeypatch: pytest.MonkeyPatch) -> StartArguments:
    monkeypatch.setattr(start, "start_node", StartArguments)
    flags, pairs, config = COMMANDS.main(arguments, standalone_mode=False)
    return StartArguments({name: value for name, value in flags.items() if value is not None}, list(pairs), config)


@pytest.mark.parametrize("option", OPTIONS)
def test_every_option_means_what_it_means_to_typer(option: str, monkeypatch: pytest.MonkeyPatch) -> None:
    assert OPTIONS[option].envvar is None
    for words in [[option]] if OPTIONS[option].is_flag else [[option, "3"], [f"{option}=3"]]:
        assert read_start(["start", *words]) == read_by_typer(["start", *words], monkeypatch)


@pytest.mark.parametrize(
    "line",
    [
        "start",
        "start --data a --insecure --data b",
        "start --set a=1 --rack r --set=b=2=3 --set a=2",
        "start --processes 007 --config ./3 --join a:1,b:2",
    ],
)
def test_several_options_mean_what_they_mean_to_typer(line: str, monkeypatch: pytest.MonkeyPatch) -> None:
    assert read_start(line.split()) == read_by_typer(line.split(), monkeypatch)


@pytest.mark.parametrize(
    "line",
    [
        "",
        "status",
        "--version start",
        "start --help",
        "start --data a --help",
        "start here",
        "start -- --data a",
        "start --data",
        "start --data=",
        "start --data --http a:1",
        "start --dat a",
        "start --log_level info",
        "start --insecure=yes",
        "start --processes 0",
        "start --processes two",
        "start --processes ²",
        "start --config missing.toml",
    ],
)
def test_typer_gets_every_other_line(line: str) -> None:
    assert read_start(line.split()) is None
