"""The source for taps of Singer."""

import asyncio
import shlex
from collections.abc import AsyncIterator
from typing import Any

from ...connector import Source
from ...model import CaughtUp
from ...tasks.progress import SLOW_S
from .program import file_of, settings_of
from .reading import read_tap


class SingerTap(Source):
    """Runs a tap again and again. Its records become JSON objects, with their key properties as the record's key.

    A tap says from time to time how far it is. After a crash, it writes again what came after that.
    """

    command: str
    """The command of the tap, such as ``tap-github`` or ``/venvs/tap/bin/tap-github``."""
    config: str = ""
    """Its settings as JSON text, or the name of a file with them, which the tap may update."""
    catalog: str = ""
    """The name of a file that selects streams, for taps that need one."""
    topic: str = "{stream}"
    """The topic. ``{stream}`` is replaced."""
    every_s: float = 300.0
    """The pause in seconds after a run."""
    silence_s: float = 600.0
    """A tap that writes nothing for so many seconds has failed."""

    async def open(self) -> None:
        """See Connector.open."""
        self._files = {"config": settings_of(self.config)}
        if path := file_of(self.config):  # a tap may store new tokens in it
            self._files["config"] = path
        if self.catalog:
            self._files["catalog"] = settings_of(self.catalog)
        self._due_s = 0.0  # the time of the next run

    async def read(self, unit: Any, position: Any) -> AsyncIterator[Any]:
        """See Source.read."""
        loop = asyncio.get_running_loop()
        if self._due_s:  # the last run has read everything
            yield CaughtUp(max(0.0, self._due_s - loop.time()) + SLOW_S)
        await asyncio.sleep(self._due_s - loop.time())
        async for item in read_tap(shlex.split(self.command), self._files, position, self.topic, self.silence_s):
            yield item
        self._due_s = loop.time() + self.every_s
