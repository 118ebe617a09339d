"""The context of a Kafka request: the client, the handlers' view of the broker, share sessions, and limits."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from itertools import count
from typing import Any, NamedTuple, TypeVar, cast

import msgspec

from ottla.log.environment.file_region import FileRegion
from ottla.log.model import BrokerId, TopicId, TopicIdPartition
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.metadata import MetadataResponse
from ottla.protocol.requests import ErrorResponse, Request, Response
from ottla.raft.metadata.image import KAFKA, MetadataImage, Operation, ResourceType

from ..api.batch_validator import BatchSource
from ..api.dispatch import Api
from ..api.security.audit_rules import CommitCounts
from ..coordinator.group.undo import Committer
from ..errors import ApiError
from ..metrics.client_traffic import ClientName, client_name
from ..peers.coordinator_messages import SharePartitionKey
from ..security.access import ANONYMOUS, AccessControl
from ..security.accounts import NO_ROLES, Authentication
from ..security.quota_gates import QuotaGate
from ..settings import Settings, is_loopback
from .codec.frames import RequestHeader
from .codec.messages import HandlerResponse, KafkaMessage
from .sasl import SaslSession

ResponseBuffers = Sequence[bytes | memoryview | FileRegion]
"""A response with its header, in pieces that are written one after the other. Large ones are never joined."""
_numbers = count(1)


class KafkaClient(BatchSource):
    """The state of one Kafka client's connection, as the request handlers see it.

    ``local_host`` is the address of this node that it connected to. ``listener`` is the name of the listener that it
    came through: the client gets the addresses of the same listener of every node. ``has_tls`` is whether it uses TLS.
    ``number`` is larger than those of earlier connections. ``sasl`` is None until the client begins to log in.
    """

    __slots__ = (
        "_committer",
        "access",
        "certified",
        "commit_counts",
        "fetch_session",
        "gates",
        "granted",
        "has_fetched",
        "has_metadata",
        "has_tls",
        "is_member",
        "listener",
        "local_host",
        "number",
        "pause_ms",
        "sasl",
        "share_sessions",
        "software",
        "subject",
    )

    def __init__(self, host: str, local_host: str, listener: str = KAFKA, *, has_tls: bool = False) -> None:
        super().__init__(host)
        self.local_host = local_host
        self.listener = listener
        self.has_tls = has_tls
        self.number = next(_numbers)
        self.share_sessions: dict[Any, Any] = {}  # see ShareSessions
        self.commit_counts: CommitCounts = {}
        self.fetch_session: Any = None  # see apis/fetch.py
        self.has_metadata = False  # it has asked for metadata on this connection
        self.has_fetched = False  # it got records since an isolated node last checked
        self.software = ""
        self._committer: Committer | None = None
        self.subject: object = None  # the request that a handler has decoded last, until its RequestTiming takes it
        self.sasl: SaslSession | None = None
        self.certified: Authentication | None = None  # the login by certificate, which counts without another one
        self.is_member = False  # it has sent requests of a group's member on this connection
        self.pause_ms = 0  # for so long the connection must not be read, because of the client's quotas
        self.gates: dict[str, QuotaGate] = {}  # by the name of their quota
        self.access: AccessControl | None = None  # None: everything is allowed
        self.granted: set[tuple[Operation, ResourceType, str]] | None = None  # to the request that is being handled

    @property
    def login(self) -> Authentication | None:
        return self.certified if self.sasl is None or self.sasl.login is None else self.sasl.login

    @property
    def principal(self) -> str:
        """The client's principal, such as ``User:alice``, by which ACL entries name it."""
        return ANONYMOUS if (login := self.login) is None else login.principal

    @property
    def roles(self) -> frozenset[str]:
        return NO_ROLES if (login := self.login) is None else login.roles

    @property
    def committer(self) -> Committer:
        """The state by which a coordinator tells this connection's resets from its routine commits."""
        if self._committer is None:
            self._committer = Committer(is_admin=self.client_id.startswith("adminclient"))  # Java's default id
        return self._committer

    def identify(self) -> ClientName:
        """Set and return ``name``, which depends on the login, the client id and the software."""
        self.name = client_name(self.principal, self.client_id, self.software, self.host, self.port)
        return self.name

    @property
    def program(self) -> str:
        return f"{self.client_id} ({self.software})" if self.software else self.client_id

    @property
    def port(self) -> str:
        """The kind of port that the client is connected to, for the audit log."""
        return "kafka"

    @property
    def is_checked(self) -> bool:
        """Whether ACLs are enforced for this client, as they are in security mode ``on``."""
        return self.access is not None and self.access.is_on

    @property
    def evaluates_acls(self) -> bool:
        """Whether ACLs are evaluated: enforced in security mode ``on``, or only reported in mode ``trial``."""
        return self.access is not None and self.access.mode != "open"

    @property
    def is_in_trial(self) -> bool:
        """Whether the security mode is ``trial``, which allows everything but records what ``on`` would refuse."""
        return self.access is not None and self.access.mode == "trial"

    def may_with_any(self, operation: Operation, resource_type: ResourceType) -> bool:
        """Return whether the client may perform the operation on at least one resource of this type."""
        if self.access is None or not self.access.is_on:
            return True
        return self.access.allows_with_any(self.principal, self.host, operation, resource_type, self.roles)

    def is_permitted(
        self, operation: Operation, resource_type: ResourceType, name: str, *, or_cluster: bool = False
    ) -> bool:
        """Return whether the client may perform the operation on the resource. A refusal is recorded for the audit log.

        With ``or_cluster``, the same permission for the cluster is enough.
        """
        access = self.access
        permitted = access is None or access.is_permitted(self, operation, resource_type, name, or_cluster=or_cluster)
        if permitted and self.granted is not None and not or_cluster:
            self.granted.add((operation, resource_type, name))
        return permitted

    def may(self, operation: Operation, resource_type: ResourceType, name: str) -> bool:
        """Return whether the newest ACLs allow the operation. It records no refusal, so use it to filter responses."""
        return self.access is None or self.access.may(
            self.principal, self.host, operation, resource_type, name, self.roles
        )


Respond = Callable[[ResponseBuffers | Exception | None], None]
"""Completes a request without a task: with its response, with the reason to close the connection, or with neither.

It does not raise.
"""


class FinalResponse(Exception):
    """Raised by a handler to have a response sent and the connection closed afterwards."""

    def __init__(self, parts: ResponseBuffers) -> None:
        super().__init__()
        self.parts = parts


class CloseConnection(Exception):
    """Raised to close the connection without a response. For some errors, Kafka's protocol has no other signal."""


# --- late EndTxn requests ---------------------------------------------------------------------------------------------
# Detects an EndTxn that arrives when the client's next transaction is already open.
#
# Clients of the protocol before KIP-890 use one producer epoch for many transactions. If the response to an EndTxn does
# not arrive, such a client closes the connection and retries over a new one. The first request may still arrive
# afterwards, and would end the next transaction. But that one was begun over a newer connection.

IDS_MAX = 100_000


class EndTxnFence:
    """Detects a stale EndTxn, by remembering the newest connection that added partitions for each transactional id."""

    def __init__(self) -> None:
        self._newest: dict[str, int] = {}

    def added(self, transactional_id: str, caller: KafkaClient) -> None:
        """Note that a client added partitions to its transaction."""
        newest = max(caller.number, self._newest.pop(transactional_id, 0))
        self._newest[transactional_id] = newest
        if len(self._newest) > IDS_MAX:
            del self._newest[next(iter(self._newest))]

    def is_late(self, transactional_id: str, caller: KafkaClient) -> bool:
        """Return whether an EndTxn came over an older connection than the newest one that added partitions."""
        return caller.number < self._newest.get(transactional_id, 0)


# --- share sessions ---------------------------------------------------------------------------------------------------
# The partitions that a member of a share group fetches on one connection (KIP-932).

SESSIONS_MAX = 2_000
EPOCH_MAX = 2**31 - 1
FIRST, FINAL = 0, -1
"""The epochs of a request that opens a session, and of one that closes it."""

ShareSessionKey = tuple[str, str]
"""A group and one of its members."""


class ShareSession:
    """A member's share session: its partitions in the order they were added, and the next expected epoch."""

    __slots__ = ("next_epoch", "partitions")

    def __init__(self) -> None:
        self.next_epoch = 1
        self.partitions: dict[TopicIdPartition, None] = {}


class ShareSessions:
    """Opens and closes the share sessions (KIP-932) of this node's clients, and limits their total number."""

    def __init__(self) -> None:
        self._count = 0

    def open(self, caller: KafkaClient, name: ShareSessionKey) -> ShareSession:
        """Open a share session, or replace the member's session on this connection. Raises ApiError at the limit."""
        if name not in caller.share_sessions:
            if self._count >= SESSIONS_MAX:
                raise ApiError(ErrorCode.SHARE_SESSION_LIMIT_REACHED, f"this node has {SESSIONS_MAX} share sessions")
            self._count += 1
        session = caller.share_sessions[name] = ShareSession()
        return session

    def use(self, caller: KafkaClient, name: ShareSessionKey, epoch: int) -> ShareSession:
        """Return the open session of a request, and advance its epoch. The epoch FINAL closes the session.

        Raises ApiError: SHARE_SESSION_NOT_FOUND, INVALID_SHARE_SESSION_EPOCH.
        """
        session: ShareSession | None = caller.share_sessions.get(name)
        if session is None:
            raise ApiError(ErrorCode.SHARE_SESSION_NOT_FOUND, f"{name[1]} has no share session on this connection")
        if epoch == FINAL:
            del caller.share_sessions[name]
            self._count -= 1
            return session
        if epoch != session.next_epoch:
            raise ApiError(
                ErrorCode.INVALID_SHARE_SESSION_EPOCH, f"the session's next epoch is {session.next_epoch}, not {epoch}"
            )
        session.next_epoch = 1 if epoch == EPOCH_MAX else epoch + 1
        return session

    def drop(self, caller: KafkaClient) -> list[tuple[ShareSessionKey, ShareSession]]:
        ended = list(caller.share_sessions.items())
        caller.share_sessions.clear()
        self._count -= len(ended)
        return ended


# --- the handlers' view of the broker ---------------------------------------------------------------------------------

ResponseT = TypeVar("ResponseT", bound=Response)


class AdvertisedAddress(NamedTuple):
    """A host and port that a client can connect to."""

    host: str
    port: int


CALLS_IN_A_TURN = 20
"""Other tasks run after so many calls. A handler may make thousands, and dry runs and refusals never suspend it."""


class BrokerView:
    """The broker as the Kafka request handlers see it.

    ``image`` returns the newest metadata image; a handler must use one image for a whole request. ``quorum_leader`` is
    None if this node knows no leader of the quorum.
    """

    def __init__(
        self,
        api: Api,
        local: BrokerId,
        image: Callable[[], MetadataImage],
        quorum_leader: Callable[[], int | None],
    ) -> None:
        self.api = api
        self.local = local
        self.end_txn_fence = EndTxnFence()
        self.share_sessions = ShareSessions()
        self._image = image
        self._quorum_leader = quorum_leader
        self._calls = 0

    @property
    def quorum_leader(self) -> int | None:
        return self._quorum_leader()

    @property
    def image(self) -> MetadataImage:
        return self._image()

    def partition_count(self) -> int:
        """Return the number of the cluster's partitions. This visits all topics, so call it only for large requests."""
        return sum(len(topic.partitions) for topic in self.image.topics.values())

    def close_share_sessions(self, caller: KafkaClient) -> None:
        for (group, member), session in self.share_sessions.drop(caller):
            self.api.queues.left([SharePartitionKey(group, *each) for each in session.partitions], member)

    async def call(self, request: Request, reply: type[ResponseT], *, checked: bool = False) -> ResponseT:
        """Execute an internal request in this broker's ``Api``, and return the response. Raises ApiError.

        ``reply`` is the response's type. With ``checked``, the request's fields are first validated against their
        limits.
        """
        if checked:
            check_bounds(request)
        response, _ = await self.api.begin(request, memoryview(b""))
        self._calls += 1
        if not self._calls % CALLS_IN_A_TURN:
            await asyncio.sleep(0)
        if isinstance(response, ErrorResponse):
            raise ApiError(response.error, response.message, info=response.info)
        assert isinstance(response, reply)
        return response

    def address(self, caller: KafkaClient, broker_id: BrokerId) -> AdvertisedAddress | None:
        """Return a broker's address for this client, or None if the broker is fenced or lacks the client's listener."""
        broker = self.image.brokers.get(broker_id)
        return None if broker is None or broker.fenced else self.registered_address(caller, broker_id)

    def registered_address(self, caller: KafkaClient, broker_id: BrokerId) -> AdvertisedAddress | None:
        """Return the address of a broker, fenced or not, at the listener that this client uses.

        If the broker lacks this listener, the result is None, as in Kafka: the address of another listener is for other
        networks, and the client would wait for a connection in vain.
        """
        broker = self.image.brokers.get(broker_id)
        listener = None if broker is None else broker.listener(caller.listener)
        if broker is None or listener is None:
            return None
        return AdvertisedAddress(
            advertised_host(caller, self.local, broker_id, listener.host, broker.host), listener.port
        )

    def addresses(self, caller: KafkaClient) -> dict[BrokerId, AdvertisedAddress]:
        """Return the address of each unfenced broker that has this client's listener, by broker id."""
        found = {broker_id: self.address(caller, broker_id) for broker_id in sorted(self.image.brokers)}
        return {broker_id: address for broker_id, address in found.items() if address is not None}

    def topic_id(self, name: str) -> TopicId | None:
        topic = self.image.topics.get(name)
        return None if topic is None else topic.topic_id


KafkaHandler = Callable[[BrokerView, KafkaClient, RequestHeader, KafkaMessage], Awaitable[HandlerResponse]]
"""A handler returns every field of the response's newest version, except the throttle time."""


def advertised_host(caller: KafkaClient, local: BrokerId, broker_id: BrokerId, advertised: str, http_host: str) -> str:
    """Return the host at which this client reaches the Kafka listener of a broker, fenced or not.

    ``advertised`` is "" if the listener is bound to a wildcard address. For this broker (``local``), the result is then
    the address to which the client has connected. For another broker it is ``http_host``. But if that is a loopback
    address, both brokers are on one machine, and the result is the same as for ``local``.
    """
    if advertised:
        return advertised
    return caller.local_host if broker_id == local or is_loopback(http_host) else http_host


def advertised_controller(response: MetadataResponse, addresses: Mapping[BrokerId, AdvertisedAddress]) -> int:
    """Return the broker that is advertised to Kafka clients as controller.

    That is the quorum's leader if it is in ``addresses``. Otherwise it is this node or any other one, because clients
    send no admin request until they know a controller, and every node accepts admin requests.
    """
    for candidate in (response.quorum_leader, response.node_id):
        if candidate is not None and candidate in addresses:
            return candidate
    return next(iter(addresses), response.node_id)


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(Request)


def check_bounds(request: Request) -> None:
    """Validate a request against the same field limits as SDK requests. Raises ApiError: INVALID_REQUEST."""
    try:
        _decoder.decode(_encoder.encode(request))
    except msgspec.ValidationError as error:
        raise ApiError(ErrorCode.INVALID_REQUEST, f"the request is invalid: {error}") from error


async def call_checked[ResponseT: Response](view: BrokerView, request: Request, reply: type[ResponseT]) -> ResponseT:
    """Validate and execute an internal request. An ApiError is returned as a ``reply`` with its error code."""
    try:
        return await view.call(request, reply, checked=True)
    except ApiError as refused:
        return cast("Callable[..., ResponseT]", reply)(refused.error, message=str(refused))


def failed(refused: ApiError) -> tuple[ErrorCode, str | None]:
    """Return the error code and message of a refusal, as responses need them."""
    return refused.error, str(refused) or None


# --- connection limits ------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class ConnectionLimits:
    """Limits of one connection. ``http_port`` is the port to suggest to a client that sends HTTP, or 0 if unknown.

    Reading pauses when the requests in flight reach ``requests`` or ``request_bytes``. ``first_s`` is the time limit
    for the first request. ``frame_timeout_s`` limits how long a client may take to send a request, or stall a response.
    """

    requests: int
    request_bytes: int
    frame_bytes: int
    first_s: float
    frame_timeout_s: float
    idle_s: float
    http_port: int = 0


def limits_of(settings: Settings) -> ConnectionLimits:
    """Return the limits of a Kafka connection, from the node's settings."""
    return ConnectionLimits(
        requests=settings.stream_requests_max,
        request_bytes=settings.stream_inflight_bytes_max,
        frame_bytes=settings.frame_bytes_max,
        first_s=settings.handshake_timeout_ms / 1000,
        frame_timeout_s=settings.stream_send_timeout_ms / 1000,
        idle_s=settings.connections_max_idle_ms / 1000,
        http_port=settings.http_address[1],
    )
