"""A worker's words about its jobs, on their way to the partitions' leaders. They are repeated until an answer comes."""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from functools import partial

from ottla.log.model import BrokerId, Offset
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.jobs import SettledJobs, SettleJobsRequest, SettleJobsResponse
from ottla.protocol.records import ErrorResponse

from ..cluster.background_jobs import TaskSupervisor
from ..cluster.backoff import backoff_s
from ..cluster.connection import ConnectionLost
from ..cluster.metadata import Cluster
from ..errors import LockLost, OttlaError, error_for
from .lock import Lock
from .topic import QueueTopic

GIVE_UP_S = 120.0
"""An answer that does not come for this long is given up. The job's lock has ended long before."""
REQUEST_TIMEOUT_S = 10.0
MERGED_MAX = 1_000


OnAcknowledged = Callable[[OttlaError | None], None]
"""Gets the outcome of a word: None when the cluster has committed it, LockLost, or another error. It must not raise."""


class Acknowledgement:
    """A worker's word about one job. ``tell``, if anybody wants to know, is called once with the outcome."""

    __slots__ = ("alone", "attempts", "delay_ms", "how", "lock", "reason", "tell", "until_s")

    def __init__(
        self, lock: Lock, how: str, tell: OnAcknowledged | None, until_s: float, delay_ms: int | None, reason: str
    ) -> None:
        self.lock = lock
        self.how = how
        self.tell = tell
        self.until_s = until_s
        self.delay_ms = delay_ms
        self.reason = reason
        self.alone = False  # asked without its neighbours, because one of them was refused
        self.attempts = 0


@dataclass(eq=False, slots=True)
class AcknowledgementRange:
    """Words about neighbouring jobs that are one item of a request."""

    item: SettledJobs
    words: list[Acknowledgement] = field(default_factory=list)


def ranges_of(words: Iterable[Acknowledgement]) -> list[AcknowledgementRange]:
    """Join words about neighbours that say the same."""
    pieces: list[AcknowledgementRange] = []
    for word in sorted(words, key=lambda each: each.lock[:2]):
        lock, last = word.lock, pieces[-1].words[-1] if pieces else None
        if (
            last is not None
            and last.lock == (lock.partition, lock.offset - 1, lock.taking, lock.made_ms)
            and (last.how, last.delay_ms, last.reason) == (word.how, word.delay_ms, word.reason)
            and not (last.alone or word.alone or len(pieces[-1].words) >= MERGED_MAX)
        ):
            pieces[-1].item.last = Offset(lock.offset)
            pieces[-1].words.append(word)
            continue
        offset = Offset(lock.offset)
        item = SettledJobs(
            lock.partition, offset, offset, lock.taking, lock.made_ms, word.how, word.delay_ms, word.reason
        )
        pieces.append(AcknowledgementRange(item, [word]))
    return pieces


class AcknowledgementSender:
    """Settles the jobs of one topic for one group. ``wake`` is called when there is something to send."""

    def __init__(
        self, cluster: Cluster, group: str, topic: QueueTopic, wake: Callable[[], None], jobs: TaskSupervisor
    ) -> None:
        self._cluster = cluster
        self._group = group
        self._topic = topic
        self._wake = wake
        self._jobs = jobs
        self._words: list[Acknowledgement] = []
        self._known: dict[int, BrokerId | None] = {}  # the partitions' leaders, as of the metadata's change ``_seen``
        self._seen = -1
        self._open: set[Acknowledgement] = set()  # without an answer
        self._answered = asyncio.Event()

    def say(
        self, lock: Lock, how: str, *, delay_ms: int | None = None, reason: str = "", tell: OnAcknowledged | None = None
    ) -> None:
        """Say something of a job. ``tell`` gets the outcome."""
        until_s = self._cluster.clock.monotonic() + GIVE_UP_S
        if reason:  # a message with a lone surrogate, as from a file name, could not be sent
            reason = str(reason).encode(errors="backslashreplace").decode()[:1000]
        word = Acknowledgement(lock, how, tell, until_s, delay_ms, reason)
        self._open.add(word)
        self._words.append(word)
        self._wake()

    def ask(self, lock: Lock, how: str, *, delay_ms: int | None = None, reason: str = "") -> "asyncio.Future[None]":
        """Say something of a job. The future ends when it is committed, or raises LockLost or another OttlaError."""
        answer: asyncio.Future[None] = asyncio.get_running_loop().create_future()

        def tell(error: OttlaError | None) -> None:
            if answer.done():
                return
            if error is None:
                answer.set_result(None)
            else:
                answer.set_exception(error)
                answer.exception()  # not everybody waits for it

        self.say(lock, how, delay_ms=delay_ms, reason=reason, tell=tell)
        return answer

    def _answer(
        self, words: Sequence[Acknowledgement], outcome: Callable[[Lock], OttlaError | None] | None = None
    ) -> None:
        """Pass the outcome on. None means that all is committed."""
        for word in words:
            if word.tell is not None:
                word.tell(None if outcome is None else outcome(word.lock))
        self._open.difference_update(words)
        self._answered.set()

    @property
    def unanswered(self) -> list[Lock]:
        """The locks of the jobs whose settlement the cluster has not confirmed."""
        return [word.lock for word in list(self._open)]

    async def all_answered(self) -> None:
        """Return when every word is answered that was said until now."""
        said = set(self._open)
        while not said.isdisjoint(self._open):
            self._answered.clear()
            await self._answered.wait()

    def _leader_of(self, partition: int) -> BrokerId | None:
        """Return the leader of a partition, or None if it is not known."""
        if self._seen != self._cluster.changes:
            self._seen = self._cluster.changes
            self._known.clear()
        if partition not in self._known:
            leader = self._cluster.leader(self._topic.topic_id, partition)
            known = leader is not None and leader.broker in self._cluster.brokers
            self._known[partition] = leader.broker if known and leader is not None else None
        return self._known[partition]

    def for_broker(self, broker: BrokerId) -> list[AcknowledgementRange]:
        """Return what this broker must learn, to be sent with another request. See ``heard`` and ``unheard``."""
        if not self._words:
            return []
        words, self._words = self._words, []
        mine: list[Acknowledgement] = []
        for word in words:
            (mine if self._leader_of(word.lock.partition) == broker else self._words).append(word)
        return ranges_of(mine)

    def flush(self) -> None:
        """Send everything that no other request has carried."""
        if not self._words:
            return
        by_leader: dict[BrokerId | None, list[Acknowledgement]] = {}
        for word in self._words:
            by_leader.setdefault(self._leader_of(word.lock.partition), []).append(word)
        self._words = []
        for broker, words in by_leader.items():
            if broker is None:
                self._jobs.start("find-leaders", self._later(words))
            else:
                self._jobs.start("settle-jobs", self._send(broker, ranges_of(words)))

    async def _send(self, broker: BrokerId, pieces: Sequence[AcknowledgementRange]) -> None:
        request = SettleJobsRequest(self._group, self._topic.topic_id, tuple(piece.item for piece in pieces))
        try:
            connection = await self._cluster.connection(broker, "main")
            response = (await connection.request(request, timeout_s=REQUEST_TIMEOUT_S)).message
        except ConnectionLost:
            self._cluster.suspect(broker)
            self.unheard(pieces)
            return
        if isinstance(response, ErrorResponse):
            self.heard(pieces, (response.error,) * len(pieces), response.message)
        elif isinstance(response, SettleJobsResponse) and len(response.errors) == len(pieces):
            self.heard(pieces, response.errors)
        else:
            self.unheard(pieces)

    def unheard(self, pieces: Iterable[AcknowledgementRange]) -> None:
        """Say it again later: nobody knows if the broker has got it. Doing so twice is harmless."""
        words = [word for piece in pieces for word in piece.words]
        if words:
            self._jobs.start("settle-again", self._later(words))

    def heard(self, pieces: Sequence[AcknowledgementRange], errors: Sequence[ErrorCode], message: str = "") -> None:
        """Pass the answers on to those that wait for them."""
        again: list[Acknowledgement] = []
        for piece, error in zip(pieces, errors, strict=True):
            if error is ErrorCode.INVALID_RECORD_STATE and len(piece.words) > 1:
                for word in piece.words:
                    word.alone = True
                self._words += piece.words
                self._wake()
            elif error.retriable:
                again += piece.words
            else:
                self._answer(piece.words, partial(_problem, error, message) if error else None)
        if again:
            self._jobs.start("settle-again", self._later(again))

    async def _later(self, words: list[Acknowledgement]) -> None:
        attempt = max(word.attempts for word in words)
        await asyncio.sleep(backoff_s(attempt, self._cluster.chance))
        problem: OttlaError = ConnectionLost("the partition's leader did not answer.")
        deleted = None
        try:
            await self._cluster.refresh((self._topic.name,))
            deleted = self._topic.deleted(self._cluster)
        except OttlaError as error:
            problem = error
        now_s = self._cluster.clock.monotonic()
        for word in words:
            word.attempts += 1
            if deleted is not None or now_s >= word.until_s:
                self._answer((word,), lambda _: deleted or problem)
            else:
                self._words.append(word)
        self._wake()


def _problem(error: ErrorCode, message: str, lock: Lock) -> OttlaError:
    return LockLost(lock) if error is ErrorCode.INVALID_RECORD_STATE else error_for(error, message)
