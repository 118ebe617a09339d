"""The entries that streams workers publish in the worker registry: their addresses, tasks and topology."""

import socket

import msgspec

from ottla.common.streams_topics import REGISTRY_SUFFIX, REPARTITION_SUFFIX

SUFFIX = REGISTRY_SUFFIX
STORE = b"store "
"""The key prefix of a record with a store's ``meaning``. Its value is a JSON text, and outlives the workers."""
LINEAGE = b"lineage "
"""The key prefix of a record with the StoreEntry of a store or repartition topic."""
PROGRAM = b"program"
"""The key of the record with the newest topology, as in WorkerEntry. It outlives the workers, too."""
FAILURE = b"failure"
"""The key of the record with the WorkerFailure that has stopped the application. A start or a reset removes it."""
NEWEST = b"time "
"""The key prefix of a record with the largest event time of an input topic, as JSON."""
OUTPUT_FORMAT = b"format "
"""The key prefix of a record with the format in which a step writes its keys or values, as text."""
FORMAT = 3
"""The format of this release's repartition topics, with ordered records and tagged types."""
RUNNING, LOADING, STANDBY = "running", "loading", "standby"
"""The states of a task. A loading one restores its stores. A standby replicates those of another worker."""


class TaskEntry(msgspec.Struct, frozen=True):
    """A task in the worker registry. ``topic`` names its subtopology, and ``lag`` counts its unread records."""

    topic: str
    partition: int
    state: str
    lag: int


class SubtopologyEntry(msgspec.Struct, frozen=True):
    """The description of a subtopology: its input topics, its stores, and the topics that it writes."""

    topics: tuple[str, ...]
    stores: tuple[str, ...] = ()
    outputs: tuple[str, ...] = ()

    @property
    def parts(self) -> frozenset[str]:
        """The inputs, stores and outputs as phrases such as "reads orders". Repartition topics are left out."""
        reads = {f"reads {topic}" for topic in self.topics if not topic.endswith(REPARTITION_SUFFIX)}
        return frozenset(
            reads | {f"has the store {store}" for store in self.stores} | {f"writes {topic}" for topic in self.outputs}
        )


class StoreEntry(msgspec.Struct, frozen=True):
    """What a later version needs to know of a store. See ``Lineage``, ``StoreSpec`` and ``StoreIdentity``."""

    outputs: tuple[str, ...] = ()
    depth: int = 0
    lossy_fields: tuple[str, ...] = ()
    key_fields: tuple[str, ...] = ()
    is_newer: bool = False
    inputs: tuple[str, ...] = ()
    has_new_keys: bool = False
    arguments: tuple[str, ...] = ()
    timelines: dict[str, str] = {}  # of the topics that feed it, at the last start. See ``divergence``.


class WorkerEntry(msgspec.Struct, frozen=True):
    """A worker's entry in the registry. ``member`` is its id in the consumer group, and ``program`` its topology.

    ``address`` is its HTTP address, if any. ``network`` is an id that is equal for all who share a loopback interface.
    """

    app: str
    worker: str
    member: str | None
    host: str
    network: str
    address: str | None
    tasks: tuple[TaskEntry, ...]
    program: tuple[SubtopologyEntry, ...] = ()
    has_tls: bool = False  # its port accepts TLS
    format: int = 2  # of the records that it writes to repartition topics


class WorkerFailure(msgspec.Struct, frozen=True):
    """The error with which an application's last worker has stopped. ``code`` is "" unless the error is Ottla's."""

    error: str
    code: str
    worker: str
    time_ms: int


def reachable(address: str) -> str:
    """Return a listening address as others must use it: the host name replaces the wildcards 0.0.0.0 and ``::``."""
    host, _, port = address.rpartition(":")
    return f"{socket.gethostname()}:{port}" if host in ("0.0.0.0", "::") else address


def is_loopback(address: str) -> bool:
    """Whether an address is for programs of the same machine only."""
    host = address.rpartition(":")[0]
    return host.startswith("127.") or host in ("localhost", "::1")
