"""What the Kafka clients sent, and what was acknowledged to them. It judges the log at the end of a run."""

import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from enum import Enum, auto
from math import inf

from ..world import Violation

TopicPartition = tuple[str, int]
Log = dict[tuple[TopicPartition, int], bytes]
"""The values of records, by partition and offset."""
DELAY_S_MAX = 0.9
"""The virtual time that a healthy cluster may need for a response, after any wait that the request asks for.

It allows for several retransmissions, which also happen without faults.
"""


def require(condition: object, violation: str) -> None:
    if not condition:
        raise Violation(violation)


class Expected(Enum):
    """Whether a ``read_committed`` consumer finds a record in the end."""

    PRESENT = auto()
    ABSENT = auto()  # its transaction was never asked to commit
    UNKNOWN = auto()  # there was no acknowledgement, or one with acks=1


@dataclass
class Write:
    """One record. Its value is unique in the run."""

    producer: str
    partition: TopicPartition
    value: bytes
    expected: Expected = Expected.UNKNOWN
    is_transactional: bool = False
    offset: int | None = None  # as acknowledged
    replicated_s: float = inf  # the time of its first acknowledgement with acks=all


@dataclass
class History:
    writes: dict[bytes, Write] = field(default_factory=dict)  # by value, in the order of sending
    counts: Counter[str] = field(default_factory=Counter)  # of what the run has exercised
    is_healthy: bool = False  # the faults are over, and all replicas are in sync

    def new_write(self, producer: str, partition: TopicPartition, size: int = 0) -> Write:
        value = f"{producer}/{len(self.writes)}".encode().ljust(size)
        write = self.writes[value] = Write(producer, partition, value)
        return write

    @contextmanager
    def prompt_response(self, api: str, wait_s: float = 0) -> Iterator[None]:
        """Check that a healthy cluster responds. Otherwise timeouts and retries would hide a forgotten request."""
        deadline_s = time.monotonic() + wait_s + DELAY_S_MAX if self.is_healthy else inf
        try:
            yield
        finally:
            require(time.monotonic() <= deadline_s, f"a healthy cluster has not responded to {api} in time")

    def check_writes(self, log: Log) -> None:
        """Check that nothing is lost, duplicated, moved, reordered or invented in the log, as read_committed has it."""
        offsets: dict[bytes, int] = {}
        for (partition, offset), value in log.items():
            write, where = self.writes.get(value), f"{value.strip()!r} at {offset} of {partition}"
            require(write and write.partition == partition, f"never sent: {where}")
            require(offsets.setdefault(value, offset) == offset, f"duplicated: {where}, and at {offsets[value]}")
            require(write.offset in (None, offset), f"moved: {where} was acknowledged at {write.offset}")
            require(write.expected is not Expected.ABSENT, f"aborted and visible: {where}")
        last: dict[tuple[str, TopicPartition], int] = {}
        for value, write in self.writes.items():
            where = f"{value.strip()!r} at {write.offset} of {write.partition}"
            if value not in offsets:
                require(write.expected is not Expected.PRESENT, f"lost: {where}")
            elif write.offset is not None:  # an abandoned request may arrive after its successors
                require(last.get((write.producer, write.partition), -1) < write.offset, f"reordered: {where}")
                last[write.producer, write.partition] = write.offset

    def check_reads(self, consumer: str, seen: Log, log: Log, read_committed: bool) -> None:
        """Check that each record that a consumer has seen is still at its offset."""
        for where, value in seen.items():
            if read_committed or where in log or not self.writes[value].is_transactional:
                now = log.get(where, b"nothing")
                require(now == value, f"{consumer} read {value.strip()!r} at {where}, which has {now.strip()!r} now")
