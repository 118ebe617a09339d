"""The state file of `ottla dev`, DIR/dev.json: nodes, ports and processes. All `ottla dev` commands share it."""

import os
import signal
from collections.abc import Sequence
from pathlib import Path

import msgspec

from ottla.client.errors import OttlaError
from ottla.common.command_errors import NotFound
from ottla.common.durable_files import replace_file
from ottla.common.messages import counted
from ottla.common.system import PROC, process_start

# --- Processes --------------------------------------------------------------------------------------------------------
# Identifies node processes that may run longer than the command that started them.
#
# A process id is not enough for this, because the kernel uses the numbers again.


class ProcessIdentity(msgspec.Struct, frozen=True):
    """A pid together with the start time of its process. Unlike a pid, the pair is never reused.

    On Linux, ``started`` is the boot id of the kernel, and the start time in clock ticks since that boot.
    """

    pid: int
    started: str


def identify(pid: int, proc: Path = PROC) -> ProcessIdentity | None:
    """Return the identity of the running process with this id, or None. A zombie does not count as running."""
    started = process_start(pid, proc)
    return None if started is None else ProcessIdentity(pid, started)


def is_alive(identity: ProcessIdentity | None) -> bool:
    """Return whether the process still runs. Another one that has reused its pid does not count."""
    return identity is not None and identify(identity.pid) == identity


def send_signal(identity: ProcessIdentity | None, number: signal.Signals) -> bool:
    """Send a signal to the process. Returns False, and sends nothing, if the process has already ended."""
    if identity is None or not is_alive(identity):
        return False
    try:
        os.kill(identity.pid, number)
    except ProcessLookupError:
        return False
    return True


# --- The state file ---------------------------------------------------------------------------------------------------

STATE_FILE = "dev.json"


class DevNode(msgspec.Struct, frozen=True, kw_only=True):
    """A node of a development cluster.

    ``number`` begins at 1. ``kafka_port`` is None if an old release without Kafka ports created the cluster.
    ``process`` is None after a command has stopped the node.
    """

    number: int
    port: int
    kafka_port: int | None = None
    process: ProcessIdentity | None = None

    @property
    def alive(self) -> bool:
        return is_alive(self.process)

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.port}"

    @property
    def kafka_address(self) -> str:
        return "off" if self.kafka_port is None else f"127.0.0.1:{self.kafka_port}"


class DevState(msgspec.Struct, frozen=True, kw_only=True):
    """The nodes of a development cluster. Their ports never change, because the voters know each other by address.

    ``worker`` is the process that runs connectors beside them, if there is one. If the cluster ``is_secure``, its nodes
    have a secret, and clients must log in.
    """

    nodes: tuple[DevNode, ...]
    worker: ProcessIdentity | None = None
    is_secure: bool = False
    remote: str | None = None  # the directory of the remote store

    def node(self, number: int) -> DevNode:
        for node in self.nodes:
            if node.number == number:
                return node
        raise NotFound(
            f"there is no node {number}.", hint=f"The cluster has {counted(len(self.nodes), 'node')}, from 1 on."
        )

    def with_process(self, number: int, process: ProcessIdentity | None) -> "DevState":
        nodes = tuple(
            msgspec.structs.replace(node, process=process) if node.number == number else node for node in self.nodes
        )
        return msgspec.structs.replace(self, nodes=nodes)

    @property
    def join(self) -> str | None:
        """The value of ``--join``: the addresses of all voters. None for a cluster of one node."""
        return ",".join(node.address for node in self.nodes) if len(self.nodes) > 1 else None


def new_state(ports: Sequence[int], kafka_ports: Sequence[int] | None = None) -> DevState:
    """Return the state of a new cluster with these HTTP ``ports``. Without ``kafka_ports``, it has no Kafka listeners.

    Nodes are numbered in the order of their ports, as the cluster itself numbers its voters.
    """
    no_ports: list[int | None] = [None] * len(ports)
    pairs = zip(sorted(ports), kafka_ports or no_ports, strict=True)
    return DevState(
        nodes=tuple(DevNode(number=n, port=port, kafka_port=kafka) for n, (port, kafka) in enumerate(pairs, 1))
    )


def read_state(directory: Path) -> DevState | None:
    """Read the state file. Returns None if there is none. Raises OttlaError if it is damaged."""
    path = directory / STATE_FILE
    try:
        return msgspec.json.decode(path.read_bytes(), type=DevState)
    except FileNotFoundError:
        return None
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise OttlaError(
            f"{path} cannot be read: {error}.", code="OTTLA-DEV-STATE", hint="Delete the file if no node runs."
        ) from error


def require_state(directory: Path) -> DevState:
    """Read the state file. Raises NotFound if there is none."""
    state = read_state(directory)
    if state is None:
        raise NotFound(
            f"there is no cluster in {directory}.",
            hint="Start one with ottla dev, or name its directory with --data DIR.",
        )
    return state


def write_state(directory: Path, state: DevState) -> None:
    """Replace the state file atomically, so that other commands never read half of it."""
    temporary = directory / f"{STATE_FILE}.{os.getpid()}"
    replace_file(directory / STATE_FILE, msgspec.json.format(msgspec.json.encode(state)), temporary=temporary)
