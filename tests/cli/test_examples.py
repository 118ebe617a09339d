"""Every command's help ends with complete examples, which the real parser accepts."""

import re
import shlex
from collections.abc import Iterator
from typing import Any

import pytest
import typer

from ottla.cli.app import make_app

pytestmark = pytest.mark.slow


def commands(command: Any, path: str) -> Iterator[tuple[str, Any]]:
    """Yield a command and all below it, each with the words that call it."""
    yield path, command
    for name, below in getattr(command, "commands", {}).items():
        yield from commands(below, f"{path} {name}")


ROOT: Any = typer.main.get_command(make_app())
COMMANDS = dict(commands(ROOT, "ottla"))


def parse(line: str) -> str:
    """Parse an example as the program would, without running it, and return the words that call its command."""
    words = shlex.split(line.rpartition(" | ")[2])
    path, command = words.pop(0), ROOT
    while words and words[0] in getattr(command, "commands", ()):
        path, command = f"{path} {words[0]}", command.commands[words.pop(0)]
    context = command.make_context(path, words)
    assert not [*getattr(context, "_protected_args", ()), *context.args], f"{path} has no such command"
    return path


@pytest.mark.parametrize("path", COMMANDS)
def test_help_ends_with_examples_that_can_be_typed(path: str) -> None:
    command = COMMANDS[path]
    text = command.get_help(command.context_class(command, info_name=path))
    found = re.search(r"\n\n  Examples?:\n((?:    .+\n?){1,2})\Z", text)
    assert found, f"{path} --help does not end with one or two examples"
    lines = [line.strip() for line in found[1].splitlines()]
    assert lines[0].startswith("ottla ")
    for line in lines:
        assert f"{parse(line)} ".startswith(f"{path} "), f"{line} is an example of another command"


@pytest.mark.parametrize(
    "line", ["ottla topic ls --nope", "ottla topic create", "ottla topic ls t", "ottla dev -n x", "ottla dev nope"]
)
def test_a_wrong_example_is_noticed(line: str) -> None:
    with pytest.raises(Exception, match=r"(?i)no such|missing|unexpected|not a whole number"):
        parse(line)
