"""This version opens the data that a released version stored, and a program of that time still works with it.

Each folder beside this file is named after a released commit. It contains the data of three nodes after a clean stop
(`clean.tgz`) and after `kill -9` of all of them (`killed.tgz`), a record of what was written (`clean.json`,
`killed.json`), and a program that was written against that release. `flags` has options that `ottla dev`
needs for the data. Nobody edits these files.

The clean data of the last release is used at its own level, and its killed data after a finalization. The nodes raise
the level of older data themselves.
"""

import contextlib
import fcntl
import itertools
import json
import os
import re
import socket
import subprocess
import sys
import sysconfig
import tarfile
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from ottla.common.ports import PORTS as RESERVABLE_PORTS
from ottla.raft.peers.feature_levels import KNOWN

from .releases import COMMITS, HERE, LAST

pytestmark = [pytest.mark.slow, pytest.mark.processes]

OTTLA = Path(sysconfig.get_path("scripts"), "ottla")
"""The installed command, as users type it."""
HTTP_PORT, KAFKA_PORT = 27_480, 27_490
"""The ports of the first node. They are part of the stored data, since the voters know each other by them."""
PORTS = [first + node for first in (HTTP_PORT, KAFKA_PORT) for node in range(3)]
FREE_TIMEOUT_S = 120.0
COMMAND_TIMEOUT_S = 600.0


def run(*command: object, directory: Path) -> subprocess.CompletedProcess[str]:
    """Run a command in ``directory``, without ``OTTLA_*`` variables of the environment."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("OTTLA_")}
    environment["PATH"] = os.pathsep.join([str(OTTLA.parent), environment.get("PATH", "")])  # programs run `ottla`
    return subprocess.run(
        [str(part) for part in command],
        cwd=directory,
        env=environment,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=COMMAND_TIMEOUT_S,
    )


@pytest.fixture
def ports_of_the_data() -> Iterator[None]:
    """Reserve the ports of the stored data with a lock, also across test processes.

    Other tests never choose these ports. If another program uses them, this test waits until they are free.
    """
    with Path(tempfile.gettempdir(), f"ottla-released-{os.getuid()}.lock").open("a") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        deadline = time.monotonic() + FREE_TIMEOUT_S
        while taken := [port for port in PORTS if not _is_free(port)]:
            assert time.monotonic() < deadline, f"another program listens on {taken}, which the stored data needs"
            time.sleep(0.1)
        yield


def test_no_reservation_gets_the_ports_of_the_data() -> None:
    assert not any(port in RESERVABLE_PORTS for port in PORTS)


def _is_free(port: int) -> bool:
    with socket.socket() as probe, contextlib.suppress(OSError):
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        probe.bind(("127.0.0.1", port))
        return True
    return False


def raise_to_the_newest_level(server: str, directory: Path) -> None:
    """Finalize once for each level that the stored cluster lacks."""

    def level() -> int:
        status = run(OTTLA, "upgrade", "status", "-o", "json", "--servers", server, directory=directory)
        return int(json.loads(status.stdout)["level"])

    for step in range(level() + 1, KNOWN.newest + 1):
        done = run(OTTLA, "upgrade", "finalize", "-y", "--servers", server, directory=directory)
        assert (done.returncode, level()) == (0, step), done.stdout + done.stderr


def cases() -> Iterator[object]:
    """CI has the two oldest formats and the newest. The programs from 6f1a666 on take much longer than the others."""
    quick = {("6aea680", "clean"), ("aedb104", "killed"), (LAST, "killed")}
    for case in itertools.product(COMMITS, ("clean", "killed")):
        yield pytest.param(*case, marks=() if case in quick else pytest.mark.nightly)


@pytest.mark.parametrize(("commit", "stopped"), list(cases()))
def test_released_data_and_a_released_program_still_work(
    commit: str, stopped: str, tmp_path: Path, ports_of_the_data: None
) -> None:
    released, data = HERE / commit, tmp_path / "g"
    with tarfile.open(released / f"{stopped}.tgz") as stored:
        stored.extractall(tmp_path)
    ports = ("--base-http", HTTP_PORT, "--base-kafka", KAFKA_PORT)
    flags = (released / "flags").read_text().split() if (released / "flags").exists() else []
    try:
        started = run(OTTLA, "dev", "-n", 3, "--data", data, *ports, *flags, "--detach", directory=tmp_path)
        assert started.returncode == 0, (
            f"the nodes do not start with data that {commit} stored:\n{started.stdout}{started.stderr}"
        )
        server, written = f"127.0.0.1:{HTTP_PORT}", released / f"{stopped}.json"
        if stopped == "killed":
            raise_to_the_newest_level(server, tmp_path)
        verdict = run(sys.executable, released / "program.py", "read", server, written, directory=tmp_path)
    finally:
        ended = run(OTTLA, "dev", "stop", "--data", data, directory=tmp_path)
    said = f"the program of {commit} says:\n{verdict.stdout}{verdict.stderr}"
    assert (verdict.returncode, verdict.stdout) == (0, "ok\n"), said
    assert not re.search(r"Traceback|\wWarning: ", verdict.stderr), said  # the SDK may log that a node is slow
    assert ended.returncode == 0, ended.stdout + ended.stderr
