"""The entries of the roster, for workers and for stores."""

import os
import socket
from pathlib import Path

import msgspec

from ..dsl.graph import REPARTITION_SUFFIX

SUFFIX = "-roster"
STORE = b"store "
"""Begins the key of a record that says what a store means. Its value is a JSON text, and stays after the workers."""
PROGRAM = b"program"
"""The key of a record with the newest program, as in WorkerEntry. It stays after the workers, too."""
NEWEST = b"newest "
"""Begins the key of a record with the largest event time of an input topic, and whether it was live, as JSON."""
FORMAT = 3
"""The format of this release's repartition topics, with ordered records and tagged types."""
RUNNING, LOADING, STANDBY = "running", "loading", "standby"
"""The states of a task. A loading one still reads its stores. A standby is a copy of the stores of another worker."""


class TaskEntry(msgspec.Struct, frozen=True):
    """A task: the partitions with one number of the topics whose records meet. ``topic`` is the first of these.

    ``lag`` is the number of records that it has still to read.
    """

    topic: str
    partition: int
    state: str
    lag: int


class SubtopologyEntry(msgspec.Struct, frozen=True):
    """The part of a program for topics whose records meet: the stores that it keeps, and the topics that it writes."""

    topics: tuple[str, ...]
    stores: tuple[str, ...] = ()
    outputs: tuple[str, ...] = ()

    @property
    def parts(self) -> frozenset[str]:
        """All of it in words, without topics between two tasks."""
        reads = {f"reads {topic}" for topic in self.topics if not topic.endswith(REPARTITION_SUFFIX)}
        return frozenset(
            reads | {f"has the store {store}" for store in self.stores} | {f"writes {topic}" for topic in self.outputs}
        )


class WorkerEntry(msgspec.Struct, frozen=True):
    """A worker. ``member`` is its id in the consumer group, and ``program`` what it does.

    ``address`` is that of its HTTP port, if it has one. If that is a loopback address, only programs in the same
    ``network`` can reach it.
    """

    app: str
    worker: str
    member: str | None
    host: str
    network: str
    address: str | None
    tasks: tuple[TaskEntry, ...]
    program: tuple[SubtopologyEntry, ...] = ()
    has_tls: bool = False  # its port answers TLS
    format: int = 2  # of the records that it writes to repartition topics


def this_network() -> str:
    """Return a name for the loopback addresses here. Containers of one machine have different ones."""
    boot = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    return f"{boot}-{os.stat('/proc/self/ns/net').st_ino}"


def reachable(address: str) -> str:
    """Return the address under which others reach a port that is open here."""
    host, _, port = address.rpartition(":")
    return f"{socket.gethostname()}:{port}" if host in ("0.0.0.0", "::") else address


def is_loopback(address: str) -> bool:
    """Whether an address is for programs of the same machine only."""
    host = address.rpartition(":")[0]
    return host.startswith("127.") or host in ("localhost", "::1")
