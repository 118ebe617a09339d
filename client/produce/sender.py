"""Sends a producer's batches to the partition leaders, with pipelined requests and retries.

``Sender`` corresponds to Kafka's class of the same name, but is driven by the event loop and has no thread. ``wake``
or a timer runs ``_step``, which expires old batches, requests a producer id or metadata if needed, and starts a *pump*
for each leader with ready batches. A pump is a task that drains the accumulator into Produce requests, writes them in
order, and ends when no batch is ready. Each response is awaited by a task of its own. So a slow broker never delays
another.

The result of a batch decides what happens to it:

- Success resolves it. With acks=0 there is no response: a batch succeeds when it is written, and is never retried.
- After a retriable error or a lost connection it is retried with backoff, or at once if the error comes with another
  leader. Unless the error is known to precede the append, the batch counts as possibly stored from then on.
- OUT_OF_ORDER_SEQUENCE_NUMBER and UNKNOWN_PRODUCER_ID go to the accumulator's rules for gaps (accumulator.py).
- Any other error fails it, and so does the delivery timeout. Without ``wait_for_space``, a full disk fails a batch
  that is certainly not stored.

Invariants: Each broker has at most one pump and ``max_in_flight`` requests. A request has at most one batch of each
partition. Every batch is resolved in the end, also after an unexpected exception or ``close``, so that no caller waits
forever.
"""

import asyncio
import logging
from collections.abc import Callable

from ottla.common.messages import grant_command
from ottla.log.errors import StorageFull
from ottla.log.model import BrokerId, ProducerIdAndEpoch, TopicIdPartition
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.produce import (
    ACKS_NONE,
    NO_REPLICA,
    InitProducerIdRequest,
    InitProducerIdResponse,
    ProducePartition,
    ProduceRequest,
    ProduceResponse,
    ProduceResult,
)
from ottla.protocol.requests import ErrorResponse

from ..cluster.backoff import LONGEST_S, backoff_s
from ..cluster.connection import Connection, ConnectionLost
from ..cluster.metadata import Cluster, Writing, begin, response_from_leader
from ..cluster.tasks import TaskSupervisor
from ..errors import AuthenticationFailed, DeliveryTimeout, NotAuthorized, OttlaError, TopicNotFound, error_for
from .accumulator import Accumulator
from .appender import PendingBatch
from .transactional_id import CurrentTransaction

log = logging.getLogger("ottla.client")

REQUEST_BYTES_MAX = 4 << 20
TIMEOUT_S = 5.0
"""A problem is logged if a batch waits for longer. A failover is shorter."""
GRACE_S = 2.0
"""How long to wait for a response after the broker's own timeout has passed."""
METADATA_AGE_S = 30.0
METADATA_AGE_ACKS_0_S = 2.0
"""The maximum age of metadata with acks=0, where no response can report a new leader."""


_NEVER_STORED = frozenset(
    {
        ErrorCode.NOT_ENOUGH_REPLICAS,
        ErrorCode.CORRUPT_MESSAGE,
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        ErrorCode.UNKNOWN_TOPIC_ID,
    }
)
"""Retriable errors from before the append. After any other failure the batch may or may not be stored."""
_GAP = frozenset({ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER, ErrorCode.UNKNOWN_PRODUCER_ID})
_TOPIC_GONE = frozenset({ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ErrorCode.UNKNOWN_TOPIC_ID})


class Sender:
    """The background sender of one producer. It calls ``on_stored`` or ``on_failed`` exactly once for each batch.

    ``on_stored`` gets the batch, its base offset and its log append time, if the topic uses that. ``on_failed`` gets
    the batch and the error. ``successor`` returns the partition to which a partition's records belong now, or None.
    ``transaction`` is the one to which all batches belong, if there is one.
    """

    def __init__(
        self,
        cluster: Cluster,
        accumulator: Accumulator,
        *,
        acks: int,
        request_timeout_s: float,
        max_in_flight: int,
        topic_name: Callable[[TopicIdPartition], str],
        successor: Callable[[TopicIdPartition], TopicIdPartition | None],
        on_stored: Callable[[PendingBatch, int | None, int | None], None],
        on_failed: Callable[[PendingBatch, OttlaError], None],
        transaction: CurrentTransaction | None = None,
        wait_for_space: bool = True,
    ) -> None:
        self._wait_for_space = wait_for_space
        self._cluster = cluster
        self._accumulator = accumulator
        self._acks = acks
        self._request_timeout_s = request_timeout_s
        self._max_in_flight = max_in_flight
        self._topic_name = topic_name
        self._successor = successor
        # The value of ``Cluster.new_ids`` when no batch was left for a recreated topic. While both are equal,
        # ``_follow_topics`` need not check any partition.
        self._new_ids = cluster.new_ids
        self._on_stored = on_stored
        self._on_failed = on_failed
        self._transaction = transaction
        self._problems: dict[TopicIdPartition, str] = {}  # the last error of each partition that is retried
        self._logged = False  # whether one of them was logged
        # One permit for each request in flight. Invariant: it is released once, by the task that awaits the response,
        # or by the pump if there is no such task.
        self._slots: dict[BrokerId, asyncio.Semaphore] = {}
        self._handled: set[int] = set()  # the batches that a running task handles
        self._jobs = TaskSupervisor(self.wake)
        self._scheduled = False
        self._timer: asyncio.TimerHandle | None = None
        self._refreshed_s = cluster.clock.monotonic()
        self._closed = False

    # --- scheduling --------------------------------------------------------------------------------------------------

    def wake(self) -> None:
        """Check for ready batches in the next iteration of the event loop. Repeated calls are cheap."""
        if not self._scheduled and not self._closed:
            self._scheduled = True
            asyncio.get_running_loop().call_soon(self._step)

    def _step(self) -> None:
        self._scheduled = False
        if self._closed:
            return
        try:
            now_s = self._cluster.clock.monotonic()
            for batch in self._accumulator.expire(now_s):
                self._on_failed(batch, self._expired(batch))
            self._follow_topics()
            if self._accumulator.needs_identity:
                self._jobs.start_once("identity", self._get_identity)
            leaderless = False
            for target in list(self._accumulator.ready(now_s)):
                leader = self._cluster.leader(*target)
                if leader is None or leader.broker not in self._cluster.brokers:
                    leaderless = True
                else:
                    self._start_pump(leader.broker)
            if leaderless or self._metadata_is_old(now_s):
                self._jobs.start_once("refresh", self._refresh)
            self._set_timer(now_s)
        except Exception:  # a bug, which the event loop logs
            asyncio.get_running_loop().call_later(LONGEST_S, self.wake)
            raise

    def _start_pump(self, broker: BrokerId) -> None:
        self._jobs.start_once(f"pump-{broker}", lambda: self._pump(broker))

    def _metadata_is_old(self, now_s: float) -> bool:
        age_s = METADATA_AGE_ACKS_0_S if self._acks == ACKS_NONE else METADATA_AGE_S
        return now_s - self._refreshed_s > age_s

    def _set_timer(self, now_s: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        at_s = self._accumulator.next_event_s(now_s)
        if at_s is not None:
            self._timer = asyncio.get_running_loop().call_later(max(0.001, at_s - now_s), self._step)

    def _expired(self, batch: PendingBatch) -> OttlaError:
        after_s = self._accumulator.limits.delivery_timeout_s
        fate = "may or may not be stored" if batch.attempts else "was never sent"
        reason = self._problems.get(batch.target)
        last = f" The last error was {reason}." if reason is not None else ""
        return DeliveryTimeout(
            f"{self._shown(batch.target)}: no acknowledgement within {after_s:g} s; the record {fate}.{last}",
            hint="" if reason is not None else "Is the partition's leader up, with enough in-sync replicas?",
        )

    def _shown(self, target: TopicIdPartition) -> str:
        return f"{self._topic_name(target)}-{target.partition}"

    # --- metadata and producer ids -----------------------------------------------------------------------------------

    async def _refresh(self) -> None:
        await self._try_refresh()
        # ``start_once`` starts no other refresh while this one sleeps, which limits their rate.
        await asyncio.sleep(backoff_s(2, self._cluster.rng))

    async def _try_refresh(self) -> bool:
        try:
            await self._cluster.refresh()
        except AuthenticationFailed as error:
            self._refuse_all(error)
            return False
        except OttlaError:
            return False
        finally:
            self._refreshed_s = self._cluster.clock.monotonic()
        return True

    async def _get_identity(self) -> None:
        try:
            response = await self._cluster.ask_any(InitProducerIdRequest(), timeout_s=self._request_timeout_s)
        except AuthenticationFailed as error:
            self._refuse_all(error)
            return
        except OttlaError:
            await asyncio.sleep(backoff_s(3, self._cluster.rng))
            return
        if isinstance(response.response, InitProducerIdResponse):
            self._accumulator.identity = ProducerIdAndEpoch(
                response.response.producer_id, response.response.producer_epoch
            )
        elif isinstance(response.response, ErrorResponse) and not response.response.error.retriable:
            self._refuse_all(error_for(response.response.error, response.response.message))
        else:
            await asyncio.sleep(backoff_s(3, self._cluster.rng))

    def _refuse_all(self, error: OttlaError) -> None:
        """Fail all waiting records, because the cluster refuses this client."""
        for batch in self._accumulator.give_up_all():
            self._on_failed(batch, self._with_remedy(error, batch))

    def _with_remedy(self, error: OttlaError, batch: PendingBatch) -> OttlaError:
        """Name the grant for a refused producer id. Whoever may write to any topic gets one."""
        if not isinstance(error, NotAuthorized) or error.operation != "idempotent-write":
            return error
        refused = NotAuthorized(error.error, error.args[0])
        command = grant_command(error.args[0], "produce", self._topic_name(batch.target))
        refused.hint = f"A super user can allow it: {command}"
        return refused

    # --- sending -----------------------------------------------------------------------------------------------------

    async def _pump(self, broker: BrokerId) -> None:
        slots = self._slots.setdefault(broker, asyncio.Semaphore(self._max_in_flight))
        while True:
            await slots.acquire()
            sent = False
            batches: list[PendingBatch] = []
            try:
                connection = await self._cluster.connection(broker, "main")
                # Drain only with a permit and a connection: until then batches can grow, and count as never sent.
                batches = self._drain(broker)
                self._handled.update(batch.number for batch in batches)
                if not batches:
                    return
                if self._acks == ACKS_NONE:
                    await self._send_without_acks(connection, batches)
                else:
                    await self._send(broker, connection, batches, slots)
                    sent = True
            except ConnectionLost:
                await self._refresh()
                return
            except Exception as bug:
                self._fail_for_bug(batches, bug)
                raise
            finally:
                if not sent:
                    self._release(batches)
                    slots.release()

    def _drain(self, broker: BrokerId) -> list[PendingBatch]:
        def leads(target: TopicIdPartition) -> bool:
            leader = self._cluster.leader(*target)
            return leader is not None and leader.broker == broker

        self._follow_topics()
        try:
            return self._accumulator.drain(self._cluster.clock.monotonic(), REQUEST_BYTES_MAX, leads)
        except Exception as bug:
            # Batches that were drained before the error count as in flight, but no task handles them.
            stranded = [batch for batch in self._accumulator.in_flight if batch.number not in self._handled]
            self._fail_for_bug(stranded, bug)
            raise

    def _release(self, batches: list[PendingBatch]) -> None:
        self._handled.difference_update(batch.number for batch in batches)

    def _fail_for_bug(self, batches: list[PendingBatch], bug: Exception) -> None:
        """Fail these batches after an unexpected error, so that their senders do not wait for ever."""
        for batch in batches:
            self._accumulator.give_up(batch)
            self._on_failed(batch, unsent(self._shown(batch.target), bug))

    def _request(self, batches: list[PendingBatch]) -> ProduceRequest:
        return ProduceRequest(
            self._acks,
            int(self._request_timeout_s * 1000),
            tuple(
                ProducePartition(batch.target.topic_id, batch.target.partition, len(batch.encoded()))
                for batch in batches
            ),
            transactional_id="" if self._transaction is None else self._transaction.transactional_id,
            begins=self._transaction is not None,
        )

    async def _send_without_acks(self, connection: Connection, batches: list[PendingBatch]) -> None:
        try:
            async with asyncio.timeout(self._request_timeout_s):
                await connection.send_without_response(self._request(batches), [batch.encoded() for batch in batches])
        except (ConnectionLost, TimeoutError) as error:
            self._cluster.drop(connection)
            lost = ConnectionLost(f"{connection.address}: {error or 'too slow'}")
            for batch in batches:
                if self._accumulator.give_up(batch):
                    self._on_failed(batch, lost)
            raise lost from error
        for batch in batches:
            if self._accumulator.succeeded(batch):
                self._on_stored(batch, None, None)

    async def _send(
        self, broker: BrokerId, connection: Connection, batches: list[PendingBatch], slots: asyncio.Semaphore
    ) -> None:
        """Write a request, in order with the pump's others. Another task waits for the response."""
        writing = begin(connection.send(self._request(batches), [batch.encoded() for batch in batches]))
        task = self._jobs.start(f"response-{broker}", self._await_response(broker, connection, batches, writing))
        task.add_done_callback(lambda _: self._release(batches))
        task.add_done_callback(lambda _: slots.release())
        await asyncio.wait([writing], timeout=self._request_timeout_s)

    async def _await_response(
        self, broker: BrokerId, connection: Connection, batches: list[PendingBatch], writing: Writing
    ) -> None:
        try:
            await self._handle(broker, connection, batches, writing)
        except Exception as bug:
            self._fail_for_bug(batches, bug)
            raise

    async def _handle(
        self,
        broker: BrokerId,
        connection: Connection,
        batches: list[PendingBatch],
        writing: Writing,
    ) -> None:
        try:
            reply = await response_from_leader(
                self._cluster,
                broker,
                connection,
                writing,
                [batch.target for batch in batches],
                due_s=0.0,
                timeout_s=self._request_timeout_s + GRACE_S,
            )
            response = reply.message
        except ConnectionLost as lost:
            self._failed(batches, ErrorCode.REQUEST_TIMED_OUT, str(lost))
            await self._try_refresh()
            return
        if isinstance(response, ErrorResponse):
            self._failed(batches, response.error, response.message)
        elif not isinstance(response, ProduceResponse) or len(response.partitions) != len(batches):
            self._failed(batches, ErrorCode.UNKNOWN_SERVER_ERROR, "the broker's response does not match the request.")
        else:
            await self._handle_results(broker, batches, response.partitions)

    # --- outcomes ----------------------------------------------------------------------------------------------------

    async def _handle_results(
        self, broker: BrokerId, batches: list[PendingBatch], results: tuple[ProduceResult, ...]
    ) -> None:
        stale = False
        for batch, result in zip(batches, results, strict=True):
            if result.error is ErrorCode.NONE:
                self._problems.pop(batch.target, None)
                if self._accumulator.succeeded(batch):
                    self._on_stored(batch, result.base_offset, result.log_append_time_ms)
                continue
            self._cluster.hint(result.topic_id, result.partition, result.leader, result.leader_epoch)
            leader = self._cluster.leader(*batch.target)
            hinted = leader is not None and leader.broker != broker
            stale = stale or (not hinted and result.error not in _GAP)
            self._failed_one(batch, result.error, result.message, hinted=hinted)
        self.wake()
        if stale and await self._try_refresh():
            for batch in batches:
                self._check_topic(batch.target)
            self.wake()

    def _failed(self, batches: list[PendingBatch], error: ErrorCode, message: str) -> None:
        for batch in batches:
            self._failed_one(batch, error, message, hinted=False)
        self.wake()

    def _failed_one(self, batch: PendingBatch, error: ErrorCode, message: str, *, hinted: bool) -> None:
        accumulator = self._accumulator
        # The retry of a hinted batch goes to another broker, so it needs no backoff.
        pause_s = 0.0 if hinted else backoff_s(accumulator.failures(batch.target), self._cluster.rng)
        until_s = self._cluster.clock.monotonic() + pause_s
        self._note_problem(batch, f"{error.stable_code}: {message.rstrip('.') or error.name}")
        is_full = error is ErrorCode.KAFKA_STORAGE_ERROR and message.endswith(
            (StorageFull.ADVICE, StorageFull.FILES_ADVICE)
        )
        if is_full and not self._wait_for_space and not batch.maybe_stored:
            message = f"{message}. The record was not stored."
        elif error in _GAP:
            if accumulator.refused_for_gap(batch, until_s=until_s):
                return
        elif error.retriable:
            is_refused = error in _NEVER_STORED or is_full or message.endswith(NO_REPLICA)
            accumulator.retry(batch, maybe_stored=not is_refused, until_s=until_s)
            return
        if accumulator.give_up(batch):
            self._on_failed(batch, error_for(error, f"{self._shown(batch.target)}: {message or error.name}"))

    def _note_problem(self, batch: PendingBatch, problem: str) -> None:
        """Log why a batch waits, once in a series of failures, because the delivery timeout may be long."""
        self._logged = self._logged and bool(self._problems)
        self._problems[batch.target] = problem
        if not self._logged and self._cluster.clock.monotonic() - batch.begun_s > TIMEOUT_S:
            self._logged = True
            log.warning("%s: %s. The producer keeps trying.", self._shown(batch.target), problem)

    def _check_topic(self, target: TopicIdPartition) -> None:
        """Give up the partition if fresh metadata show that its topic was deleted. Metadata never gets older."""
        if self._successor(target) is None:
            for batch in self._accumulator.give_up_partition(target):
                self._on_failed(batch, self._gone(target))

    def _follow_topics(self) -> None:
        """Move batches of deleted topics to those that were created again. This comes before anything is sent to these.

        Batches in flight are moved, if they were refused, once all responses for their partition are there.
        """
        new_ids = self._cluster.new_ids
        if new_ids == self._new_ids:
            return
        has_unmoved = False
        for target in self._accumulator.unfinished():
            successor = self._successor(target)
            if successor is None:
                if self._exists_again(target):  # with another number of partitions
                    self._check_topic(target)
            elif successor != target:
                for batch in self._accumulator.move(target, successor):
                    self._on_failed(batch, self._gone(target))
                has_unmoved = has_unmoved or self._accumulator.has(target)
        if not has_unmoved:
            self._new_ids = new_ids

    def _exists_again(self, target: TopicIdPartition) -> bool:
        topic = self._cluster.known_topic(self._topic_name(target))
        return topic is not None and topic.topic_id is not None

    def _gone(self, target: TopicIdPartition) -> OttlaError:
        name, code = self._topic_name(target), ErrorCode.UNKNOWN_TOPIC_ID.stable_code
        if not self._exists_again(target):
            return TopicNotFound(f"the topic {name} was deleted.", code=code)
        hint = "The new topic does not have the record. Send it again if it belongs there."
        return TopicNotFound(f"the topic {name} was deleted and created again.", code=code, hint=hint)

    async def close(self, error: OttlaError) -> None:
        """Stop sending. All unresolved batches fail with ``error``."""
        self._closed = True
        if self._timer is not None:
            self._timer.cancel()
        await self._jobs.close()
        for batch in self._accumulator.give_up_all():
            self._on_failed(batch, error)


def unsent(target: str, bug: Exception) -> OttlaError:
    """Build the error for records whose sending failed because of a bug."""
    error = OttlaError(
        f"{target}: sending failed unexpectedly; the record may or may not be stored: {bug!r}.",
        code="OTTLA-SEND-FAILED",
    )
    error.__cause__ = bug
    return error
