"""A machine for tests and benchmarks: one `ottla start --processes N`, with all its nodes."""

import contextlib
import os
import signal
from pathlib import Path

from tests.helpers.ports import free_ports

from .harness import NodeProcess, cpu_seconds_of


class Machine(NodeProcess):
    """``processes`` may change between two starts, up to ``most``."""

    def __init__(self, directory: Path, processes: int, *arguments: str, most: int = 2) -> None:
        first = free_ports(2 * most, consecutive=True)[0]
        super().__init__(1, first, directory, list(arguments), first + most)
        self._others = self._arguments
        self.grow(processes)

    def grow(self, processes: int) -> None:
        self.processes = processes
        self._arguments = [*self._others, "--processes", str(processes)]

    @property
    def addresses(self) -> list[str]:
        return [f"127.0.0.1:{self.port + number}" for number in range(self.processes)]

    def pids(self) -> list[int]:
        """Return the process ids of the nodes, in their order."""
        children = Path(f"/proc/{self.pid}/task/{self.pid}/children").read_text().split()
        return [int(pid) for pid in children] or [self.pid]

    async def kill(self) -> None:
        """End the command and all its nodes with kill -9."""
        nodes = [pid for pid in self.pids() if pid != self.pid]
        await super().kill()
        for pid in nodes:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)

    def cpu_seconds(self) -> float:
        return sum(map(cpu_seconds_of, self.pids()))
