"""Runs command lines against a real or a simulated cluster, and checks the options that destructive commands share."""

import asyncio
import inspect
import io
import json
import queue
import shlex
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import redirect_stderr, redirect_stdout
from functools import cache
from typing import NamedTuple
from unittest.mock import patch

import typer

from ottla.cli.app import make_app
from ottla.cli.main import run

CHECKED_BY_DESTROY = {"--dry-run", "--yes", "--output"}


@cache
def _root():
    return typer.main.get_command(make_app())


def options_of(line: str) -> dict[str, str]:
    """Map each spelling of the options of a line's command to the long one."""
    command = _root()
    for word in line.split()[:2]:
        command = command.commands[word] if hasattr(command, "commands") else command
    options = [each for each in command.params if each.param_type_name == "option"]
    return {spelling: max(each.opts, key=len) for each in options for spelling in each.opts}


class Ended(NamedTuple):
    code: int
    out: str
    err: str


class Shell:
    """Runs commands in this process. Its user answers no to every question."""

    def __init__(self, servers=()) -> None:
        self._servers = ",".join(servers)
        self._asked = ""  # the line that gets a terminal, without which a change of settings does not ask

    async def __call__(self, line: str, code: int | None = 0) -> Ended:
        words = shlex.split(line) + (["--servers", self._servers] if "--servers" in options_of(line) else [])
        with (
            redirect_stdout(io.StringIO()) as out,
            redirect_stderr(io.StringIO()) as err,
            patch("sys.stdin", io.StringIO("n\n")),
            patch("ottla.cli.manage.configs.is_terminal", return_value=line == self._asked),
        ):
            ended = Ended(await self._run(words), out.getvalue(), err.getvalue())
        assert code in (None, ended.code), (line, ended)
        return ended

    async def _run(self, words: list[str]) -> int:
        return await asyncio.to_thread(run, words)

    async def json(self, line: str):
        return json.loads((await self(f"{line} -o json")).out)

    async def destroy(self, line: str, state):
        """Run a command with ``-y``, and return ``state()``. Before that, a dry run and a refusal must not change it.

        The dry run must print its plan in the format that ``-o`` names.
        """

        async def observed():
            return await found if inspect.isawaitable(found := state()) else found

        options, before = options_of(line), await observed()
        confirmed = f"{line} -y" if "-y" in options else line
        if "--dry-run" in options:
            assert await (self.json if "-o" in options else self)(f"{confirmed} --dry-run")
            assert await observed() == before, f"{line} has ignored --dry-run"
        if "-y" in options:
            self._asked = line
            assert "Nothing changed." in (await self(line, code=1)).err
            assert await observed() == before, f"{line} has not waited for the answer"
        await self(confirmed)
        after = await observed()
        assert after != before, f"{line} has changed nothing"
        return after


class SimulatedShell(Shell):
    """A command runs in a thread, but its coroutines run in the simulator's event loop, on the simulated network.

    Only one of the two threads runs at a time, so the history stays deterministic.
    """

    async def _run(self, words: list[str]) -> int:
        calls = queue.SimpleQueue()

        def hand_over(coroutine):
            calls.put((coroutine, result := Future()))
            return result.result()

        with patch("uvloop.run", hand_over), patch("asyncio.run", hand_over), ThreadPoolExecutor(1) as thread:
            command = thread.submit(run, words)
            command.add_done_callback(lambda _: calls.put(None))
            for coroutine, result in iter(calls.get, None):
                try:
                    result.set_result(await coroutine)
                except BaseException as error:  # the command handles it, or ends with it
                    result.set_exception(error)
        return command.result()
