"""Runs a coordinator's state on the broker that leads its partition, for one leader epoch: loads, writes and answers.

The records of a decision are appended as one batch, in the same step that replays them, so state and log never differ.
An answer is sent when the high watermark has passed everything on which it is based. So a deposed coordinator cannot
acknowledge anything: its appends are never committed in its epoch.
"""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Generic, Protocol, TypeVar

import structlog

from ottla.broker.errors import ApiError
from ottla.log.environment.clock import Clock
from ottla.log.environment.run_blocking import RunBlocking
from ottla.log.model import LeaderEpoch, Offset
from ottla.protocol.error_codes import ErrorCode

from ..replication.replica import Replica
from .outcome import CoordinatorResult
from .timers import Timers

log = structlog.get_logger(__name__)

RecordT = TypeVar("RecordT")
RequestT = TypeVar("RequestT")
ResponseT = TypeVar("ResponseT")
StateT = TypeVar("StateT", bound="CoordinatorShard[Any, Any]")

LOAD_BYTES = 1 << 20
"""Bytes of the log that are read and decoded at once."""
REPLAY_RECORDS = 500
"""Records that are replayed before other tasks can run."""
RETRY_S = 1.0
"""Pause after a timeout whose records could not be appended."""

Future = asyncio.Future[Any]


class CoordinatorShard(Protocol[RecordT, ResponseT]):
    """The state of a coordinator in one partition of its topic. Only replayed records change it."""

    timers: Timers[Any]

    def replay(self, record: RecordT, written_ms: int) -> None:
        """Apply a record that is in the log."""

    def loaded(self, now_s: float, now_ms: int) -> None:
        """Begin all timeouts, after all records have been replayed."""

    def expire(self, key: Any, now_s: float, now_ms: int) -> CoordinatorResult[RecordT, ResponseT]:
        """Decide what follows from a timeout."""


@dataclass(slots=True, eq=False)
class DeferredResponses:
    """Answers that wait for the high watermark."""

    replies: list[tuple[Future, Any, Any]]  # request, answer, and the answer if the commit fails
    timer: asyncio.TimerHandle | None = None

    def committed(self, replica: Replica) -> None:
        """Send the answers, because everything on which they are based is committed."""
        for future, response, _ in self._take():
            _tell(future, response)

    def lost(self, replica: Replica, error: ErrorCode) -> None:
        """Send errors, because the leader changed before the commit. The records may survive or not."""
        for future, _, instead in self._take():
            _tell(future, instead)

    def _take(self) -> list[tuple[Future, Any, Any]]:
        if self.timer is not None:
            self.timer.cancel()
        taken, self.replies = self.replies, []
        return taken


class CoordinatorContext(ABC, Generic[StateT, RecordT, RequestT, ResponseT]):
    """The state of one partition in one leader epoch. It is valid only after ``loaded``."""

    what = "the state"
    """The subject of a request, as error messages name it."""

    def __init__(self, replica: Replica, state: StateT, clock: Clock, commit_timeout_s: float) -> None:
        self.replica = replica
        self.epoch: LeaderEpoch = replica.leader_epoch
        self.state = state
        self.loaded = False
        self.end = Offset(0)  # end of the log that has been appended or replayed
        self._clock = clock
        self._commit_timeout_s = commit_timeout_s
        self._waiting: dict[Future, RequestT] = {}
        self._promised: set[Future] = set()  # requests whose answer is known and waits for the high watermark
        self._timer: asyncio.TimerHandle | None = None
        self._timer_s = 0.0
        self.closed = False

    @staticmethod
    @abstractmethod
    def encode(records: list[RecordT], now_ms: int) -> bytes:
        """Encode the records of one decision as a record batch."""

    @staticmethod
    @abstractmethod
    def decode(data: bytes) -> tuple[list[tuple[Any, int]], Offset]:
        """Return what the state replays of whole batches, with timestamps, and the offset of the next batch."""

    @abstractmethod
    def refusal(self, request: RequestT, error: ErrorCode, message: str) -> ResponseT:
        """Return an error response of the type that belongs to the request."""

    @staticmethod
    def append_error(error: ErrorCode) -> ErrorCode:
        """Return the error for a client if an append was refused."""
        lost = (ErrorCode.NOT_LEADER_OR_FOLLOWER, ErrorCode.KAFKA_STORAGE_ERROR, ErrorCode.FENCED_LEADER_EPOCH)
        return ErrorCode.NOT_COORDINATOR if error in lost else ErrorCode.COORDINATOR_NOT_AVAILABLE

    @property
    def leads(self) -> bool:
        """Whether this broker still leads the partition in this epoch."""
        return not self.closed and self.replica.leader is not None and self.replica.leader_epoch == self.epoch

    # --- loading -----------------------------------------------------------------------------------------------------

    async def load(self, run_blocking: RunBlocking) -> bool:
        """Replay the log. Returns whether the leader epoch is still valid at the end. Raises LogError or OSError."""
        started_s = self._clock.monotonic()
        offset = self.replica.log.log_start_offset
        records = 0
        while self.leads and offset < self.replica.log.log_end_offset:
            data = self.replica.log.read(offset, LOAD_BYTES, self.replica.log.log_end_offset)
            if not data:
                break
            decoded, offset = await run_blocking(lambda data=data: self.decode(data))  # type: ignore[misc]
            for start in range(0, len(decoded), REPLAY_RECORDS):
                for record, written_ms in decoded[start : start + REPLAY_RECORDS]:
                    self.state.replay(record, written_ms)
                await asyncio.sleep(0)
            records += len(decoded)
        if not self.leads:
            return False
        self.end = self.replica.log.log_end_offset
        self.state.loaded(self._clock.monotonic(), self._clock.now_ms())
        self.loaded = True
        self._arm()
        self.report_loaded(records, round(self._clock.monotonic() - started_s, 3))
        return True

    def report_loaded(self, records: int, seconds: float) -> None:
        """Log that the state was loaded."""
        log.info(
            "coordinator.loaded",
            partition=str(self.replica.name),
            epoch=self.epoch,
            records=records,
            seconds=seconds,
        )

    def close(self) -> None:
        """End the shard, because another broker coordinates this partition. Waiting requests get NOT_COORDINATOR."""
        self.closed = True
        if self._timer is not None:
            self._timer.cancel()
        for future in list(self._waiting):
            _tell(future, self._instead(future))

    def finish(self) -> None:
        """Send NOT_COORDINATOR to requests that wait for other members.

        Decisions already written are still answered.
        """
        why = f"{self.what}'s coordinator is stopping"
        for future, request in list(self._waiting.items()):
            if future not in self._promised:
                _tell(future, self.refusal(request, ErrorCode.NOT_COORDINATOR, why))

    # --- requests ----------------------------------------------------------------------------------------------------

    async def answer(
        self, request: RequestT, decide: Callable[[Future], CoordinatorResult[RecordT, ResponseT]]
    ) -> ResponseT:
        """Decide on a request, write the records, and return the answer once they are committed.

        ``decide`` may raise Declined. The answer may also wait for other requests.
        """
        if not self.leads:
            return self.refusal(request, ErrorCode.NOT_COORDINATOR, f"{self.what} has another coordinator now")
        if not self.loaded:
            return self.refusal(request, ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, f"{self.what} is still being loaded")
        future: Future = asyncio.get_running_loop().create_future()
        self._waiting[future] = request
        try:
            try:
                result = decide(future)
            except ApiError as refused:  # perhaps because of a record that is not committed yet
                self._reply([(future, self.refusal(request, refused.error, str(refused)))])
            else:
                try:
                    self.carry_out(result)
                except ApiError as refused:
                    return self.refusal(request, self.append_error(refused.error), str(refused))
            finally:
                self._arm()  # now, since the answer may have to wait for a timeout
            response: ResponseT = await future
            return response
        finally:
            self._waiting.pop(future, None)
            self._promised.discard(future)
            future.cancel()  # a group may still refer to it

    def carry_out(self, outcome: CoordinatorResult[RecordT, ResponseT]) -> None:
        """Append the records of a decision, then send its answers.

        Raises ApiError if the records cannot be appended. Then nothing is written, and waiting requests get an error.
        """
        if outcome.records:
            try:
                self._append(outcome.records)
            except ApiError as refused:
                error = self.append_error(refused.error)
                for future, _ in outcome.replies:
                    if not future.done():
                        _tell(future, self.refusal(self._waiting[future], error, str(refused)))
                raise
        replies = outcome.replies + (outcome.accept() if outcome.accept is not None else [])
        self._reply(replies)

    def _append(self, records: list[RecordT]) -> None:
        now_ms = self._clock.now_ms()
        batch = self.encode(records, now_ms)
        # A transactional batch comes here only after the transaction's coordinator has this partition in it.
        result = self.replica.append(memoryview(batch), need_all=True, in_transaction=True, by_coordinator=True)
        self.end = Offset(result.last_offset + 1)
        for record in records:
            self.state.replay(record, now_ms)

    def _reply(self, replies: list[tuple[Future, ResponseT]]) -> None:
        told = [(future, response, self._instead(future)) for future, response in replies if not future.done()]
        if not told:
            return
        pending = DeferredResponses(told)
        self._promised.update(future for future, _, _ in told)
        self.replica.when_committed(self.end, pending)
        if pending.replies:
            loop = asyncio.get_running_loop()
            pending.timer = loop.call_later(self._commit_timeout_s, self._give_up, pending)

    def _instead(self, future: Future) -> ResponseT:
        why = f"{self.what} has another coordinator now"
        return self.refusal(self._waiting[future], ErrorCode.NOT_COORDINATOR, why)

    def _give_up(self, pending: DeferredResponses) -> None:
        """Answer with an error after the timeout. The records may still be committed later."""
        self.replica.stop_waiting(pending)
        for future, _, _ in pending.replies:
            request = self._waiting.get(future)
            if request is not None:
                _tell(
                    future,
                    self.refusal(request, ErrorCode.COORDINATOR_NOT_AVAILABLE, "the change was not committed in time"),
                )
        pending.replies = []

    def sweep(self) -> None:
        """Remove what has expired."""

    # --- time --------------------------------------------------------------------------------------------------------

    def _arm(self) -> None:
        next_s = self.state.timers.next_s
        if next_s is None or self.closed or (self._timer is not None and self._timer_s <= next_s):
            return
        if self._timer is not None:
            self._timer.cancel()
        self._timer_s = next_s
        delay_s = max(0.0, next_s - self._clock.monotonic())
        self._timer = asyncio.get_running_loop().call_later(delay_s, self._tick)

    def _tick(self) -> None:
        self._timer = None
        if not self.leads:
            return
        now_s = self._clock.monotonic()
        for key in self.state.timers.expired(now_s):
            try:
                self.carry_out(self.state.expire(key, now_s, self._clock.now_ms()))
            except ApiError as refused:
                log.warning("coordinator.deadline_postponed", timeout=str(key), problem=str(refused))
                self.state.timers.set(key, now_s + RETRY_S)
            except Exception:  # a bug; all other deadlines of this partition must still be met
                log.exception("coordinator.deadline_failed", timeout=str(key))
                self.state.timers.set(key, now_s + RETRY_S)
        self._arm()


def _tell(future: Future, response: object) -> None:
    if not future.done():
        future.set_result(response)
