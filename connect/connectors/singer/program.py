"""Runs a tap or a target, and ends it with everything that it has started."""

import asyncio
import json
import logging
import os
import signal
import tempfile
from asyncio.subprocess import PIPE, Process
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import msgspec

from ottla.client import ConfigError

from ...tasks.encoding import exact_number

log = logging.getLogger("ottla.connect")

LINE_BYTES_MAX = 16 << 20
LAST_LINES = 5


OBJECTS = msgspec.json.Decoder(dict[str, Any], float_hook=exact_number)
"""Reads JSON objects whose numbers keep their digits."""


class Running:
    """A program. ``said`` has the last lines of its log."""

    def __init__(self, process: Process) -> None:
        self.process = process
        self.said: list[str] = []
        self.reading = asyncio.create_task(self._read_log())

    async def _read_log(self) -> None:
        assert self.process.stderr is not None
        async for line in self.process.stderr:
            text = line.decode("utf-8", "replace").rstrip()
            log.debug("singer: %s", text)
            self.said = [*self.said[1 - LAST_LINES :], text]

    async def feed(self, data: bytes) -> None:
        """Write the program's whole input, and leave its output."""
        stdin, stdout = self.process.stdin, self.process.stdout
        assert stdin is not None
        assert stdout is not None
        output = asyncio.create_task(stdout.read())
        with suppress(ConnectionError):  # it has ended, and its code says why
            stdin.write(data)
            await stdin.drain()
        stdin.close()
        await output

    async def finished(self) -> None:
        """Wait for the program's end. Raises RuntimeError if it has failed."""
        code = await self.process.wait()
        await self.reading
        if code:
            raise RuntimeError(f"the program ended with {code}: {' / '.join(self.said) or 'it says nothing'}")


@asynccontextmanager
async def running(command: Sequence[str], files: Mapping[str, Any]) -> AsyncIterator[Running]:
    """Run a command until the end of the block. ``files`` are options that name a file with JSON.

    The settings of a tap may have passwords, so nobody else can read these files, and they go with the program.
    """
    with tempfile.TemporaryDirectory(prefix="ottla-singer-") as directory:
        arguments = list(command)
        for name, content in files.items():
            path = Path(directory) / f"{name}.json"
            path.write_text(json.dumps(content))
            arguments += [f"--{name}", str(path)]
        try:
            process = await asyncio.create_subprocess_exec(
                *arguments, stdin=PIPE, stdout=PIPE, stderr=PIPE, limit=LINE_BYTES_MAX, start_new_session=True
            )
        except (OSError, IndexError) as error:
            raise ConfigError(f"command cannot be run: {error}.", hint="Name a program that is installed.") from error
        program = Running(process)
        try:
            yield program
        finally:
            with suppress(ProcessLookupError):  # also what it has started
                os.killpg(process.pid, signal.SIGKILL)
            program.reading.cancel()
            await process.wait()


def settings_of(config: str) -> Any:
    """Return the settings for a program: JSON text, or the name of a file with it. Raises ConfigError."""
    text = config or "{}"
    if not text.lstrip().startswith("{"):
        try:
            text = Path(text).read_text(encoding="utf-8-sig")
        except OSError as error:
            raise ConfigError(f"config: {text} cannot be read: {error.strerror}.") from None
    try:
        return json.loads(text)
    except ValueError:  # its message may have a part of a password
        raise ConfigError("config is no JSON object.", hint='Write {"start_date": "2026-01-01"}, or a file.') from None
