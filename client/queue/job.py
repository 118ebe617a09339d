"""A job: a record that a worker has acquired, with its lock and the methods that acknowledge it."""

import inspect
import logging
from collections.abc import Coroutine, Iterator
from types import TracebackType
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, Self, cast

from ottla.common.durations import Duration, seconds_from_zero
from ottla.log.batch.batch_format import Header
from ottla.log.batch.records import batches_in
from ottla.log.model import TopicId, new_tuple
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.jobs import ACK, REJECT, RENEW, RETRY, TakeResult, retry_type

from ..errors import ConfigError, TopicNotFound
from ..records import ConsumerRecord, K, V
from ..runtime.retries import Reject, Retry, reason_of

if TYPE_CHECKING:  # ``testing`` creates jobs, and a test's node must not load the client
    from ..cluster.metadata import Cluster

log = logging.getLogger("ottla.client")


# --- lock -------------------------------------------------------------------------------------------------------------


class Lock(NamedTuple):
    """The lock of one acquisition of a job. ``created_ms`` is the creation time of the share partition's state.

    Written as text it is ``PARTITION.OFFSET.ACQUISITION.CREATED``, with the last part in hexadecimal.
    """

    partition: int
    offset: int
    acquisition: int
    created_ms: int

    def __str__(self) -> str:
        return f"{self.partition}.{self.offset}.{self.acquisition}.{self.created_ms:x}"

    @classmethod
    def parse(cls, text: str) -> "Lock":
        """Parse a lock from its text, such as ``3.17.2.19b4c0f1e2a``. Raises ValueError."""
        parts = text.split(".") if isinstance(text, str) and text.isascii() and len(text) < 100 else []
        if len(parts) != 4 or not all(part.isalnum() for part in parts):
            raise ValueError(f"{text!r:.100} is not the name of a lock, such as 3.17.2.19b4c0f1e2a")
        partition, offset, acquisition = (int(part) for part in parts[:3])
        lock = cls(partition, offset, acquisition, int(parts[3], 16))
        if partition >= 1 << 31 or offset >= 1 << 63 or acquisition >= 1 << 31 or lock.created_ms >= 1 << 63:
            raise ValueError(f"{text!r:.100} is not the name of a lock: a number is too large")
        return lock


# --- job --------------------------------------------------------------------------------------------------------------


class Acknowledger(Protocol):
    """The interface through which a job reports its outcome to its queue."""

    async def settle(self, job: "Job[Any, Any]", how: str, delay_ms: int | None, reason: str) -> None:
        """Send an acknowledgement of the kind ``how``, and wait until it is committed. Raises LockLost."""

    def entered(self, job: "Job[Any, Any]") -> None:
        """Record that ``async with job`` has begun. That block settles the job, so ``async for`` must not."""

    def interrupted(self, job: "Job[Any, Any]") -> None:
        """Record that ``async with job`` was cancelled, so that the job is released."""


class JobFields[K = bytes, V = bytes]:
    """The fields of a job: those of its record, and of this attempt."""

    __slots__ = ("attempt", "last_attempt", "locked", "record")

    def __init__(self, record: ConsumerRecord[K, V], locked: Lock, attempt: int, last_attempt: bool) -> None:
        self.record = record
        self.locked = locked
        self.attempt = attempt
        self.last_attempt = last_attempt

    def __repr__(self) -> str:
        return f"<Job {self.topic}-{self.partition}@{self.offset}, attempt {self.attempt}>"

    @property
    def topic(self) -> str:
        """The topic of the record."""
        return self.record.topic

    @property
    def partition(self) -> int:
        """The partition of the record."""
        return self.record.partition

    @property
    def offset(self) -> int:
        """The offset of the record."""
        return self.record.offset

    @property
    def timestamp_ms(self) -> int:
        """The time of the record in milliseconds since 1970."""
        return self.record.timestamp_ms

    @property
    def key(self) -> K | None:
        """The key of the record."""
        return self.record.key

    @property
    def value(self) -> V | None:
        """The value of the record."""
        return self.record.value

    @property
    def headers(self) -> tuple[Header, ...]:
        """The headers of the record."""
        return self.record.headers

    @property
    def acquisition(self) -> int:
        """The number of times that a worker has acquired the job, this time included."""
        return self.locked.acquisition

    @property
    def lock(self) -> str:
        """The lock of this acquisition as text, with which another process can settle the job."""
        return str(self.locked)


class Job(JobFields[K, V]):
    """A record of a queue, which this worker has acquired for a limited time.

    ``attempt`` counts from 1, and after the ``last_attempt`` the job goes to the dead letters. ``acquisition`` rises
    with each worker that gets the job, so other systems can use it as a fencing token. ``lock`` names this acquisition:
    any process of the group that knows it can settle the job.

    As a context manager, a job is acknowledged at the end of the block. An exception of the block is caught and logged,
    and the job is retried. Raising Retry or Reject chooses the outcome.
    """

    __slots__ = ("_acknowledger", "_calls", "rank", "settled", "together", "turn", "until_s")

    def __init__(
        self,
        acknowledger: Acknowledger,
        record: ConsumerRecord[K, V],
        locked: Lock,
        attempt: int,
        last: bool,
        until_s: float,
        rank: int = 0,
        together: int = 0,
    ) -> None:
        self.record = record  # as in JobFields, without the call: this is done for each job
        self.locked = locked
        self.attempt = attempt
        self.last_attempt = last
        self._acknowledger = acknowledger
        self.until_s = until_s
        self.rank = rank  # the number of its topic, if the queue has several
        self.together = together  # the most jobs that the worker may have at once with this one, or 0
        self.turn = 0  # among the worker's prefetched jobs
        self.settled = False

    async def ack(self) -> None:
        """Acknowledge the job. Raises LockLost if its lock has ended, unless the job is finished already."""
        await self._acknowledger.settle(self, ACK, None, "")

    async def retry(
        self, *, delay_s: Duration | None = None, reason: str = "", counts: bool = True, whole_key: bool = False
    ) -> None:
        """Give the job back, to be tried again after ``delay_s``. None is the group's back-off. Raises LockLost.

        After the last attempt it goes to the dead letters, with the reason. With ``counts=False`` this attempt does not
        count. With ``whole_key=True``, the other jobs with its key wait for the delay too.
        """
        how = retry_type(counts=counts, whole_key=whole_key)
        await self._acknowledger.settle(self, how, delay_ms_of(delay_s), reason)

    async def reject(self, reason: str = "") -> None:
        """Reject the job. It goes to the dead letters, with the reason. Raises LockLost."""
        await self._acknowledger.settle(self, REJECT, None, reason)

    async def renew(self) -> None:
        """Restart the timeout of the job's lock.

        The SDK does this by itself while a worker has the job. Raises LockLost, or an OttlaError if the group
        forbids renewals.
        """
        await self._acknowledger.settle(self, RENEW, None, "")

    async def __aenter__(self) -> Self:
        self._acknowledger.entered(self)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool:
        if self.settled:
            if isinstance(error, Exception):
                log.error("%r was settled, and then its block failed.", self, exc_info=error)
            return isinstance(error, Exception)
        if error is None:
            await self.ack()
            return False
        if not isinstance(error, Exception):
            self._acknowledger.interrupted(self)
            return False
        await self.failed(error)
        return True

    async def failed(self, error: Exception) -> None:
        """Reject the job if ``error`` is Reject, and otherwise retry it. Unexpected exceptions are also logged."""
        if isinstance(error, Reject):
            await self.reject(reason_of(error))
            return
        delay_ms = None
        if isinstance(error, Retry):
            try:
                delay_ms, how = delay_ms_of(error.delay_s), retry_type(counts=error.counts, whole_key=error.whole_key)
                await self._acknowledger.settle(self, how, delay_ms, reason_of(error))
                return
            except ConfigError as refused:
                error = refused
        log.error("%r failed.", self, exc_info=error)
        await self._acknowledger.settle(self, RETRY, delay_ms, reason_of(error))


class JobInThread(Job[Any, Any]):
    """A job whose handler runs in a thread, and so cannot await ``ack``, ``retry`` or ``reject``.

    The runner awaits these calls after the handler has returned.
    """

    __slots__ = ()
    _calls: list[Coroutine[Any, Any, None]]

    @classmethod
    def of(cls, job: Job[Any, Any]) -> "JobInThread":
        """Turn ``job`` into a JobInThread in place, because its queue tracks the object itself."""
        job.__class__ = cls
        converted = cast("JobInThread", job)
        converted._calls = []
        return converted

    def ack(self) -> Coroutine[Any, Any, None]:
        return self._noted(super().ack())

    def retry(
        self, *, delay_s: Duration | None = None, reason: str = "", counts: bool = True, whole_key: bool = False
    ) -> Coroutine[Any, Any, None]:
        return self._noted(super().retry(delay_s=delay_s, reason=reason, counts=counts, whole_key=whole_key))

    def reject(self, reason: str = "") -> Coroutine[Any, Any, None]:
        return self._noted(super().reject(reason))

    def _noted(self, call: Coroutine[Any, Any, None]) -> Coroutine[Any, Any, None]:
        self._calls.append(call)
        return call

    @property
    def has_calls(self) -> bool:
        return bool(self._calls)

    @staticmethod
    async def complete_calls(job: Job[Any, Any]) -> Exception | None:
        """Run the handler's unawaited ``ack``, ``retry`` and ``reject`` calls. Returns the first error, or None."""
        errors = []
        for call in job._calls if isinstance(job, JobInThread) else ():
            if inspect.getcoroutinestate(call) == inspect.CORO_CREATED:
                try:
                    await call
                except Exception as error:
                    errors.append(error)
        return errors[0] if errors else None


def delay_ms_of(delay_s: Duration | None) -> int | None:
    """Return a delay in milliseconds. Raises ConfigError."""
    if delay_s is None:
        return None
    if (seconds := seconds_from_zero("delay_s", delay_s)) >= 2**31 / 1000:
        raise ConfigError(f"delay_s is {delay_s!r:.100}.", hint="The maximum is 24 days.")
    return int(seconds * 1000)


# --- acquired jobs ----------------------------------------------------------------------------------------------------


class AcquiredJob(NamedTuple):
    """A fetched job, not yet decoded. Its lock ends at ``until_s``. ``rank`` is its topic's index in the queue."""

    rank: int
    lock: Lock
    record: ConsumerRecord[Any, Any]
    attempt: int
    is_last: bool
    until_s: float
    together: int = 0  # see TakenJobs


def jobs_in(topic: str, rank: int, result: TakeResult, part: memoryview, until_s: float) -> Iterator[AcquiredJob]:
    """Yield the acquired jobs in ``part``, the record batches of one partition's ``result``. Raises CorruptBatch."""
    about = {
        offset: (taken.taking, taken.attempt, taken.is_last, taken.together)
        for taken in result.jobs
        for offset in range(taken.first, taken.last + 1)
    }
    partition, created_ms = result.partition, result.made_ms
    for batch in batches_in(part):
        batch.verify_crc()
        for record in batch.columns().rows(ConsumerRecord, topic, partition):
            acquisition, attempt, is_last, together = about[record.offset]
            lock = new_tuple(Lock, (partition, record.offset, acquisition, created_ms))
            yield new_tuple(AcquiredJob, (rank, lock, record, attempt, is_last, until_s, together))


# --- topic ------------------------------------------------------------------------------------------------------------
# A topic whose records are jobs.


class QueueTopic(NamedTuple):
    """A topic's name and id. A topic that is deleted and created again has another id, and other jobs."""

    name: str
    topic_id: TopicId

    def deleted(self, cluster: Cluster) -> TopicNotFound | None:
        """Return TopicNotFound if the cached metadata shows that the topic was deleted, or else None."""
        known = cluster.known_topic(self.name)
        if known is not None and known.topic_id in (None, self.topic_id):
            return None
        code = ErrorCode.UNKNOWN_TOPIC_ID.stable_code
        return TopicNotFound(f"the topic {self.name} was deleted, and its jobs with it.", code=code)
