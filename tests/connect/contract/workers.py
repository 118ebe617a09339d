"""Starts, observes and ends the processes of worker_program.py."""

import itertools
import json
import os
import re
import signal
import subprocess
import sys
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from tests.helpers.polling import until

ROOT = Path(__file__).parents[3]
NUMBERS = itertools.count()


class Fault(NamedTuple):
    """A signal that comes after so many effects, such as system calls, since a connector's method was first called."""

    signal: int
    method: str
    effects: int


class ForkServer:
    def __init__(self, process, release):
        self._process, self._release = process, release
        self.modules, self.ended = [], []  # for the next request. Until then, no other process gets an ended one's id

    def start(self, directory, servers, name, settings, environment, fault=None):
        if self._release is not None:  # this setting is an upgrade step
            settings = {name: value for name, value in settings.items() if name != "append_only"}
        report = directory / f"{name}-{next(NUMBERS)}.log"
        request = {"directory": str(directory), "servers": servers, "name": name, "settings": settings}
        request |= {"environment": environment, "fault": fault, "report": str(report)}
        request |= {"modules": self.modules, "ended": self.ended}
        self.modules, self.ended = [], []
        print(json.dumps(request), file=self._process.stdin, flush=True)
        return Worker(self, int(self._process.stdout.readline()), report)


@contextmanager
def fork_server(release=None):
    """Yield a server with the source of this tree, or of a release."""
    environment = release.environment if release else {**os.environ, "PYTHONPATH": str(ROOT)}
    command = [sys.executable, "-P", "-m", f"{__package__}.worker_program"]
    environment |= {"OPENBLAS_NUM_THREADS": "1", "KEY": "x"}
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=environment) as server:
        yield ForkServer(server, release)


class Worker:
    """A process with one task. ``refresh`` updates the attributes from its report."""

    def __init__(self, server, pid, report):
        self._server, self.pid, self._report, self._lines = server, pid, report, 0
        self.is_idle, self.held, self.stop, self.crash = False, "", "", ""
        self.warnings, self.modules = [], []
        self.past_outage = None  # the pattern of its cause. A topic that it has held must be written again unasked.

    def refresh(self):
        for line in self._report.read_text().split("\n")[self._lines : -1]:
            self._lines += 1
            if "warning" in (fields := json.loads(line)):
                self.warnings.append(fields["warning"])
            else:
                vars(self).update(fields)
        assert not self.crash, self.crash
        return self

    @property
    def cause(self):
        """Why it has stopped, or holds a topic. The state has only the beginning of a long cause."""
        holds = (each for each in reversed(self.warnings) if "holds the topic" in each)
        held = self.held and next(holds, self.held)
        return self.stop or ("" if self.past_outage and re.search(self.past_outage, held) else held)

    def _state(self):
        return Path(f"/proc/{self.pid}/stat").read_text().rpartition(") ")[2][0]

    def has_ended(self):
        return self._state() == "Z"

    def is_paused(self):
        return self._state() == "T"

    def resume(self):
        os.kill(self.pid, signal.SIGCONT)

    async def end(self, number=signal.SIGTERM):
        os.kill(self.pid, number)
        await until(self.has_ended, explain=self._report.read_text, interval_s=0.03)
        with suppress(ProcessLookupError):
            os.killpg(self.pid, signal.SIGKILL)  # the programs that it has started
        self._server.ended.append(self.pid)
        self._server.modules += self.refresh().modules
