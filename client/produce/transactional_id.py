"""The client's side of a transactional id: its producer id and epoch, and how transactions begin and end.

Each commit or abort raises the producer's epoch (KIP-890). So an epoch belongs to one transaction, and late requests of
an older one are refused. If a commit or abort gets no response, its epoch is only used to find out the outcome.
"""

import asyncio
import itertools
import logging
import math
from collections.abc import Callable, Set
from contextlib import suppress

from msgspec.structs import replace

from ottla.common.reasons import Reason, reason_of
from ottla.log.model import ProducerEpoch, ProducerIdAndEpoch, TopicIdPartition
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.error_info import received_info
from ottla.protocol.transactions import (
    EndTransactionRequest,
    InitTransactionsRequest,
    ListedTransaction,
    TransactionRequest,
    TransactionResponse,
)

from ..cluster.backoff import backoff_s
from ..cluster.coordinator import GroupCoordinatorClient, TransactionCoordinatorClient
from ..cluster.metadata import Cluster
from ..cluster.moves import Moved
from ..cluster.succession import NOT_PRIMARY, ClusterReplaced
from ..cluster.tasks import CallbackFailed
from ..consume.options import check_name
from ..errors import CommitUnknown, ConfigError, Fenced, NotAuthorized, OttlaError, TransactionAborted, error_for
from ..serializers import UnencodableRecord
from .split_batches import RECORD_ERRORS

log = logging.getLogger("ottla.client")

ATTEMPT_S = 5.0
ABORT_S = 5.0
"""How long an abort is tried."""
STALE_RETRIES = 8
"""Retries after INVALID_TXN_STATE, which take about three seconds.

Up to release 0.3.0, a deposed coordinator gives this response to the commit of a transaction that its successor began.
"""
LOG_INTERVAL_S = 10.0
IDLE_MS = 600_000
"""An id is initialized again after so long without use, since the coordinator may have evicted it. The request names
the old epoch, so it does not take the id back from another producer."""
ID_MAX = 1024
RAISES_EPOCH = 2
"""Version of a transaction whose end raises the producer's epoch."""


class AbortedEarly(TransactionAborted):
    """The coordinator has aborted a transaction before its timeout.

    A takeover begins with that. Until its markers are written, the coordinator responds as it does after a timeout.
    """


def check_transactional_id(name: str) -> None:
    """Raise ConfigError unless ``name`` is a valid transactional id."""
    check_name("transactional_id", name, ID_MAX)
    if not name:
        raise ConfigError("transactional_id is empty.", hint="Give the process a name that it keeps over restarts.")


class TransactionalId:
    """The client of the transaction coordinator for one transactional id. Only one transaction at a time may use it."""

    def __init__(self, cluster: Cluster, name: str) -> None:
        self.name = name
        self.groups: dict[str, GroupCoordinatorClient] = {}  # of the offsets that its transactions commit
        self.logs_refusals = True
        self._lock = asyncio.Lock()
        self._owner: object = None  # identifies the caller whose transaction is open
        self._users = 0  # the owner and those that wait for the lock
        self._cluster = cluster
        self._coordinator = TransactionCoordinatorClient(cluster, name)
        self._coordinator.pin()
        self._identity: ProducerIdAndEpoch | None = None
        self._timeout_ms = 0
        self._confirmed_ms = 0  # by the wall clock, which also advances while the machine sleeps
        self._begun_ms = 0  # of the last transaction, likewise
        # The end of the last transaction, until its response has come. Only then ``_identity`` may begin another one.
        self._unfinished: EndTransactionRequest | None = None
        self._is_unsure = False  # whether an attempt of the last request may have been applied unnoticed
        self._is_fenced = False
        self._last_partitions: Set[TopicIdPartition] = frozenset()
        self._refused_s = self._logged_s = -math.inf

    @property
    def is_idle(self) -> bool:
        """Whether this id may be evicted from the cache. A fenced id may not: reusing it would fence its new owner."""
        return not self._users and self._unfinished is None and not self._is_fenced

    async def acquire(self, owner: object, timeout_s: float) -> None:
        """Lock this id for one transaction, waiting up to ``timeout_s`` for its current user. Raises OTTLA-TXN-BUSY."""
        if self._lock.locked() and owner == self._owner:
            raise self._busy("Leave its block first, or use another id.")  # it would wait for itself
        self._users += 1
        try:
            async with asyncio.timeout(timeout_s):
                await self._lock.acquire()
        except BaseException as error:
            self._users -= 1
            if isinstance(error, TimeoutError):
                raise self._busy(f"The id was not free within {timeout_s:g} s. Use several ids.") from None
            raise
        self._owner = owner

    def release(self) -> None:
        self._users -= 1
        self._owner = None
        self._lock.release()

    def _busy(self, hint: str) -> OttlaError:
        return OttlaError(f"this client has an open transaction {self.name}.", code="OTTLA-TXN-BUSY", hint=hint)

    async def begin(self, timeout_ms: int, *, timeout_s: float) -> ProducerIdAndEpoch:
        """Return the producer id and epoch for a new transaction. The first call fences other producers of this id.

        The coordinator aborts the transaction after ``timeout_ms``. Raises Fenced, or another OttlaError if no
        coordinator responds within ``timeout_s``.
        """
        while True:
            if self._coordinator.is_stale:  # the successor knows neither the producer id nor its transactions
                self._identity = self._unfinished = None
                self._coordinator.pin()
                self.groups.clear()
            with suppress(Moved):
                identity = await self._begin(timeout_ms, timeout_s)
                if not self._coordinator.is_stale:
                    return identity

    async def _begin(self, timeout_ms: int, timeout_s: float) -> ProducerIdAndEpoch:
        if self._is_fenced:
            raise self._fenced()
        if self._unfinished is not None:
            await self._find_out(self._unfinished, timeout_s)
        was_idle = self._cluster.clock.now_ms() - self._confirmed_ms > IDLE_MS
        if self._identity is None or timeout_ms != self._timeout_ms or was_idle:
            self._accept(await self._request(self._init(timeout_ms), timeout_s))
            self._timeout_ms = timeout_ms
        assert self._identity is not None
        self._begun_ms = self._cluster.clock.now_ms()
        self._unfinished = EndTransactionRequest(self.name, *self._identity, commits=False, version=RAISES_EPOCH)
        return self._identity

    def leave_empty(self) -> None:
        """Note that nothing was sent in the transaction, so that it needs no commit or abort."""
        self._unfinished = None

    async def commit(self, partitions: Set[TopicIdPartition] = frozenset(), *, timeout_s: float) -> None:
        """Commit the transaction. Raises TransactionAborted, Fenced, or CommitUnknown after ``timeout_s``.

        A distant cluster is asked to keep its ``partitions`` for the next one, unless some of the last are unused.
        """
        if self._coordinator.is_stale:
            raise TransactionAborted(f"the transaction {self.name} was aborted: {Moved()}")
        keeps = self._cluster.is_distant and partitions >= self._last_partitions
        self._last_partitions = partitions
        try:
            response = await self._end(commits=True, timeout_s=timeout_s, keeps_partitions=keeps)
            if response.error in (ErrorCode.NONE, ErrorCode.PRODUCER_FENCED):
                self._accept(response)
                return
            if response.error is ErrorCode.INVALID_PRODUCER_ID_MAPPING and self._is_unsure:  # it may be committed
                raise error_for(response.error, response.message, response.info)
        except OttlaError as error:
            if isinstance(error, Fenced) and not self._is_unsure:
                raise
            raise CommitUnknown(
                f"no coordinator confirmed the commit of the transaction {self.name}: {error}",
                hint="It is committed as a whole or not at all.",
            ) from error
        await self.abort()
        info = received_info(response.info, response.message)
        if response.error is ErrorCode.TRANSACTION_ABORTABLE and reason_of(info) is not Reason.TOPIC_DELETED:
            raise self.timed_out()
        reason = response.message or response.error.name
        raise TransactionAborted(f"the transaction {self.name} was aborted: {reason}", info=info)

    async def abort(self) -> bool:
        """Abort the transaction. Raises Fenced.

        Returns False if no coordinator responds within ABORT_S. The timeout or the next transaction of the id then
        aborts it.
        """
        if self._identity is None:  # it had not begun again after a move
            return True
        try:
            response = await self._end(commits=False, timeout_s=ABORT_S)
            if response.error is ErrorCode.INVALID_PRODUCER_ID_MAPPING:
                # The coordinator has evicted the id, or another producer has it now.
                response = await self._request(self._init(self._timeout_ms), ABORT_S)
            self._accept(response)
            return True
        except Moved:  # no open transaction is copied
            return True
        except Fenced:
            raise
        except OttlaError as error:
            log.warning(
                "The transaction %s is not aborted yet, and may delay readers for %g s: %s",
                self.name,
                self._timeout_ms / 1000,
                error,
            )
            return False

    def log_refusal(self, failure: TransactionAborted) -> None:
        """Warn if non-retriable aborts follow each other quickly: the program probably retries them for ever."""
        now_s, before_s = self._cluster.clock.monotonic(), self._refused_s
        self._refused_s = now_s
        if self.logs_refusals and now_s - before_s < LOG_INTERVAL_S <= now_s - self._logged_s:
            self._logged_s = now_s
            log.warning("Transactions are aborted again and again, and a retry does not help. %s", failure)

    def timed_out(self) -> TransactionAborted:
        if self._cluster.clock.now_ms() - self._begun_ms < self._timeout_ms:
            return AbortedEarly(
                f"the coordinator aborted the transaction {self.name} before its timeout, as it does when another "
                "producer takes over the id.",
                hint="Run it again.",
            )
        return TransactionAborted(
            f"the coordinator aborted the transaction {self.name}, as it does after {self._timeout_ms / 1000:g} s.",
            hint="Run it again, or raise timeout_s.",
        )

    async def _end(self, *, commits: bool, timeout_s: float, keeps_partitions: bool = False) -> TransactionResponse:
        assert self._identity is not None
        topic_ids = tuple(sorted({each.topic_id for each in self._last_partitions})) if commits else ()
        request = EndTransactionRequest(self.name, *self._identity, commits, RAISES_EPOCH, keeps_partitions, topic_ids)
        self._unfinished = request
        return await self._request(request, timeout_s)

    async def _find_out(self, ended: EndTransactionRequest, timeout_s: float) -> None:
        """Recover the producer id and epoch after ``ended`` got no response. Aborts its transaction if still open."""
        response = await self._request(self._init(self._timeout_ms), timeout_s)
        if response.error is ErrorCode.PRODUCER_FENCED:
            # This end, the timeout or another producer has raised the epoch. The same request can end nothing now, and
            # its response shows which of them it was.
            response = await self._request(ended, timeout_s)
            if ended.commits and response.error is ErrorCode.TRANSACTION_ABORTABLE:
                response = await self._request(replace(ended, commits=False), timeout_s)
        self._accept(response)

    def _init(self, timeout_ms: int) -> InitTransactionsRequest:
        producer_id, epoch = self._identity or (None, None)
        return InitTransactionsRequest(self.name, timeout_ms, producer_id, epoch)

    def _accept(self, response: TransactionResponse) -> None:
        if response.error is ErrorCode.PRODUCER_FENCED:
            self._is_fenced = True
            raise self._fenced()
        if response.error is not ErrorCode.NONE:
            raise error_for(response.error, response.message, response.info)
        assert response.producer_id is not None
        assert response.producer_epoch is not None
        self._identity = ProducerIdAndEpoch(response.producer_id, ProducerEpoch(response.producer_epoch))
        self._confirmed_ms = self._cluster.clock.now_ms()
        self._unfinished = None

    def _fenced(self) -> Fenced:
        return Fenced(
            f"another producer has taken over the transactional id {self.name}.",
            hint="Give each process an id of its own. To take this one back, connect again.",
        )

    async def _request(self, request: TransactionRequest, timeout_s: float) -> TransactionResponse:
        """Send a request to the coordinator, retrying transient errors for ``timeout_s``, and return the response."""
        clock = self._cluster.clock
        deadline_s = clock.monotonic() + timeout_s
        self._is_unsure = False
        stale_retries = 0
        for attempt in itertools.count():
            left_s = max(0.1, deadline_s - clock.monotonic())
            try:
                response = await self._coordinator.ask(request, TransactionResponse, timeout_s=min(ATTEMPT_S, left_s))
                if response.error is ErrorCode.INVALID_TXN_STATE and stale_retries < STALE_RETRIES:
                    stale_retries += 1
                    self._coordinator.forget()
                elif response.error is not ErrorCode.CONCURRENT_TRANSACTIONS:
                    if not response.error.retriable:
                        return response
                    self._is_unsure = True
                failure = error_for(response.error, response.message, response.info)
            except OttlaError as error:
                self._is_unsure = True
                if self._coordinator.is_stale:
                    raise Moved from error
                if not error.retriable:
                    raise
                failure = error
            pause_s = backoff_s(attempt, self._cluster.rng)
            if clock.monotonic() + pause_s > deadline_s:
                raise failure
            await asyncio.sleep(pause_s)
        raise AssertionError("unreachable")


# --- transactional ids ------------------------------------------------------------------------------------------------
# The transactional ids that a client has used, so that the next transaction of each begins at once.

IDS_KEPT = 10_000


class TransactionalIds:
    """An LRU cache of a client's transactional ids. An evicted id is initialized again at its next use."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._known: dict[str, TransactionalId] = {}  # the one that was used last comes last

    def get(self, name: str) -> TransactionalId:
        found = self._known.pop(name) if name in self._known else TransactionalId(self._cluster, name)
        self._known[name] = found
        if len(self._known) > IDS_KEPT:
            oldest = self._known.pop(next(iter(self._known)))
            if not oldest.is_idle:
                self._known[oldest.name] = oldest  # its turn comes again
        return found


# --- abandoned transaction --------------------------------------------------------------------------------------------
# Aborts a transaction that its producer does not end.

TIMEOUT_S = 30.0


async def abort_abandoned(cluster: Cluster, known: ListedTransaction, *, validate_only: bool = False) -> None:
    """Abort an open transaction as a new producer with its id would, which fences the present one.

    Raises OttlaError if the transaction is not open, or if its end is already decided.
    """
    if known.state != "Ongoing":
        reason = "is being committed" if known.state == "PrepareCommit" else "is not open"
        raise error_for(ErrorCode.INVALID_TXN_STATE, f"the transaction of {known.transactional_id} {reason}")
    if not validate_only:
        await TransactionalId(cluster, known.transactional_id).begin(known.timeout_ms, timeout_s=TIMEOUT_S)


async def time_out(cluster: Cluster, known: ListedTransaction) -> None:
    """Abort an open transaction as its timeout would, so that its producer is not fenced. Raises OttlaError."""
    name = known.transactional_id
    request = EndTransactionRequest(name, known.producer_id, known.producer_epoch, commits=False, version=RAISES_EPOCH)
    response = await TransactionalId(cluster, name)._request(request, ABORT_S)
    if response.error is ErrorCode.PRODUCER_FENCED:
        raise error_for(ErrorCode.INVALID_TXN_STATE, f"the transaction of {name} is not open")
    if response.error is not ErrorCode.NONE:
        raise error_for(response.error, response.message, response.info)


# --- open transaction -------------------------------------------------------------------------------------------------

_REFUSED_AGAIN = {
    *(error.stable_code for error in RECORD_ERRORS),
    ErrorCode.INVALID_TOPIC_EXCEPTION.stable_code,
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION.stable_code,
    CallbackFailed.code,
    NOT_PRIMARY,
    UnencodableRecord.code,
}
"""Errors of records that would be refused again in another transaction."""


class CurrentTransaction:
    """An open transaction. Its first error sets ``failure``, calls ``on_failure``, and makes it abort-only."""

    def __init__(self, transactional_id: str, identity: ProducerIdAndEpoch, on_failure: Callable[[], None]) -> None:
        self.transactional_id = transactional_id
        self.identity = identity
        self.failure: TransactionAborted | None = None
        self.ends: dict[TopicIdPartition, int] = {}  # the offset after its last stored record
        self.has_writes = False  # whether a record is stored, or a commit of offsets has begun
        self._on_failure = on_failure
        self.has_offsets = False  # whether a commit of offsets is acknowledged
        self.continuing: asyncio.Task[None] | None = None  # gets the ``identity`` at the successor, after a switch

    @property
    def is_moving(self) -> bool:
        """Whether the client has moved since the transaction began."""
        return self.continuing is not None

    async def has_continued(self) -> bool:
        """Wait until ``identity`` is valid in the client's present cluster. Returns False after a failure."""
        while self.continuing is not None and not self.continuing.done():
            await asyncio.wait([self.continuing])
        return self.failure is None

    def fail(self, cause: BaseException) -> TransactionAborted:
        """Make the transaction abort-only, and return the TransactionAborted for its first error."""
        if self.failure is None:
            reason = str(cause) if isinstance(cause, OttlaError) else repr(cause)
            is_retriable = isinstance(cause, OttlaError) and cause.code not in _REFUSED_AGAIN
            self.failure = TransactionAborted(
                f"the transaction {self.transactional_id} was aborted: {reason}",
                retriable=is_retriable and not isinstance(cause, NotAuthorized | ClusterReplaced),
            )
            self.failure.__cause__ = cause
            self._on_failure()
        return self.failure

    def fail_call(self, cause: Exception) -> Exception:
        """Make the transaction abort-only, and return the exception that the failed call should raise.

        That is ``cause`` itself for an invalid record or argument, and otherwise TransactionAborted.
        """
        failure = self.fail(cause)
        return failure if failure.retriable or isinstance(failure.__cause__, NotAuthorized) else cause
