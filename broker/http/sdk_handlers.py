"""Loads the SDK, and the handlers that need it (records, groups and transactions), at the first request for them.

The SDK takes 5 MB and a tenth of a second to load, so it is loaded in an executor. A node that serves only SDK
clients, Kafka clients and other nodes does not need it.

If the cluster checks permissions, each user has handlers of its own, with a client that sends requests in the user's
name. The nodes then check them as if the user had sent them.
"""

import asyncio
from collections import OrderedDict
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple

from ottla.common.clock import Clock
from ottla.common.errors import OttlaError
from ottla.log.model import BrokerId, Offset
from ottla.protocol.addresses import Address
from ottla.protocol.admin import CreatePartitionsRequest
from ottla.protocol.connectors import ConnectRecordsRequest, ConnectResponse
from ottla.protocol.mirror_state import MirrorState
from ottla.protocol.requests import Request, Response
from ottla.protocol.schemas import SchemasRequest, SchemasResponse
from ottla.raft.metadata.image import Topic
from ottla.wire.stream import WebSocketStream

from ..security.access import Caller, own_transactions
from ..security.accounts import NO_ROLES

if TYPE_CHECKING:
    from ottla.client.client import Client
    from ottla.client.producer import Producer

    from ..share.share_partition import SharePartition
    from .dead_letters import DeadLetterWriter
    from .groups import GroupHandlers
    from .keys import KeyHandlers
    from .queues import QueueHandlers
    from .reader_facts import ClientFacts
    from .records import RecordHandlers
    from .rest.context import NodeContext, RestContext
    from .schemas import SchemaHandlers
    from .transactions import TransactionHandlers

USERS_MAX = 200
"""Limit for the users whose handlers are open at the same time."""

Dial = Callable[[Address], Awaitable[WebSocketStream | None]]


class LocalNode(NamedTuple):
    """The ids of this node and its cluster, and the bootstrap address for the node's own SDK client."""

    node_id: BrokerId
    cluster_id: str
    address: str


class Principal(NamedTuple):
    """The identity in whose name requests are sent. All fields are empty for the node itself."""

    principal: str = ""
    host: str = ""
    roles: frozenset[str] = NO_ROLES


NODE = Principal()


@dataclass(slots=True, eq=False)
class UserHandlers:
    """The handlers of one user, or of the node itself. ``uses`` is the number of requests that use them now."""

    records: "RecordHandlers"
    groups: "GroupHandlers"
    transactions: "TransactionHandlers"
    queues: "QueueHandlers"
    rest: "RestContext"
    schemas: "SchemaHandlers"
    dead_letters: "DeadLetterWriter"
    keys: "KeyHandlers"
    uses: int = 0

    async def close(self) -> None:
        await self.dead_letters.close()
        await self.records.close()


class SdkHandlers:
    """The HTTP handlers for records, groups and transactions.

    ``transaction_s_max`` is the longest timeout that a transaction may have. ``dial`` returns the function that
    opens connections in a principal's name. ``users_max`` lowers USERS_MAX.
    """

    def __init__(
        self,
        own: LocalNode,
        clock: Clock,
        run_blocking: Callable[[Callable[[], None]], Awaitable[None]],
        transaction_s_max: float,
        dial: Callable[[Principal], Dial],
        users_max: int = USERS_MAX,
    ) -> None:
        self._users_max = users_max
        self._own = own
        self._transaction_s_max = transaction_s_max
        self._clock = clock
        self._run_blocking = run_blocking
        self._dial = dial
        self._loading = asyncio.Lock()
        self._open: OrderedDict[Principal, UserHandlers] = OrderedDict()  # those that were used last are at the end
        self._addresses_are_old = False
        self._reader_facts: ClientFacts | None = None
        self._preparing: asyncio.Task[None] | None = None
        self.surroundings: Callable[[], NodeContext]  # of the REST API; set once all parts exist
        self.known_schema: Callable[[SchemasRequest], SchemasResponse | None]  # the same

    @asynccontextmanager
    async def acting_for(self, caller: Caller, *, is_audited: bool = False) -> AsyncIterator[UserHandlers]:
        """Yield the handlers that act in the caller's name. Raises OttlaError if too many users are active.

        With ``is_audited``, their requests have the caller's address. Other handlers are shared by all addresses of a
        user, who may have thousands.
        """
        who = NODE if caller.mode == "open" else Principal(caller.principal, caller.relevant_host, caller.roles)
        if is_audited:
            who = Principal(who.principal if caller.login is None else caller.principal, caller.host, caller.roles)
        handlers = await self._opened(who)
        handlers.uses += 1
        try:
            yield handlers
        finally:
            handlers.uses -= 1

    def prepare(self) -> None:
        """Load the handlers and sample the cluster's metrics in the background, so the console opens fast."""
        if self._preparing is None or self._preparing.done():
            self._preparing = asyncio.create_task(self._prepare(), name="prepare-console")

    async def _prepare(self) -> None:
        with suppress(OttlaError):  # the request for the metrics gets the error
            await (await self._opened(NODE)).rest.around.metrics.now()

    async def write_dead_letter(self, share_partition: "SharePartition", offset: Offset) -> None:
        await (await self._opened(NODE)).dead_letters.write_dead_letter(share_partition, offset)

    async def connect_records(self, request: ConnectRecordsRequest) -> ConnectResponse:
        """Read or write one of Connect's shared topics for an authorized request. Raises ApiError."""
        client = await (await self._opened(NODE)).records.client()
        from .connect_topics import handle

        return await handle(client, request)

    async def read_mirror(self, name: str) -> MirrorState:
        """Return the stored state of one of this cluster's mirrors. Raises OttlaError."""
        client = await self.client()
        from ottla.client.reports.mirrors import read_state

        return (await read_state(client, name)).state

    async def check_growth(self, topic: Topic, request: CreatePartitionsRequest) -> tuple[Offset, ...]:
        """Return the end offsets of a topic that is to get more partitions. Raises ApiError if it must not."""
        client = await self.client()
        from .topic_growth import checked_ends

        return await checked_ends(client, self.surroundings().image(), self._own.node_id, topic, request)

    async def check_compaction(self, topic: Topic) -> None:
        """Raise ApiError if a topic that has got more partitions must not be compacted yet."""
        client = await self.client()
        from .topic_growth import check_compaction

        await check_compaction(client, topic)

    async def reader_facts(self) -> "ClientFacts":
        """Return what reads the dead letters of queues and the inputs of applications, for their progress."""
        await self.client()
        from .reader_facts import ClientFacts

        self._reader_facts = self._reader_facts or ClientFacts(self.client)
        return self._reader_facts

    async def client(self) -> "Client":
        return await (await self._opened(NODE)).records.client()

    async def producer(self) -> "Producer":
        return await (await self._opened(NODE)).records.producer()

    async def ask(self, broker: BrokerId, request: Request, timeout_s: float) -> Response | None:
        """Send a request to another node, and return its response, or None if the request fails or times out."""
        response = await self.send_or_explain(broker, request, timeout_s)
        return None if isinstance(response, str) else response

    async def send_or_explain(self, broker: BrokerId, request: Request, timeout_s: float) -> Response | str:
        """Send a request to another node. Returns its response, or the reason why there is none."""
        client = await (await self._opened(NODE)).records.client()
        try:
            until_s = asyncio.get_running_loop().time() + timeout_s
            async with asyncio.timeout_at(until_s):
                if self._addresses_are_old or broker not in client.cluster.brokers:
                    await client.cluster.refresh()
                    self._addresses_are_old = False
                connection = await client.cluster.connection(broker, "main")
            left_s = max(0.1, round(until_s - asyncio.get_running_loop().time(), 1))  # a moving transfer extends it
            return (await connection.request(request, timeout_s=left_s)).message
        except (OttlaError, TimeoutError) as error:
            self._addresses_are_old = True  # the node may have started again at another one
            return str(error) or "it did not answer in time"

    async def close(self) -> None:
        if self._preparing is not None:
            self._preparing.cancel()
            await asyncio.wait({self._preparing})
        while self._open:
            await self._open.popitem()[1].close()

    async def _opened(self, who: Principal) -> UserHandlers:
        async with self._loading:
            if not self._open:
                await self._run_blocking(_load)
            if who not in self._open:
                await self._evict_idle_user()
                self._open[who] = self._make(who)
            self._open.move_to_end(who)
            return self._open[who]

    async def _evict_idle_user(self) -> None:
        """At the limit of users, close the client that has been idle longest. Raises OttlaError if none is idle."""
        if len(self._open) < min(self._users_max, USERS_MAX):
            return
        for who, handlers in self._open.items():
            if not handlers.uses and who != NODE:
                del self._open[who]
                await handlers.close()
                return
        raise OttlaError("too many users send requests to this node.", code="OTTLA-TOO-MANY-USERS", retriable=True)

    def _make(self, who: Principal) -> UserHandlers:
        from ottla.client.client import Client
        from ottla.client.cluster.connect_options import parse_servers
        from ottla.client.cluster.metadata import Cluster

        from .dead_letters import DeadLetterWriter
        from .groups import GroupHandlers
        from .keys import KeyHandlers
        from .produce import TransactionWriter
        from .queues import QueueHandlers
        from .records import RecordHandlers
        from .rest.context import RestContext
        from .schemas import SchemaHandlers
        from .transactions import TransactionHandlers

        own, dial = self._own, self._dial(who)

        def connect() -> Client:
            return Client(Cluster(parse_servers([own.address]), clock=self._clock, dial=dial))

        around = self.surroundings()
        records = RecordHandlers(connect, own.cluster_id, self._clock)
        name = f"{'http-' if who == NODE else own_transactions(who.principal)}n{own.node_id}"
        writer = TransactionWriter(records.client, name, self._transaction_s_max)
        transactions = TransactionHandlers(records.client, writer, self._clock)
        queues = QueueHandlers(
            records.client,
            records.producer,
            self._clock,
            lambda group: around.image().group_configs.get(group, {}),
        )
        rest = RestContext(records.client, connect, around)
        return UserHandlers(
            records,
            GroupHandlers(records.client),
            transactions,
            queues,
            rest,
            SchemaHandlers(records.client, own.cluster_id, self.known_schema),
            DeadLetterWriter(records.client),
            KeyHandlers(records.client, records.producer, around.image),
        )


def _load() -> None:
    from . import (
        connect_topics,  # noqa: F401
        dead_letters,  # noqa: F401
        groups,  # noqa: F401
        keys,  # noqa: F401
        observer,  # noqa: F401
        queues,  # noqa: F401
        reader_facts,  # noqa: F401
        records,  # noqa: F401
        schemas,  # noqa: F401
        transactions,  # noqa: F401
    )
    from .rest.routes import handle  # noqa: F401
