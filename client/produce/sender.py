"""Sends a producer's batches to the partition leaders, with pipelined requests and retries.

``Sender`` corresponds to Kafka's class of the same name, but is driven by callbacks of the event loop. ``wake`` or a
timer runs ``_step``, which expires old batches, and writes the ready ones to their leaders as Produce requests. The
connection calls ``_on_response``, which resolves the batches. Only the slow paths are tasks: they wait for a
connection, for metadata, for a producer id, or for an overdue response. So a slow broker never delays another.

The result of a batch decides what happens to it:

- Success resolves it. With acks=0 there is no response: a batch succeeds when it is written, and is never retried.
- After a retriable error or a lost connection it is retried with backoff, or at once if the error comes with another
  leader. Unless the error is known to precede the append, the batch counts as possibly stored from then on.
- OUT_OF_ORDER_SEQUENCE_NUMBER and UNKNOWN_PRODUCER_ID go to the accumulator's rules for gaps (accumulator.py).
- After a refusal of its size or of some records, the others are sent again (split_batches.py). A transaction cannot
  commit without a record, so its batches are split only for their size.
- Any other error fails it, and so does the delivery timeout. Without ``wait_for_space``, a full disk fails a batch
  that is certainly not stored.
- After the client has moved to a new primary, all batches start again with a new producer id (moved_batches.py).

Invariants: Each broker has at most ``max_in_flight`` requests. A request has at most one batch of each partition. Every
batch is resolved in the end, also after an unexpected exception or ``close``, so that no caller waits forever.
"""

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable, Sequence
from copy import copy
from functools import partial

from ottla.common.reasons import ErrorInfo, Reason
from ottla.log.batch.batch_format import Header
from ottla.log.model import BrokerId, ProducerIdAndEpoch, TopicIdPartition
from ottla.protocol import legacy
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.produce import (
    ACKS_NONE,
    InitProducerIdRequest,
    InitProducerIdResponse,
    ProducePartition,
    ProduceRequest,
    ProduceResponse,
    ProduceResult,
)
from ottla.protocol.requests import ErrorResponse, Response
from ottla.wire.progress import stall_timeout

from ..cluster.backoff import FIRST_S, LONGEST_S, backoff_s
from ..cluster.connection import KEEPS_TRYING, Connection, ConnectionLost
from ..cluster.leader_requests import STALL_S, watch_leader
from ..cluster.metadata import Cluster, ClusterReplaced
from ..cluster.moves import Move
from ..cluster.tasks import TaskSupervisor
from ..errors import AuthenticationFailed, DeliveryTimeout, NotAuthorized, OttlaError, TopicNotFound, error_for
from .accumulator import Accumulator
from .appender import PendingBatch
from .moved_batches import may_be_copied, report_lost_records
from .split_batches import RECORD_ERRORS, SIZE_ERRORS
from .transactional_id import CurrentTransaction

log = logging.getLogger("ottla.client")

REQUEST_BYTES_MAX = 4 << 20
TIMEOUT_S = 5.0
"""A batch's errors are logged only once it is older than this, so that a normal failover logs nothing."""
MANY_CALLERS = 32
"""With this many waiting callers, batches linger while any broker has a request in flight. Callers that another broker
is about to acknowledge usually send again at once, and not waiting for them would double the number of requests."""
SUSPECT_FAILURES = 5
"""After so many refusals in a row, metadata comes from other nodes, since the broker may not know its successor."""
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
_NO_ERROR = ErrorCode.NONE
_GAP = frozenset({ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER, ErrorCode.UNKNOWN_PRODUCER_ID})


class InFlightRequest:
    """A Produce request whose batches have no outcome yet."""

    def __init__(self, broker: BrokerId, connection: Connection, batches: list[PendingBatch], overdue_s: float) -> None:
        self.broker = broker
        self.connection = connection
        self.batches = batches
        self.overdue_s = overdue_s  # when a task starts to watch it; infinity if none is needed, or one does
        self.watching: asyncio.Task[None] | None = None  # that task


class Sender:
    """The background sender of one producer. It calls ``on_stored`` or ``on_failed`` exactly once for each batch.

    ``on_stored`` gets the batch, its base offset and its log append time, if the topic uses that. ``on_failed`` gets
    the batch and the error. ``successor`` returns the partition to which a partition's records belong now, or None.
    A batch with a ``split`` has the outcomes of its records there.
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
        after_loss: Callable[[], Awaitable[None]],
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
        self._after_loss = after_loss  # awaited after a failover that may have lost data, before anything is sent
        self._transaction = transaction
        self._problems: dict[TopicIdPartition, str] = {}  # the last error of each partition that is retried
        self._logged = False  # whether one of them was logged
        self._requests: dict[BrokerId, list[InFlightRequest]] = {}
        self._connections: dict[BrokerId, Connection | None] = {}  # saves the lookup by address
        self.waiting_callers = 0
        self._loop = asyncio.get_running_loop()
        self._jobs = TaskSupervisor(self.wake)
        self._scheduled = False
        self._timer: asyncio.TimerHandle | None = None
        self._timer_s = math.inf
        self._refreshed_s = cluster.clock.monotonic()
        self._closed = False
        self._moves: list[tuple[Move, dict[TopicIdPartition, int]]] = []  # to follow, with the acknowledged ends
        # The first batch of each partition that a switch has refused. The fence confirms retries of stored batches,
        # so neither this one nor a later one is stored.
        self._fenced_from: dict[TopicIdPartition, int] = {}
        cluster.succession.listen(self)
        if transaction is not None and transaction.is_moving:
            self.site_changed(cluster.succession.last_move)

    # --- scheduling --------------------------------------------------------------------------------------------------

    def wake(self) -> None:
        """Check for ready batches in the next iteration of the event loop. Repeated calls are cheap."""
        if not self._scheduled and not self._closed:
            self._scheduled = True
            self._loop.call_soon(self._step)

    def postpone_wake(self) -> None:
        """Make ``wake`` do nothing until ``send_awaited``, which must follow before the event loop runs."""
        self._scheduled = True

    def send_awaited(self) -> None:
        """Mark all batches as awaited, and send the ready ones without waiting for the event loop."""
        self._accumulator.note_awaited()
        self._step()

    def append(
        self,
        target: TopicIdPartition,
        key: bytes | None,
        value: bytes | None,
        headers: Sequence[Header],
        timestamp_ms: int,
        waiter: object,
        size: int,
        batch_bytes_max: int,
    ) -> tuple[PendingBatch, int]:
        """Buffer a record as ``Accumulator.append`` does, and wake up. Returns its batch, and the limit of that."""
        accumulator, now_s = self._accumulator, self._cluster.clock.monotonic()
        batch = accumulator.append(target, key, value, headers, timestamp_ms, waiter, size, now_s, batch_bytes_max)
        if not self._scheduled and len(batch.waiters) == 1:
            self.wake()
        return batch, accumulator.batch_bytes(target, batch_bytes_max)

    def _step(self) -> None:
        self._scheduled = False
        if self._closed:
            return
        try:
            now_s = self._cluster.clock.monotonic()
            for batch in self._accumulator.expire(now_s):
                self._on_failed(batch, self._expired(batch))
            if self._moves or (self._acks == ACKS_NONE and self._is_fenced()):
                self._set_timer(self._accumulator.next_event_s(now_s), now_s)
                return
            self._follow_topics()
            if self._accumulator.needs_identity:
                self._jobs.start_once("identity", self._get_identity)
            by_leader = self._ready_by_leader(now_s)
            if by_leader.pop(None, None) or self._metadata_is_old(now_s):
                self._jobs.start_once("refresh", self._refresh)
            is_busy = self.waiting_callers >= MANY_CALLERS and any(self._requests.values())
            for broker, targets in by_leader.items():
                assert broker is not None
                self._send_to(broker, targets, now_s, is_busy)
            self._set_timer(min(self._accumulator.next_event_s(now_s), self._watch_overdue(now_s)), now_s)
        except Exception:  # a bug, which the event loop logs
            self._loop.call_later(LONGEST_S, self.wake)
            raise

    def _is_fenced(self) -> bool:
        """Whether records with acks=0 must not be sent, because the cluster would drop them unnoticed."""
        if (refusal := self._cluster.succession.known_refusal()) is not None:
            self._refuse_all(refusal)
        return self._cluster.succession.is_switching

    def _ready_by_leader(self, now_s: float) -> dict[BrokerId | None, list[TopicIdPartition]]:
        """Return the partitions with a ready batch, by leader. The key None has those without a known leader."""
        by_leader: dict[BrokerId | None, list[TopicIdPartition]] = {}
        for target in self._accumulator.ready(now_s):
            leader = self._cluster.leader_of(target)
            broker = leader.broker if leader is not None and leader.broker in self._cluster.brokers else None
            by_leader.setdefault(broker, []).append(target)
        return by_leader

    def _metadata_is_old(self, now_s: float) -> bool:
        age_s = METADATA_AGE_ACKS_0_S if self._acks == ACKS_NONE else METADATA_AGE_S
        return now_s - self._refreshed_s > age_s

    def _set_timer(self, at_s: float, now_s: float) -> None:
        """Make ``_step`` run no later than ``at_s``. An earlier timer is kept, since replacing it costs more."""
        if at_s < self._timer_s:
            if self._timer is not None:
                self._timer.cancel()
            self._timer, self._timer_s = self._loop.call_later(max(0.001, at_s - now_s), self._on_timer), at_s

    def _on_timer(self) -> None:
        self._timer, self._timer_s = None, math.inf
        self._step()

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
        except (AuthenticationFailed, ClusterReplaced) as error:
            self._refuse_all(error)
            return False
        except OttlaError:
            return False
        finally:
            self._refreshed_s = self._cluster.clock.monotonic()
        return True

    def request_identity(self) -> None:
        """Request a producer id before any batch needs it."""
        limits = self._accumulator.limits
        if limits.idempotent and not limits.transactional and self._accumulator.identity is None:
            self._jobs.start_once("identity", self._get_identity)

    async def _get_identity(self) -> None:
        try:
            response, _ = await self._cluster.ask_any(InitProducerIdRequest(), timeout_s=self._request_timeout_s)
        except (AuthenticationFailed, ClusterReplaced) as error:
            self._refuse_all(error)
            return
        except OttlaError:
            await asyncio.sleep(backoff_s(3, self._cluster.rng))
            return
        if isinstance(response, InitProducerIdResponse):
            self._accumulator.identity = ProducerIdAndEpoch(response.producer_id, response.producer_epoch)
        elif isinstance(response, ErrorResponse) and not response.error.retriable:
            self._refuse_all(error_for(response.error, response.message, response.info))
        else:
            await asyncio.sleep(backoff_s(3, self._cluster.rng))

    def _refuse_all(self, error: OttlaError) -> None:
        for batch in self._accumulator.give_up_all():
            # The producer adds the grant for the batch's own topic.
            self._on_failed(batch, copy(error) if isinstance(error, NotAuthorized) else error)

    # --- sending -----------------------------------------------------------------------------------------------------

    def _send_to(self, broker: BrokerId, targets: list[TopicIdPartition], now_s: float, is_busy: bool) -> None:
        requests = self._requests.setdefault(broker, [])
        connection = self._connections.get(broker)
        if connection is None or not connection.usable:
            connection = self._connections[broker] = self._cluster.open_connection(broker)
        while len(requests) < self._max_in_flight and self._accumulator.to_send:
            # Drain only when a request can be written: until then batches can grow, and count as never sent.
            if connection is None or not connection.can_send:
                self._jobs.start_once(f"connect-{broker}", partial(self._connect, broker))
                return
            batches = self._accumulator.drain(now_s, REQUEST_BYTES_MAX, targets, is_idle=not (requests or is_busy))
            if not batches:
                return
            self._write(InFlightRequest(broker, connection, batches, now_s + STALL_S))

    async def _connect(self, broker: BrokerId) -> None:
        try:
            connection = await self._cluster.connection(broker, "main")
            await self._in_time(connection, connection.until_can_send())
        except ConnectionLost:
            await self._refresh()
        else:
            self._step()  # before the client's other requests use up the capacity again

    async def _in_time(self, connection: Connection, writing: Awaitable[None]) -> None:
        """Await a write, and drop the connection if the broker does not read. Raises ConnectionLost."""
        try:
            async with stall_timeout(self._request_timeout_s, connection.moved_at_s):
                await writing
        except TimeoutError:
            self._cluster.drop(connection)
            raise ConnectionLost(f"{connection.address}: too slow.") from None

    def _write(self, request: InFlightRequest) -> None:
        try:
            parts = [batch.encoded() for batch in request.batches]
            message = self._request(request.batches, parts)
            if self._acks == ACKS_NONE:
                request.overdue_s = math.inf
                self._jobs.start("write", self._write_without_acks(request, message, parts))  # tasks start in order
            else:
                request.connection.call(message, parts, partial(self._on_response, request))
        except Exception as bug:
            self._fail_for_bug(request.batches, bug)
        else:
            self._requests[request.broker].append(request)

    def _fail_for_bug(self, batches: list[PendingBatch], bug: Exception) -> None:
        """Fail these batches after an unexpected error, so that their senders do not wait for ever."""
        self._loop.call_exception_handler({"message": "a producer failed to send", "exception": bug})
        for batch in batches:
            self._accumulator.give_up(batch)
            self._on_failed(batch, unsent(self._shown(batch.target), bug))
        self.wake()

    def _request(self, batches: list[PendingBatch], parts: list[bytes]) -> ProduceRequest:
        transaction = self._transaction
        return ProduceRequest(
            self._acks,
            int(self._request_timeout_s * 1000),
            tuple([ProducePartition(*batch.target, len(parts[index])) for index, batch in enumerate(batches)]),
            "" if transaction is None else transaction.transactional_id,
            transaction is not None,
        )

    async def _write_without_acks(self, request: InFlightRequest, message: ProduceRequest, parts: list[bytes]) -> None:
        try:
            await self._in_time(request.connection, request.connection.send_without_response(message, parts))
        except ConnectionLost as lost:
            for batch in request.batches:
                if self._accumulator.give_up(batch):
                    self._on_failed(batch, lost)
            self._jobs.start_once("refresh", self._refresh)
        except Exception as bug:
            self._fail_for_bug(request.batches, bug)
        else:
            for batch in request.batches:
                if self._accumulator.succeeded(batch):
                    self._on_stored(batch, None, None)
        finally:
            self._requests[request.broker].remove(request)

    def _watch_overdue(self, now_s: float) -> float:
        """Start a task to watch each overdue request. Returns the time at which the next one becomes overdue."""
        next_s = math.inf
        for requests in self._requests.values():
            for request in requests:
                if request.overdue_s <= now_s:
                    request.overdue_s, request.watching = math.inf, self._jobs.start("watch", self._watch(request))
                elif request.overdue_s < next_s:
                    next_s = request.overdue_s
        return next_s

    async def _watch(self, request: InFlightRequest) -> None:
        """Close the connection of an overdue request, and so fail it, if its leader changes or its time is up."""
        connection = request.connection
        try:
            async with stall_timeout(self._request_timeout_s + GRACE_S - STALL_S, connection.moved_at_s):
                await watch_leader(self._cluster, request.broker, connection, [each.target for each in request.batches])
        except TimeoutError:
            self._cluster.drop(connection, "it does not answer")

    # --- outcomes ----------------------------------------------------------------------------------------------------

    def _on_response(self, request: InFlightRequest, response: Response | ConnectionLost) -> None:
        requests, batches = self._requests[request.broker], request.batches
        if self._closed:
            return
        requests.remove(request)
        if request.watching is not None:
            request.watching.cancel()
        try:
            if isinstance(response, ProduceResponse) and len(response.partitions) == len(batches):
                self._handle_results(request.broker, batches, response.partitions)
            elif isinstance(response, ConnectionLost):
                self._failed(batches, ErrorCode.REQUEST_TIMED_OUT, str(response))
                self._jobs.start("check", self._check_metadata([]))
            elif isinstance(response, ErrorResponse):
                self._failed(batches, response.error, response.message, response.info)
            else:
                mismatch = "the broker's response does not match the request."
                self._failed(batches, ErrorCode.UNKNOWN_SERVER_ERROR, mismatch)
        except Exception as bug:
            self._fail_for_bug(batches, bug)
        if self._accumulator.to_send:
            # After the tasks that all responses of this iteration have woken, so that their next records go together.
            self._loop.call_soon(self.wake)

    def _handle_results(
        self, broker: BrokerId, batches: list[PendingBatch], results: tuple[ProduceResult, ...]
    ) -> None:
        stale = False
        for index, batch in enumerate(batches):
            result = results[index]
            if result.error is _NO_ERROR:
                self._problems.pop(batch.target, None)
                if result.leader_epoch is not None:
                    self._cluster.hint(result.topic_id, result.partition, broker, result.leader_epoch)
                if batch.split is not None:
                    self._part_stored(batch, result)
                elif self._accumulator.succeeded(batch, result.base_offset):
                    self._on_stored(batch, result.base_offset, result.log_append_time_ms)
                continue
            if result.error in RECORD_ERRORS:
                self._records_refused(batch, result)
                continue
            self._cluster.hint(result.topic_id, result.partition, result.leader, result.leader_epoch)
            leader = self._cluster.leader(*batch.target)
            hinted = leader is not None and leader.broker != broker
            stale = stale or (not hinted and result.error not in _GAP)
            self._failed_one(batch, result.error, result.message, result.info, hinted=hinted)
        if stale:
            if max([self._accumulator.failures(each.target) for each in batches]) >= SUSPECT_FAILURES:
                self._cluster.suspect(broker)
            self._jobs.start("check", self._check_metadata(batches))

    def _part_stored(self, batch: PendingBatch, result: ProduceResult) -> None:
        assert result.base_offset is not None
        if self._accumulator.is_unresolved(batch):
            self._accumulator.part_stored(batch, result.base_offset, result.log_append_time_ms)
            if not batch.record_count:
                self._on_stored(batch, None, None)

    def _records_refused(self, batch: PendingBatch, result: ProduceResult) -> None:
        if not self._accumulator.is_unresolved(batch):
            return
        self._jobs.start_once("refresh", self._refresh)  # the topic may have a lower limit, or more partitions
        count = batch.record_count if batch.split is None else batch.split.part_count
        shown, message = self._shown(batch.target), result.message or result.error.name
        errors = _named_errors(shown, result, count)
        if count == 1:
            errors = {0: error_for(result.error, f"{shown}: {message}", result.info)}
        if self._transaction is None or (result.error in SIZE_ERRORS and not errors):
            if self._accumulator.part_refused(batch, errors):
                if not batch.record_count:
                    self._on_stored(batch, None, None)
                return
            message = f"{message.rstrip('.')}. An earlier attempt got no result, and may have been stored."
        self._accumulator.give_up(batch)
        self._on_failed(batch, error_for(result.error, f"{shown}: {message}", result.info))

    async def _check_metadata(self, batches: list[PendingBatch]) -> None:
        if await self._try_refresh():
            for batch in batches:
                self._check_topic(batch.target)

    def _failed(
        self, batches: list[PendingBatch], error: ErrorCode, message: str, info: ErrorInfo | None = None
    ) -> None:
        for batch in batches:
            self._failed_one(batch, error, message, info, hinted=False)

    def _failed_one(
        self, batch: PendingBatch, error: ErrorCode, message: str, info: ErrorInfo | None, *, hinted: bool
    ) -> None:
        accumulator = self._accumulator
        # The retry of a hinted batch goes to another broker, so it needs no backoff.
        pause_s = 0.0 if hinted else backoff_s(accumulator.failures(batch.target), self._cluster.rng)
        until_s = self._cluster.clock.monotonic() + pause_s
        self._note_problem(batch, f"{error.stable_code}: {message.rstrip('.') or error.name}")
        refused = error_for(error, message, info)
        is_full = (error, refused.reason) == (ErrorCode.KAFKA_STORAGE_ERROR, Reason.STORAGE_FULL)
        if refused.reason is Reason.SWITCHING:
            self._fenced_from[batch.target] = min(batch.number, self._fenced_from.get(batch.target, batch.number))
        if (refusal := self._cluster.succession.refusal(refused)) is not None:
            if accumulator.give_up(batch):
                self._on_failed(batch, self._in_doubt(batch, message) if batch.maybe_stored else refusal)
            return
        if is_full and not self._wait_for_space and not batch.maybe_stored:
            message = f"{message}. The record was not stored."
        elif error in _GAP:
            if accumulator.refused_for_gap(batch, until_s=until_s):
                return
            if self._is_in_doubt(batch) and accumulator.give_up(batch):
                self._on_failed(batch, self._in_doubt(batch, "the topic has refused the retry"))
        elif error.retriable:
            is_refused = error in _NEVER_STORED or is_full or refused.reason is Reason.NO_REPLICA
            accumulator.retry(batch, maybe_stored=not is_refused, until_s=until_s)
            return
        if accumulator.give_up(batch):
            self._on_failed(
                batch, error_for(error, f"{self._shown(batch.target)}: {message or error.name}", refused.info)
            )

    def _note_problem(self, batch: PendingBatch, problem: str) -> None:
        """Record a partition's latest error, and warn once per outage if the batch is older than TIMEOUT_S."""
        self._logged = self._logged and bool(self._problems)
        self._problems[batch.target] = problem
        if not self._logged and self._cluster.clock.monotonic() - batch.begun_s > TIMEOUT_S:
            self._logged = True
            log.warning("%s: %s. The producer keeps trying.", self._shown(batch.target), problem, extra=KEEPS_TRYING)

    def _check_topic(self, target: TopicIdPartition) -> None:
        """Fail the partition's batches if the metadata shows that its topic was deleted."""
        if self._successor(target) is None:
            for batch in self._accumulator.give_up_partition(target):
                self._on_failed(batch, self._gone(target))
            self._problems.pop(target, None)

    def _follow_topics(self) -> None:
        """If a topic was deleted and recreated, move its pending batches to the new topic, ahead of newer ones.

        A partition with batches in flight is moved only after all their responses have arrived.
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

    # --- a new primary -----------------------------------------------------------------------------------------------

    def site_changed(self, move: Move | None) -> None:
        if self._closed:
            return
        if move is not None:
            self._moves.append((move, self._accumulator.acknowledged_ends()))
            if len(self._moves) == 1:
                self._jobs.start("move", self._follow_moves())
        elif not self._moves and not self._cluster.succession.site.is_fenced:
            self._fenced_from.clear()
        self.wake()

    async def _follow_moves(self) -> None:
        while any(self._requests.values()):  # noqa: ASYNC110 - their connections are closed, so they fail at once
            await asyncio.sleep(FIRST_S)
        while self._moves:
            if self._transaction is None:
                await self._fail_batches_in_doubt(*self._moves[0])
                if not self._moves[0][0].is_lossless:
                    await self._after_loss()
                self._accumulator.restart(None)
            elif await self._transaction.has_continued():
                self._accumulator.restart(self._transaction.identity)
            else:
                return  # its failure closes the producer
            self._fenced_from.clear()
            del self._moves[0]
        self._problems.clear()
        for target in self._accumulator.unfinished():
            self._check_topic(target)

    async def _fail_batches_in_doubt(self, move: Move, acknowledged: dict[TopicIdPartition, int]) -> None:
        report_lost_records(move, acknowledged)
        for batch in self._accumulator.maybe_stored() if self._accumulator.limits.idempotent else ():
            if batch.number >= self._fenced_from.get(batch.target, math.inf):
                continue
            is_in_doubt = await may_be_copied(self._cluster, move, batch, acknowledged.get(batch.target, 0))
            if is_in_doubt and self._accumulator.give_up(batch):
                self._on_failed(batch, self._in_doubt(batch, "the client has moved to the new primary"))

    def _is_in_doubt(self, batch: PendingBatch) -> bool:
        """Whether a batch whose sequence was refused may be stored. The error of a whole transaction needs no doubt."""
        return batch.maybe_stored and (batch.split is not None or not self._accumulator.limits.transactional)

    def _in_doubt(self, batch: PendingBatch, reason: str) -> OttlaError:
        return DeliveryTimeout(
            f"{self._shown(batch.target)}: a response was lost, so the record may or may not be stored; {reason}."
        )

    def stop(self, error: OttlaError) -> None:
        """Stop sending. All unresolved batches fail with ``error``."""
        self._closed = True
        if self._timer is not None:
            self._timer.cancel()
        for batch in self._accumulator.give_up_all():
            self._on_failed(batch, error)

    async def close(self) -> None:
        """End the tasks of a sender that has stopped."""
        await self._jobs.close()


def _named_errors(target: str, result: ProduceResult, record_count: int) -> dict[int, OttlaError]:
    """Return the error of each record that a refusal names, by its index."""
    # As in Kafka, one invalid timestamp decides the code of the whole batch.
    is_mixed = result.error is ErrorCode.INVALID_TIMESTAMP
    timed = set((result.info or legacy.invalid_timestamps(result.record_errors)).facts.get("records", ()))
    refusals = {
        index: (ErrorCode.INVALID_RECORD if is_mixed and index not in timed else result.error, f"{target}: {problem}")
        for index, problem in result.record_errors
        if 0 <= index < record_count
    }
    errors = {each: error_for(*each) for each in set(refusals.values())}
    return {index: errors[each] for index, each in refusals.items()}


def unsent(target: str, bug: Exception) -> OttlaError:
    """Build the error for records whose sending failed because of a bug."""
    error = OttlaError(
        f"{target}: sending failed unexpectedly; the record may or may not be stored: {bug!r}.",
        code="OTTLA-SEND-FAILED",
    )
    error.__cause__ = bug
    return error
