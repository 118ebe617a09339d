"""Meters what clients write and read on this node: by partition, and by topic and client.

A ``Meter`` has totals, and remembers them at the first use in each step of STEP_S. A rate is computed from these marks
when somebody asks. So there is no timer, and a topic without traffic has no meters.

The clients of a topic are kept after they disconnect, within the limits below. A client that has no place, or loses it
to a newcomer, is counted in the topic's ``unlisted`` meter, so that sums stay right. Only idle clients are evicted.

The node that has a client's connection names the client. So an HTTP client is metered by the node that serves its
request, and its partitions by their leaders.
"""

from array import array
from collections.abc import Callable
from typing import NamedTuple

from ottla.log.model import TopicPartition
from ottla.protocol.traffic import RATE_WINDOW_S

from ..security.access import SDK, Caller
from ..security.audit import acting
from ..security.trial import TEXT_MAX

STEP_S = 2.0
KEPT_S = 7 * 86_400.0
"""A client is listed for this long after it was last seen."""
TOPIC_CLIENTS_MAX = 200
"""The most producers of one topic on one node, and the most readers."""
NODE_CLIENTS_MAX = 50_000
"""The most producers and readers of all topics together. Each takes about 600 bytes."""
IDLE_S = 60.0
"""At a limit, a client that was not seen for this long gives its place to a new one."""
TABLES_SEARCHED = 8
"""At NODE_CLIENTS_MAX, an idle client is looked for in so many tables, in rotation."""
SAMPLING_COMMANDS = frozenset(("ottla produce", "ottla queue put", "ottla doctor"))
"""These read a topic only to check it, so they are not listed as its readers."""


class ClientName(NamedTuple):
    """What tells the clients of a topic apart. Connections that have the same values count as one client."""

    principal: str
    client: str
    software: str
    host: str
    port: str


def client_name(principal: str, client: str, software: str, host: str, port: str) -> ClientName:
    """Return a client's name, with the parts that it chooses itself cut to TEXT_MAX characters."""
    return ClientName(principal, _cut(client), _cut(software), host, port)


def _cut(text: str) -> str:
    # An HTTP header with bytes that are not UTF-8 arrives with surrogates, which no response could encode.
    text = text[: TEXT_MAX + 1].encode(errors="replace").decode()
    return text if len(text) <= TEXT_MAX else text[: TEXT_MAX - 1] + "…"


def sdk_client(caller: Caller | None) -> ClientName | None:
    """Return the name of an SDK stream's client, or None if the stream is a node's."""
    if caller is None or caller.is_from_node:
        return None
    if caller.port != "sdk":
        return client_name(caller.principal, "", caller.program, caller.host, "sdk")
    version, _, program = caller.program.removeprefix(SDK).partition(" ")
    return client_name(caller.principal, program, f"{SDK.strip()}/{version}", caller.host, "sdk")


def acting_client() -> ClientName | None:
    """Return the name of the SDK client whose request the current task handles, or None if it is a node's."""
    sender = acting.get()
    return sdk_client(sender) if isinstance(sender, Caller) else None


class Meter:
    """Counts records and bytes. ``first_s`` and ``last_s`` are the monotonic times of its first and last use."""

    __slots__ = ("_marks", "_step_end_s", "bytes", "first_s", "last_s", "records")

    def __init__(self, now_s: float) -> None:
        self.records = self.bytes = 0
        self.first_s = self.last_s = self._step_end_s = now_s
        # Four numbers for each recent step: the time of its first use, that of the use before, and the totals then.
        self._marks = array("d")

    def add(self, records: int, size: int, now_s: float) -> None:
        if now_s >= self._step_end_s:
            self._begin_step(now_s)
        self.records += records
        self.bytes += size
        self.last_s = now_s

    def _begin_step(self, now_s: float) -> None:
        marks, self._step_end_s = self._marks, now_s + STEP_S
        while marks and marks[0] < now_s - RATE_WINDOW_S:
            del marks[:4]
        before_s = self.last_s if now_s - self.last_s < RATE_WINDOW_S else now_s
        marks.extend((now_s, before_s, self.records, self.bytes))

    def rates(self, now_s: float) -> tuple[float, float]:
        """Return the records and the bytes per second. They are 0 at the latest RATE_WINDOW_S after the last use."""
        marks, start_s = self._marks, now_s - RATE_WINDOW_S
        for at in range(0, len(marks), 4):
            if marks[at] >= start_s:
                seconds = max(now_s - max(marks[at + 1], start_s), STEP_S)
                return (self.records - marks[at + 2]) / seconds, (self.bytes - marks[at + 3]) / seconds
        return 0.0, 0.0

    def absorb(self, idle: "Meter") -> None:
        """Add the totals of a meter that has no rate, without changing this one's rate."""
        self.records += idle.records
        self.bytes += idle.bytes
        self.first_s, self.last_s = min(self.first_s, idle.first_s), max(self.last_s, idle.last_s)
        for at in range(0, len(self._marks), 4):
            self._marks[at + 2] += idle.records
            self._marks[at + 3] += idle.bytes


class ClientTable:
    """The producers of one topic, or its readers. No client is admitted before ``full_until_s``."""

    __slots__ = ("full_until_s", "meters", "unlisted")

    def __init__(self) -> None:
        self.meters: dict[ClientName, Meter] = {}
        self.unlisted: Meter | None = None
        self.full_until_s = float("-inf")


class TopicMeters:
    """The meters of one topic. ``written`` and ``read`` are by partition."""

    __slots__ = ("producers", "read", "readers", "written")

    def __init__(self) -> None:
        self.written: dict[int, Meter] = {}
        self.read: dict[int, Meter] = {}
        self.producers = ClientTable()
        self.readers = ClientTable()


class TrafficMeters:
    """All meters of a node. ``exists`` returns whether the metadata has a topic with this name.

    ``cpu`` is the node's recent use of CPU in cores, which its HealthMonitor sets.
    """

    def __init__(self, now_s: Callable[[], float], exists: Callable[[str], bool]) -> None:
        self.now_s = now_s
        self.started_s = now_s()
        self.cpu: float | None = None
        self.topics: dict[str, TopicMeters] = {}
        self._exists = exists
        self._tables: dict[ClientTable, None] = {}  # those that may have clients; the next to be searched is first
        self._listed = 0  # the number of clients in them

    def wrote(self, name: TopicPartition, client: ClientName | None, records: int, size: int) -> None:
        """Count records that were appended to a partition. ``client`` is None if a node has sent them."""
        topic = self.topics.get(name[0]) or self._topic(name[0])
        if topic is not None:
            now_s = self.now_s()
            meter = topic.written.get(name[1]) or topic.written.setdefault(name[1], Meter(now_s))
            meter.add(records, size, now_s)
            if client is not None:
                meter = topic.producers.meters.get(client) or self._admit(topic.producers, client, now_s)
                meter.add(records, size, now_s)

    def served(self, name: TopicPartition, client: ClientName | None, size: int) -> None:
        """Count a read of a partition, which may have found nothing. ``client`` is None for a node."""
        topic = self.topics.get(name[0]) or self._topic(name[0])
        if topic is not None:
            now_s = self.now_s()
            if size:
                meter = topic.read.get(name[1]) or topic.read.setdefault(name[1], Meter(now_s))
                meter.add(0, size, now_s)
            if client is not None and not (client.port == "sdk" and client.client in SAMPLING_COMMANDS):
                meter = topic.readers.meters.get(client) or self._admit(topic.readers, client, now_s)
                meter.add(0, size, now_s)

    def forwarded(self, name: str, client: ClientName, records: int, size: int, *, is_write: bool) -> None:
        """Count what this node has written to a topic, or read from it, for a client of its own."""
        if (topic := self._topic(name)) is not None:
            now_s = self.now_s()
            table = topic.producers if is_write else topic.readers
            (table.meters.get(client) or self._admit(table, client, now_s)).add(records, size, now_s)

    def forget(self, name: str) -> None:
        """Drop the meters of a deleted topic."""
        if (topic := self.topics.pop(name, None)) is not None:
            for table in (topic.producers, topic.readers):
                self._listed -= len(table.meters)
                self._tables.pop(table, None)

    def expire(self, table: ClientTable) -> None:
        """Drop the clients of a table that were not seen for KEPT_S."""
        oldest_s = self.now_s() - KEPT_S
        for client in [client for client, meter in table.meters.items() if meter.last_s < oldest_s]:
            del table.meters[client]
            self._listed -= 1
        if table.unlisted is not None and table.unlisted.last_s < oldest_s:
            table.unlisted = None

    def _topic(self, name: str) -> TopicMeters | None:
        topic = self.topics.get(name)
        if topic is None and self._exists(name):  # a request may complete after its topic was deleted
            topic = self.topics[name] = TopicMeters()
        return topic

    def _admit(self, table: ClientTable, client: ClientName, now_s: float) -> Meter:
        """Return a new meter for the client, or the table's ``unlisted`` if there is no place."""
        if now_s >= table.full_until_s:
            if self._make_room(table, now_s):
                meter = table.meters[client] = Meter(now_s)
                self._tables[table] = None
                self._listed += 1
                return meter
            table.full_until_s = now_s + STEP_S  # or each request of such a client would search again
        if table.unlisted is None:
            table.unlisted = Meter(now_s)
        return table.unlisted

    def _make_room(self, table: ClientTable, now_s: float) -> bool:
        if len(table.meters) >= TOPIC_CLIENTS_MAX:
            return self._evict(table, now_s)
        if self._listed < NODE_CLIENTS_MAX:
            return True
        for _ in range(min(TABLES_SEARCHED, len(self._tables))):
            other = next(iter(self._tables))
            del self._tables[other]
            has_room = self._evict(other, now_s)
            if other.meters:
                self._tables[other] = None
            if has_room:
                return True
        return False

    def _evict(self, table: ClientTable, now_s: float) -> bool:
        """Move the client that was idle longest to ``unlisted``, if it has been for IDLE_S. Returns whether it has."""
        oldest, oldest_s = None, now_s - IDLE_S
        for client, meter in table.meters.items():
            if meter.last_s < oldest_s:
                oldest, oldest_s = client, meter.last_s
        if oldest is None:
            return False
        if table.unlisted is None:
            table.unlisted = Meter(oldest_s)
        table.unlisted.absorb(table.meters.pop(oldest))
        self._listed -= 1
        return True
