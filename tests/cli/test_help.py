"""The layout of `--help`, for every command."""

import re
from collections.abc import Iterator
from typing import Any

import pytest
import typer

from ottla.cli.app import make_app
from ottla.cli.help import TASKS

pytestmark = pytest.mark.slow

ROOT: Any = typer.main.get_command(make_app())


def _contexts(command: Any, path: str, parent: Any = None) -> Iterator[tuple[str, Any]]:
    name = path.rpartition(" ")[2]
    context = command.context_class(command, info_name=name, parent=parent, terminal_width=78)  # as with 80 columns
    yield path, context
    for word, below in getattr(command, "commands", {}).items():
        yield from _contexts(below, f"{path} {word}", context)


CONTEXTS = dict(_contexts(ROOT, "ottla"))
EVERY_COMMAND = pytest.mark.parametrize("context", CONTEXTS.values(), ids=list(CONTEXTS))


def test_each_command_has_one_line_in_the_section_of_its_task() -> None:
    sections = dict(re.findall(r"^(\w.*):\n((?:  .*\n)+)", CONTEXTS["ottla"].get_help(), re.MULTILINE))
    del sections["Options"]
    shown = {title: tuple(line.split()[0] for line in text.splitlines()) for title, text in sections.items()}
    assert shown == TASKS
    names = [name for section in shown.values() for name in section]
    assert names[0] == "dev"
    assert sorted(names) == sorted(ROOT.commands)


@EVERY_COMMAND
def test_the_help_has_whole_summaries_and_no_notation_of_typer(context: Any) -> None:
    text = context.get_help()
    assert not re.findall(r"<[a-z0-9| ]+>|x[<>]=?|\\|\{[A-Z]|\b(?:INTEGER|FLOAT|RANGE)\b", text.partition("Example")[0])
    for name, command in getattr(context.command, "commands", {}).items():
        summary = command.help.partition(". ")[0].rstrip(".")
        assert f" {name} {summary}. " in " ".join(text.split())


@EVERY_COMMAND
def test_each_value_has_a_metavar_of_its_kind(context: Any) -> None:
    context.get_help()
    kinds = {"seconds": "DURATION", "interval": "DURATION", "size_in_bytes": "SIZE", "node_number": "NODE"}
    for parameter in context.command.params:
        if not getattr(parameter, "is_flag", False) and not parameter.hidden:
            assert re.search(r"[A-Z]|\|", parameter.metavar), parameter.name
            parser = getattr(parameter.type_descriptor.parameter_info.parser, "__name__", None)
            assert parameter.metavar == kinds.get(parser, parameter.metavar), parameter.name


@pytest.mark.parametrize(
    ("command", "shown"),
    [
        ("topic create", "Usage: ottla topic create [OPTIONS] TOPIC "),
        ("consume", "Usage: ottla consume [OPTIONS] [TOPIC...] "),
        ("mirror resend", "Usage: ottla mirror resend [OPTIONS] TOPIC... "),
        ("logout", "Usage: ottla logout [OPTIONS] [HOST:PORT] "),
        ("topic create", "-p, --partitions PARTITIONS Number of partitions. -r,"),
        ("dev", "-n NODES Number of nodes. Default: 3 [from 1 to 7]"),
        ("status", "-o, --output table|json|yaml Format of the output. [default: table]"),
        ("bench produce", "--count COUNT Number of records. [default: 1000000]"),
    ],
)
def test_examples_of_the_layout(command: str, shown: str) -> None:
    assert shown in " ".join(CONTEXTS[f"ottla {command}"].get_help().split())
