"""The names of the commands, for tests whose tables need a row for each."""

from collections.abc import Iterator

import typer

from ottla.cli.app import make_app


def commands_with(option: str) -> set[str]:
    def walk(command, path: tuple[str, ...]) -> Iterator[str]:
        if any(option in parameter.opts for parameter in command.params):
            yield " ".join(path)
        for name, child in getattr(command, "commands", {}).items():
            yield from walk(child, (*path, name))

    return set(walk(typer.main.get_command(make_app()), ()))


def without_row(commands: set[str], rows) -> set[str]:
    return {name for name in commands if not any(f"{row} ".startswith(f"{name} ") for row in rows)}
