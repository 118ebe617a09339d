"""Transactions as JSON: list, show and abort them. The documents equal those of `ottla txn -o json`."""

from collections.abc import Awaitable, Callable

from aiohttp import web

from ottla.client.admin import Admin
from ottla.client.administration.transactions import hanging_document, transaction_document, transaction_row
from ottla.client.client import Client
from ottla.common.clock import Clock
from ottla.common.scheduling import map_in_turns
from ottla.protocol.error_codes import ErrorCode

from .groups import takes_no_parameters, unanswered_nodes
from .problem import json_response, problem
from .produce import TransactionWriter, refuse_other_types


class TransactionHandlers:
    """The handlers of the requests about transactions.

    ``client`` returns a client that acts in the caller's name. ``writer`` handles requests that write a transaction.
    """

    def __init__(self, client: Callable[[], Awaitable[Client]], writer: TransactionWriter, clock: Clock) -> None:
        self._client = client
        self._clock = clock
        self.writer = writer

    async def list(self, request: web.Request) -> web.Response:
        """List all transactional ids, and the nodes that did not respond."""
        if request.query:
            return takes_no_parameters(request)
        found = await (await self._admin()).list_transactions()
        now_ms = self._clock.now_ms()
        rows = await map_in_turns(lambda each: transaction_row(each, now_ms), found.transactions)
        return json_response({"transactions": rows, "unanswered": unanswered_nodes(found.unanswered)})

    async def show(self, request: web.Request) -> web.Response:
        """Return one transactional id, with the partitions of its transaction."""
        if request.query:
            return takes_no_parameters(request)
        name = request.match_info["id"]
        found = await (await self._admin()).list_transactions()
        for each in found.transactions:
            if each.transactional_id == name:
                return json_response(transaction_document(each, self._clock.now_ms()))
        if found.unanswered:
            detail = "not all nodes answered: " + "; ".join(found.unanswered.values())
            return problem(503, ErrorCode.COORDINATOR_NOT_AVAILABLE.stable_code, detail, retriable=True)
        code = ErrorCode.TRANSACTIONAL_ID_NOT_FOUND.stable_code
        return problem(404, code, f"there is no transactional id {name!r}", hint="List all: GET /v1/transactions")

    async def abort(self, request: web.Request) -> web.Response:
        """Abort an open transaction, and fence its producer."""
        if (refused := refuse_other_types(request)) is not None:
            return refused
        name = request.match_info["id"]
        await (await self._admin()).abort_transaction(name)
        return json_response({"id": name})

    async def list_hanging(self, request: web.Request) -> web.Response:
        """List the transactions that no coordinator knows, and the nodes that did not respond."""
        if request.query:
            return takes_no_parameters(request)
        found = await (await self._admin()).list_hanging_transactions()
        rows = [hanging_document(each) for each in found.transactions]
        return json_response({"transactions": rows, "unanswered": unanswered_nodes(found.unanswered)})

    async def abort_hanging(self, request: web.Request) -> web.Response:
        """Abort a transaction that no coordinator knows, in one partition."""
        if (refused := refuse_other_types(request)) is not None:
            return refused
        topic, partition, producer = (request.match_info[name] for name in ("topic", "partition", "producer"))
        aborted = await (await self._admin()).abort_hanging_transaction(topic, int(partition), int(producer))
        return json_response(hanging_document(aborted))

    async def _admin(self) -> Admin:
        return (await self._client()).admin
