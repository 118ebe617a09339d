"""Starts workers as users do, and asks them over REST."""

import json
import os
import re
import socket
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import wraps
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

from ottla.cli.connect.start import start
from ottla.client import OttlaError
from ottla.client.testing import LocalCluster
from ottla.connect.workers.task_process import PROCESSES
from ottla.connect.workers.task_program import listen
from tests.helpers.polling import wait_until

WAIT_S = 120.0
ROOT = str(Path(__file__).parents[3])
"""The directory of the package ``tests``."""


def work(servers: str, directory: Path, log: Path, options: dict[str, Any]) -> None:
    """Run a worker in this process, as `ottla connect start` does."""
    os.chdir(directory)
    os.environ.update(options.pop("environment", {}))
    with log.open("wb") as file:
        os.dup2(file.fileno(), 2)
    start(servers, **{"group": "connect", "http": "127.0.0.1:0", "secret_file": None, "allowed": [], **options})


def speak_and_listen(channel: socket.socket) -> None:
    """Communicate with a worker as a task's process does."""
    channel.sendall(b"a report")
    listen(channel, lambda: None)


def process(target: Callable[..., None], *arguments: Any) -> Any:
    """Return a process that can import this package: other tests may have changed the path, which it gets."""
    if ROOT not in sys.path:
        sys.path.append(ROOT)
    return PROCESSES.Process(target=target, args=arguments)


class RunningWorker:
    """A worker in a process of its own. It is forked from one that has loaded the SDK, which saves a second."""

    def __init__(self, servers: LocalCluster, directory: Path, **options: Any) -> None:
        self._log = directory / f"worker-{time.monotonic_ns()}.log"
        arguments = ",".join(servers), directory, self._log, options
        self.process = process(work, *arguments)
        self.process.start()
        self.url = until_answered(lambda: self._url(), self.said)

    def _url(self) -> str | None:
        assert self.process.is_alive(), self.said()
        found = re.search(r"REST: (http://\S+)", self.said())
        return found and found[1]

    def said(self) -> str:
        """Return its log."""
        return self._log.read_text() if self._log.exists() else ""

    def ask(self, method: str, path: str, body: Any = None, **headers: str) -> Any:
        """Send a request, and return the answer's content."""
        data = None if body is None else json.dumps(body).encode()
        request = Request(self.url + path, data, {"content-type": "application/json", **headers}, method=method)
        try:
            with urlopen(request, timeout=WAIT_S) as response:
                text = response.read()
        except HTTPError as error:
            text = error.read()
        return json.loads(text) if text else None

    def page(self, path: str) -> str:
        """Return a page that is not JSON."""
        with urlopen(self.url + path, timeout=WAIT_S) as response:
            return str(response.read().decode())

    def tasks(self, name: str) -> list[dict[str, Any]]:
        """Return the states of a connector's tasks."""
        return list(self.ask("GET", f"/connectors/{name}/status").get("tasks", []))


def until_answered(look: Callable[[], Any], explain: Callable[[], Any] | None = None) -> Any:
    """Wait until a function returns something true, and return that. A busy node may fail to answer it."""
    return wait_until(_ignoring_retriable_errors(look), explain=explain, interval_s=0.2)


def _ignoring_retriable_errors(look: Callable[[], Any]) -> Callable[[], Any]:
    @wraps(look)
    def answered() -> Any:
        try:
            return look()
        except OttlaError as error:
            if not error.retriable:
                raise
            return None

    return answered


@contextmanager
def workers(servers: LocalCluster, directory: Path, count: int, **options: Any) -> Iterator[list[RunningWorker]]:
    """Run workers, and end them."""
    running: list[RunningWorker] = []
    try:
        for _ in range(count):
            running.append(RunningWorker(servers, directory, **options))
        yield running
    finally:
        for worker in running:
            worker.process.terminate()
        for worker in running:
            worker.process.join(30)
            worker.process.kill()
