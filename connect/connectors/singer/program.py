"""Runs a tap or a target, and ends it with everything that it has started."""

import asyncio
import codecs
import json
import logging
import os
import re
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
JSON = msgspec.json.Encoder(decimal_format="number")


class Running:
    """A program. ``said`` has the last lines of its log, and ``paths`` the files of its options."""

    def __init__(self, process: Process, paths: Mapping[str, Path]) -> None:
        self.paths = paths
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
    """Run a command until the end of the block. ``files`` has the content or Path of each option's JSON file.

    The settings of a tap may have passwords, so nobody else can read these files, and they go with the program.
    """
    with tempfile.TemporaryDirectory(prefix="ottla-singer-") as directory:
        arguments = list(command)
        paths = {name: it if isinstance(it, Path) else Path(directory) / f"{name}.json" for name, it in files.items()}
        for name, content in files.items():
            if not isinstance(content, Path):
                paths[name].write_bytes(_ascii(JSON.encode(content).decode()))
            arguments += [f"--{name}", str(paths[name])]
        try:
            process = await asyncio.create_subprocess_exec(
                *arguments, stdin=PIPE, stdout=PIPE, stderr=PIPE, limit=LINE_BYTES_MAX, start_new_session=True
            )
        except (OSError, IndexError) as error:
            raise ConfigError(f"command cannot be run: {error}.", hint="Name a program that is installed.") from error
        program = Running(process, paths)
        try:
            yield program
        finally:
            with suppress(ProcessLookupError):  # also what it has started
                os.killpg(process.pid, signal.SIGKILL)
            program.reading.cancel()
            await process.wait()


def _ascii(text: str) -> bytes:
    """Return JSON that a program can read in any locale."""
    return re.sub(r"[^\x00-\x7f]+", lambda found: json.dumps(found[0])[1:-1], text).encode()


def file_of(config: str) -> Path | None:
    """Return the file that has these settings, if a program can read it as it is."""
    if not config or config.lstrip().startswith("{") or not (path := Path(config).absolute()).is_file():
        return None
    return None if path.read_bytes().startswith(codecs.BOM_UTF8) else path


def settings_of(config: str) -> Any:
    """Return the settings for a program: JSON text, or the name of a file with it. Raises ConfigError."""
    text = config or "{}"
    if not text.lstrip().startswith("{"):
        try:
            text = Path(text).read_text(encoding="utf-8-sig")
        except OSError as error:
            raise ConfigError(f"config: {text} cannot be read: {error.strerror}.") from None
    try:
        return json.loads(text, parse_float=exact_number)
    except ValueError:  # its message may have a part of a password
        raise ConfigError("config is no JSON object.", hint='Write {"start_date": "2026-01-01"}, or a file.') from None
