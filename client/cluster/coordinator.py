"""Requests to the coordinator of a group or transactional id, which is looked up and followed when it moves."""

import asyncio
from contextlib import suppress
from functools import partial
from typing import TypeVar

from ottla.common.reasons import ErrorInfo
from ottla.log.model import BrokerId
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.group_admin import FindCoordinatorRequest, FindCoordinatorResponse
from ottla.protocol.groups import GroupRequest
from ottla.protocol.metadata import BrokerEndpoint
from ottla.protocol.requests import ErrorResponse
from ottla.protocol.transactions import TransactionRequest

from ..errors import OttlaError, error_for
from .backoff import backoff_s
from .connection import Connection, ConnectionLost
from .metadata import Cluster
from .moves import Moved

FIND_TIMEOUT_S = 5.0
RECHECK_S = 5.0
"""While a request waits, as a JoinGroup may for minutes, other nodes are asked so often who the coordinator is."""
_MOVED = frozenset({ErrorCode.NOT_COORDINATOR, ErrorCode.COORDINATOR_NOT_AVAILABLE})
_NOT_NOW = _MOVED | {ErrorCode.COORDINATOR_LOAD_IN_PROGRESS}

ResponseT = TypeVar("ResponseT")


class CoordinatorConnection:
    """Sends requests to a coordinator. Its broker is looked up with ``find``, and cached until it moves or fails."""

    def __init__(self, cluster: Cluster, find: FindCoordinatorRequest) -> None:
        self.cluster = cluster
        self._find_request = find
        self._broker: BrokerId | None = None
        self._endpoint: BrokerEndpoint | None = None  # the broker's state when it was found
        self._found_ahead: asyncio.Event | None = None  # while ``find_ahead`` runs
        self.last_failure = ""  # why the latest call of ``retry_forever`` last had to try again
        self._moves: int | None = None

    def pin(self) -> None:
        """Send requests only to the client's present cluster. After a move they raise Moved, until the next call."""
        self._moves = self.cluster.succession.moves

    @property
    def is_stale(self) -> bool:
        """Whether the client has moved since ``pin``."""
        return self._moves is not None and self._moves != self.cluster.succession.moves

    async def ask(
        self, request: GroupRequest | TransactionRequest, response_type: type[ResponseT], *, timeout_s: float
    ) -> ResponseT:
        """Send one request to the coordinator. The caller checks the response for errors such as an unknown member.

        Raises ConnectionLost or another retriable OttlaError if the coordinator is unknown, has moved or is loading,
        and other OttlaErrors if a broker refuses the request as a whole.
        """
        moves = self._moves
        if self.is_stale:
            raise Moved
        if self._found_ahead is not None:
            await self._found_ahead.wait()
        broker = await self._find()
        try:
            connection = await self.cluster.connection(broker, "control")
            if moves is not None and moves != self.cluster.succession.moves:
                raise Moved
            watch = (RECHECK_S, partial(self._watch, broker, connection)) if timeout_s > RECHECK_S else None
            response = (await connection.request(request, timeout_s=timeout_s, watch=watch)).message
        except ConnectionLost:
            self.cluster.suspect(broker)
            self._broker = None
            raise
        if isinstance(response, ErrorResponse):
            raise self._refusal(response.error, response.message, response.info)
        if not isinstance(response, response_type):
            raise ConnectionLost("the broker's response does not match the request.")
        error = getattr(response, "error", ErrorCode.NONE)
        if error in _NOT_NOW:
            raise self._refusal(error, getattr(response, "message", ""), getattr(response, "info", None))
        return response

    async def retry_forever(
        self, request: GroupRequest | TransactionRequest, response_type: type[ResponseT], *, timeout_s: float
    ) -> ResponseT:
        """Call ``ask`` until the coordinator responds, without a limit on the attempts.

        ``timeout_s`` applies to each attempt. Raises errors that are not retriable.
        """
        attempt, self.last_failure = 0, ""
        while True:
            try:
                return await self.ask(request, response_type, timeout_s=timeout_s)
            except OttlaError as error:
                if not error.retriable:
                    raise
                self.last_failure = str(error)
            await asyncio.sleep(backoff_s(attempt, self.cluster.rng))
            attempt += 1

    async def find_ahead(self) -> None:
        """Look up the coordinator before the first request, which waits for this lookup and repeats a failed one."""
        self._found_ahead = found = asyncio.Event()
        try:
            with suppress(OttlaError):
                await self._find()
        finally:
            self._found_ahead = None
            found.set()

    async def _watch(self, broker: BrokerId, connection: Connection) -> None:
        while True:
            self.cluster.suspect(broker)
            with suppress(OttlaError):
                if await self._look_up() != broker and not connection.is_transferring:
                    self.cluster.drop(connection, "it does not answer, and another node is the coordinator now")
                    return
            await asyncio.sleep(RECHECK_S)

    def forget(self) -> None:
        """Look up the coordinator again before the next request."""
        self._broker = None

    def _refusal(self, error: ErrorCode, message: str, info: ErrorInfo | None) -> OttlaError:
        if error in _MOVED and self._broker is not None:
            self.cluster.suspect(self._broker)  # if it is cut off from the quorum, it would name itself again
            self._broker = None
        refused = error_for(error, message, info)
        return self.cluster.succession.refusal(refused) or refused

    async def _find(self) -> BrokerId:
        if self.cluster.is_replaced:  # as a member of its group, this client would own partitions that it cannot read
            await self.cluster.refresh()
        broker = self._broker
        if broker is None or not self._is_there(broker) or self.cluster.brokers[broker] != self._endpoint:
            broker = self._broker = await self._look_up()
            self._endpoint = self.cluster.brokers.get(broker)
        return broker

    async def _look_up(self) -> BrokerId:
        pending = await self.cluster.ask_any(self._find_request, timeout_s=FIND_TIMEOUT_S)
        response = pending.response
        if isinstance(response, ErrorResponse):
            raise error_for(response.error, response.message, response.info)
        if not isinstance(response, FindCoordinatorResponse) or len(response.coordinators) != 1:
            raise ConnectionLost("the broker's response does not match the request.")
        found = response.coordinators[0]
        if found.error is not ErrorCode.NONE or found.node_id is None:
            raise error_for(found.error or ErrorCode.COORDINATOR_NOT_AVAILABLE, found.message)
        if not self._is_there(found.node_id):
            await self.cluster.refresh()
        return found.node_id

    def _is_there(self, broker: BrokerId) -> bool:
        """Return whether the metadata list the broker as alive. They may reveal a hang before a request times out."""
        known = self.cluster.brokers.get(broker)
        return known is not None and not known.fenced


class GroupCoordinatorClient(CoordinatorConnection):
    """Sends requests to the coordinator of one group."""

    def __init__(self, cluster: Cluster, group: str) -> None:
        super().__init__(cluster, FindCoordinatorRequest((group,)))
        self.group = group


class TransactionCoordinatorClient(CoordinatorConnection):
    """Sends requests to the coordinator of one transactional id."""

    def __init__(self, cluster: Cluster, transactional_id: str) -> None:
        super().__init__(cluster, FindCoordinatorRequest((transactional_id,), transactions=True))
