"""Detects that Ottla's files were replaced while a node runs, as by ``pip install`` or ``git pull``.

A node imports many modules at their first use, and starts child processes. After a replacement these belong to another
release, and fail in arbitrary ways. The node only reports that: if it stopped, one installation on all machines would
stop the cluster. Symbolic links are not resolved, because imports follow them again, too.
"""

import asyncio
import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import structlog

log = structlog.get_logger(__name__)

SCAN_INTERVAL_S = 60.0


def _signature(path: str | Path) -> tuple[int, int] | None:
    try:
        status = os.stat(path)
    except FileNotFoundError, NotADirectoryError, PermissionError:
        return None
    return status.st_size, status.st_mtime_ns


def _raise(error: OSError) -> None:
    raise error


class InstallationWatch:
    """Detects that Ottla's installed files have changed while the node runs. ``module`` is this source file."""

    def __init__(self, module: Path = Path(__file__)) -> None:
        self._module, self._root = module, module.parents[2]
        self._signature = _signature(module)
        self._digest: int | None = None
        self._is_replaced = False

    def is_replaced(self) -> bool:
        """Return whether Ottla's files were replaced. Checks only this module's file, and otherwise trusts ``scan``."""
        with suppress(OSError):
            if _signature(self._module) != self._signature:
                self._report()
        return self._is_replaced

    def gauges(self) -> Iterator[tuple[str, str, float]]:
        yield "ottla_installation_replaced", "1 if Ottla's files have changed since the start", self.is_replaced()

    async def run(self) -> None:
        """Scan the installed files every SCAN_INTERVAL_S, and return once a change is found."""
        while not self.is_replaced():
            with suppress(OSError):  # a lack of file descriptors is no change
                await self.scan()
            await asyncio.sleep(SCAN_INTERVAL_S)

    async def scan(self) -> None:
        """Fingerprint all of Ottla's .py files, and report a change since the first scan. Raises OSError."""
        digest = 0
        for directory, children, names in os.walk(self._root, onerror=_raise, followlinks=True):
            children[:] = [child for child in children if os.path.exists(f"{directory}/{child}/py.typed")]
            digest += sum(hash((name, _signature(f"{directory}/{name}"))) for name in names if name.endswith(".py"))
            await asyncio.sleep(0)
        if self._digest is None:
            self._digest = digest
        elif digest != self._digest:
            self._report()

    def _report(self) -> None:
        if not self._is_replaced:
            self._is_replaced = True
            hint = "Requests may fail until this node is restarted. Install each release into a directory of its own."
            log.error("node.installation_replaced", path=str(self._root), hint=hint)
