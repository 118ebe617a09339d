"""Chooses the produced batches whose records the leader validates. No I/O.

Kafka validates every record. In Python that costs too much under heavy load (docs/performance.md), so by default a node
validates:

* every batch while that takes less than about 1 % of a core, which covers moderate traffic,
* the first batches of each connection, and a sample of its later ones,
* every batch of a client that has sent a wrong one, on all of its connections.

A client is a host with a client id. ``produce.validation=all`` validates every batch.
"""

from collections.abc import Callable

import structlog

from ottla.log.batch.batch_format import CODEC_MASK
from ottla.log.batch.records import RecordBatch
from ottla.raft.metadata.security.state import Operation, ResourceType

log = structlog.get_logger(__name__)

FIRST_BATCHES = 2
SAMPLE_INTERVAL = 61
"""One in so many batches is validated. It is a prime, so that the sample does not always hit the same partition."""
BUDGET_NS_PER_S = 10_000_000
"""Estimated CPU time for the validation of further batches. Up to a second's worth is saved for bursts."""
BUDGET_NS_MAX = BUDGET_NS_PER_S
BATCH_NS, RECORD_NS, BYTE_NS, COMPRESSED_BYTE_NS = 10_000, 700, 2, 20
"""The estimate. It is not measured at run time, so that a simulation makes the same choices in every run."""
FAULTY_CLIENTS_MAX = 10_000


class BatchSource:
    """A connection that sends batches. ``permits`` decides about its permissions; None allows everything."""

    __slots__ = ("_permits", "batches", "client_id", "has_dropped", "host")

    def __init__(
        self,
        host: str = "",
        client_id: str = "",
        permits: Callable[[Operation, ResourceType, str], bool] | None = None,
    ) -> None:
        self._permits = permits
        self.host = host
        self.client_id = client_id
        self.batches = 0  # the number that the sampler has seen
        self.has_dropped = False  # a batch with acks=0 was refused

    def is_permitted(self, operation: Operation, resource_type: ResourceType, name: str) -> bool:
        """Return whether the client may do this now."""
        return self._permits is None or self._permits(operation, resource_type, name)


class RecordSampler:
    """The choice of one node. ``now_s`` is a monotonic clock."""

    def __init__(self, now_s: Callable[[], float], *, validates_all: bool = False) -> None:
        self._now_s = now_s
        self._validates_all = validates_all
        self._budget_ns: float = BUDGET_NS_MAX
        self._refilled_s = now_s()
        self._faulty: dict[tuple[str, str], None] = {}  # the client that was wrong most recently is the last

    def selects(self, source: BatchSource, batch: RecordBatch) -> bool:
        """Count a batch, and return whether its records must be validated."""
        source.batches = number = source.batches + 1
        if self._validates_all or number <= FIRST_BATCHES or not number % SAMPLE_INTERVAL:
            return True
        if self._faulty and (source.host, source.client_id) in self._faulty:
            return True
        byte_ns = COMPRESSED_BYTE_NS if batch.attributes & CODEC_MASK else BYTE_NS
        cost_ns = BATCH_NS + RECORD_NS * max(batch.record_count, 0) + byte_ns * batch.size_bytes
        if cost_ns > self._budget_ns:
            now_s = self._now_s()
            self._budget_ns = min(BUDGET_NS_MAX, self._budget_ns + (now_s - self._refilled_s) * BUDGET_NS_PER_S)
            self._refilled_s = now_s
            if cost_ns > self._budget_ns:
                return False
        self._budget_ns -= cost_ns
        return True

    def note_faulty(self, source: BatchSource, partition: str, problem: str) -> None:
        """Validate all further batches of this client. Its first wrong batch is logged."""
        client = source.host, source.client_id
        if self._faulty.pop(client, True):
            log.warning(
                "produce.invalid_batch", host=source.host, client=source.client_id, partition=partition, problem=problem
            )
        self._faulty[client] = None
        if len(self._faulty) > FAULTY_CLIENTS_MAX:
            del self._faulty[next(iter(self._faulty))]
