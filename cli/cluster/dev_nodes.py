"""Starts, stops and kills the node processes of `ottla dev` and `make demo`."""

import asyncio
import atexit
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from shlex import quote
from types import FrameType
from typing import IO

import msgspec

from ottla.client.errors import OttlaError
from ottla.common.durable_files import replace_file
from ottla.common.ports import PortReservation
from ottla.common.randomness import SystemRandomSource, new_id
from ottla.common.system import listens, port_owner

from .dev_state import DevNode, DevState, identify, is_alive, require_state, send_signal, write_state
from .http_probe import describe, is_ready_on_loopback

# --- Security ---------------------------------------------------------------------------------------------------------
# `ottla dev --secure`: a development cluster in mode on, with a super user and a CA.

SECRET, PASSWORD, CA = "cluster.key", "admin.password", "ca.pem"
FILES = (SECRET, PASSWORD, CA)
ADMIN = "admin"


def write_secret(directory: Path) -> None:
    """Create the cluster's secret, unless there is one."""
    if not (directory / SECRET).exists():
        _write(directory / SECRET, SystemRandomSource().token_bytes(32).hex())


def _write(path: Path, text: str) -> None:
    replace_file(path, f"{text}\n".encode(), 0o600)


def secure_cluster(directory: Path, state: DevState) -> None:
    """Create the admin and turn security on, unless done before. Then set the admin's login in ``os.environ``."""
    if not (directory / PASSWORD).exists():
        password = new_id(SystemRandomSource())
        _set_up(directory, state, password)
        replace_file(directory / CA, (directory / "n1" / "tls" / CA).read_bytes())
        _write(directory / PASSWORD, password)  # last, since it marks this as done
    os.environ.update({"OTTLA_USER": ADMIN, "OTTLA_PASSWORD_FILE": str(directory / PASSWORD)})


def _set_up(directory: Path, state: DevState, password: str) -> None:
    """Create or update the user admin, and set the security mode ``on``. This logs in with the cluster's secret."""
    from ottla.client import sync
    from ottla.protocol.security.scram import SECRET_OWNER, password_of_secret

    owner = password_of_secret((directory / SECRET).read_bytes())
    with sync.connect([node.address for node in state.nodes], user=SECRET_OWNER, password=owner) as client:
        if ADMIN in [user.name for user in client.admin.list_users()]:
            client.admin.change_user(ADMIN, password=password, is_super=True)
        else:
            client.admin.add_user(ADMIN, password, is_super=True)
        client.admin.set_security_mode("on")


def login_options(directory: Path) -> str:
    """Return the ``--user`` and ``--password-file`` options with which a command logs in to this cluster as admin."""
    return f" --user {ADMIN} --password-file {quote(str(directory / PASSWORD))}"


# --- Node processes ---------------------------------------------------------------------------------------------------

POLL_S = 0.03
READY_TIMEOUT_S = 60.0
STOP_TIMEOUT_S = 20.0
"""Time for a graceful stop. A node may use the whole timeout of its drain before it ends."""


class DevNodes:
    """The nodes of the cluster in ``directory``. The state file records their processes for other commands."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._children: dict[int, subprocess.Popen[bytes]] = {}

    @property
    def state(self) -> DevState:
        """The cluster's state, read from its file each time, since other commands change it. Raises NotFound."""
        self._reap()
        return require_state(self.directory)

    def log_path(self, number: int) -> Path:
        return self.directory / f"n{number}" / "node.log"

    def start(self, number: int) -> None:
        """Start a node's process, unless it is already running. Ctrl-C in this terminal does not reach the process."""
        state = self.state
        node = state.node(number)
        if node.alive:
            return
        data = self.directory / f"n{number}"
        data.mkdir(0o700, parents=True, exist_ok=True)
        command = _command(node, data, state.join, self.directory / SECRET if state.is_secure else None, state.remote)
        with self.log_path(number).open("ab") as log:
            child = self._spawn(command, log, _clean_environment())
        write_state(self.directory, self.state.with_process(number, identify(child.pid)))

    def start_all(self) -> float:
        """Start every node, and wait until all are ready. Returns how many seconds this took."""
        started_s = time.monotonic()
        for node in self.state.nodes:
            self.start(node.number)
        self.wait_ready()
        return time.monotonic() - started_s

    def start_worker(self) -> str:
        """Start a worker for connectors beside the nodes, and return the address of its REST interface."""
        servers = ",".join(node.address for node in self.state.nodes)
        path = self.directory / "connect.log"
        with path.open("wb") as log:
            child = self._spawn(["connect", "start", "--servers", servers], log)
        write_state(self.directory, msgspec.structs.replace(self.state, worker=identify(child.pid)))
        deadline_s = time.monotonic() + READY_TIMEOUT_S
        while (found := re.search(r"REST: (http://\S+)", path.read_text())) is None:
            if child.poll() is not None or time.monotonic() > deadline_s:
                raise OttlaError(
                    "the worker for connectors has not started.", code="OTTLA-NOT-READY", hint=f"Read the log: {path}"
                )
            time.sleep(POLL_S)
        return found[1]

    def _spawn(self, words: list[str], log: IO[bytes], env: dict[str, str] | None = None) -> subprocess.Popen[bytes]:
        command = [sys.executable, "-m", "ottla.cli.main", *words]
        child = subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=env, start_new_session=True
        )
        self._children[child.pid] = child
        return child

    def _stop_worker(self, number: signal.Signals, timeout_s: float) -> None:
        worker = self.state.worker
        if send_signal(worker, number):
            deadline_s = time.monotonic() + timeout_s
            while is_alive(worker) and time.monotonic() < deadline_s:
                self._reap()
                time.sleep(POLL_S)

    def wait_ready(self, timeout_s: float = READY_TIMEOUT_S, only: int | None = None) -> None:
        """Wait until all nodes, or the node ``only``, serve clients.

        Raises OttlaError if this takes too long, or with the last error in a node's log if that node ends.
        """
        deadline_s = time.monotonic() + timeout_s
        waiting = [node for node in self.state.nodes if only in (None, node.number)]
        while True:
            waiting = [node for node in waiting if not _serves(node)]
            if not waiting:
                return
            self._reap()
            for node in waiting:
                if not node.alive:
                    raise self._explain(node)
            if time.monotonic() > deadline_s:
                names = ", ".join(f"n{node.number}" for node in waiting)
                raise OttlaError(
                    f"{names} did not become ready within {timeout_s:g} s.",
                    code="OTTLA-NOT-READY",
                    hint=f"Read the log: {self.log_path(waiting[0].number)}",
                )
            time.sleep(POLL_S)

    def _explain(self, node: DevNode) -> OttlaError:
        """Return the reason why a node ended: the last line of its log that has an error code."""
        log = self.log_path(node.number)
        lines = log.read_text(errors="replace").splitlines() if log.exists() else []
        coded = [line for line in lines if line.startswith("OTTLA-") and not line.startswith("OTTLA-FORMING")]
        code, _, message = (coded[-1] if coded else "OTTLA-NODE-STOPPED: the node ended.").partition(": ")
        for listener in ("http", "kafka"):  # these options have other names here
            message = message.replace(f"--{listener} HOST:PORT", f"--base-{listener} PORT").replace(
                f", or --{listener} off", ""
            )
        return OttlaError(f"n{node.number}: {message}", code=code, hint=f"Read the log: {log}")

    def quorum_leader(self) -> int | None:
        """Return the number of the quorum's leader according to the first node that responds, or None."""
        for node in self.state.nodes:
            seen = describe("127.0.0.1", node.port) if node.alive else None
            if seen is not None and seen.get("quorum_leader") is not None:
                return int(seen["quorum_leader"])
        return None

    def stop(self, timeout_s: float = STOP_TIMEOUT_S) -> None:
        """Stop all nodes gracefully. Nodes that still run after ``timeout_s`` are killed."""
        self._stop_worker(signal.SIGTERM, timeout_s)
        running = [node for node in self.state.nodes if node.alive]
        for node in running:
            send_signal(node.process, signal.SIGCONT)  # a paused process does not react to SIGTERM
            send_signal(node.process, signal.SIGTERM)
        self._await_end(running, timeout_s)
        self.kill_all()

    def kill_all(self) -> None:
        self._stop_worker(signal.SIGKILL, 5.0)
        for node in self.state.nodes:
            self.kill(node.number)

    def kill(self, number: int) -> bool:
        """Kill a node with SIGKILL. Returns False if it was not running."""
        node = self.state.node(number)
        killed = send_signal(node.process, signal.SIGKILL)
        if killed:
            self._await_end([node], 5.0)
        return killed

    def _await_end(self, nodes: list[DevNode], timeout_s: float) -> None:
        deadline_s = time.monotonic() + timeout_s
        pids = {node.process.pid for node in nodes if node.process is not None}
        while time.monotonic() < deadline_s:
            self._reap()
            if not any(node.alive for node in nodes) and pids.isdisjoint(self._children):  # leave no zombie
                return
            time.sleep(POLL_S)

    def _reap(self) -> None:
        for pid, child in list(self._children.items()):
            if child.poll() is not None:
                del self._children[pid]


def end_on_signals() -> None:
    """Make SIGTERM, SIGINT and SIGHUP raise KeyboardInterrupt, so that the nodes end together with this process.

    SIGINT is included because a script's background job starts with it ignored. Under nohup, SIGHUP stays ignored.
    """
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, signal.default_int_handler)
    if signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:
        signal.signal(signal.SIGHUP, _end_on_first_hangup)


def _end_on_first_hangup(number: int, frame: FrameType | None) -> None:
    """Raise KeyboardInterrupt once. The shell and the kernel may both send SIGHUP, but one interrupt is enough."""
    signal.signal(signal.SIGHUP, lambda number, frame: None)
    raise KeyboardInterrupt


def _serves(node: DevNode) -> bool:
    """Return whether a node is ready. Another process that answers on its port does not count."""
    return is_ready_on_loopback(node.port) and node.process is not None and listens(node.process.pid, node.port)


def _command(node: DevNode, data: Path, join: str | None, secret: Path | None, remote: str | None) -> list[str]:
    command = ["start", "--data", str(data), "--http", node.address, "--kafka", node.kafka_address]
    if secret is not None:
        command += ["--secret-file", str(secret)]
    if remote is not None:
        command += ["--remote", remote]
    return [*command, "--join", join] if join else command


def _clean_environment() -> dict[str, str]:
    personal = (
        "OTTLA_DATA",
        "OTTLA_HTTP",
        "OTTLA_KAFKA",
        "OTTLA_KAFKA_ADVERTISE",
        "OTTLA_JOIN",
        "OTTLA_ADVERTISE",
    )
    return {name: value for name, value in os.environ.items() if name not in personal}


# --- Ports ------------------------------------------------------------------------------------------------------------
# The ports of `ottla dev`: finds free ones, and refuses those that another process uses.


def free_ports(count: int) -> list[int]:
    """Return free ports of the loopback interface. They stay reserved until this process ends."""
    reservation = PortReservation(count)
    atexit.register(reservation.release)
    return reservation.ports


async def _first_taken(ports: Sequence[int]) -> int | None:
    for port in ports:
        try:
            server = await asyncio.start_server(lambda reader, writer: None, "127.0.0.1", port)
        except OSError:
            return port
        server.close()
        await server.wait_closed()
    return None


def check_ports(state: DevState, *, is_new: bool) -> None:
    """Check that no other process uses the cluster's ports. Raises OttlaError, whose hint suggests other ports.

    Without this check, another cluster's nodes could respond on these ports. A cluster that is not ``is_new`` keeps its
    ports, because its voters know each other by address.
    """
    listeners = {
        "http": [node.port for node in state.nodes],
        "kafka": [node.kafka_port for node in state.nodes if node.kafka_port is not None],
    }
    taken = {
        listener: port
        for listener, ports in listeners.items()
        if (port := asyncio.run(_first_taken(ports))) is not None
    }
    if not taken:
        return
    port = next(iter(taken.values()))
    owner = port_owner(port)
    free = " ".join(f"--base-{listener} 0" for listener in taken)
    instead = f"use free ports: {free}" if is_new else f"start another cluster: --data DIR {free}"
    raise OttlaError(
        f"127.0.0.1:{port} is taken by {f'pid {owner.pid} ({owner.name})' if owner else 'another process'}.",
        code="OTTLA-PORT-IN-USE",
        hint=f"Stop it, or {instead}",
    )
