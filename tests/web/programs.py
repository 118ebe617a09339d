"""The processes of a shop: its web server, its task worker and its relay."""

import os
import re
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

from tests.helpers.polling import wait_until

TIMEOUT_S = 120.0
WEB_WORKERS = 2


class Program:
    """A Python program in a process group of its own. All its runs write to one log."""

    exit_code = 0

    def __init__(self, arguments: list[str], directory: Path, environment: dict[str, str], log: Path) -> None:
        self._command = [sys.executable, *arguments]
        self._directory, self._environment, self._log = directory, environment, log
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def log(self) -> str:
        return self._log.read_text()

    @property
    def is_running(self) -> bool:
        return self._process is not None and self._process.poll() is None

    def start(self) -> None:
        assert not self.is_running
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(
                self._command,
                cwd=self._directory,
                env=self._environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                process_group=0,
            )

    def signal(self, number: signal.Signals) -> None:
        assert self.is_running, self.log[-4000:]
        self._process.send_signal(number)

    def until_success(self) -> None:
        assert self._process.wait(TIMEOUT_S) == self.exit_code, self.log[-4000:]

    def stop(self) -> None:
        self.signal(signal.SIGTERM)
        self.until_success()

    def kill(self) -> None:
        """End it and its children, if it runs."""
        if self.is_running:
            os.killpg(self._process.pid, signal.SIGKILL)
            self._process.wait()


class Relay(Program):
    """``ottla connect run``."""

    exit_code = 128 + signal.SIGTERM


class WebServer(Program):
    """uvicorn or gunicorn."""

    def workers(self) -> set[int]:
        """Return the ids of the workers that have started and still exist."""
        found = set()
        for pid in map(int, re.findall(r"Started server process \[(\d+)\]", self.log)):
            with suppress(ProcessLookupError):
                if os.getpgid(pid) == self._process.pid:
                    found.add(pid)
        return found

    def until_replaced(self, old: set[int]) -> None:
        """Wait until it has all its workers, and none of these."""

        def is_replaced() -> bool:
            assert self.is_running
            return len(workers := self.workers()) == WEB_WORKERS and workers.isdisjoint(old)

        try:
            wait_until(is_replaced, "the web server has new workers", interval_s=0.02)
        except AssertionError as error:
            error.add_note(self.log[-4000:])  # uvicorn gives a reload up if a new worker starts too slowly
            raise
