"""The broker as the Kafka request handlers see it: metadata image, request API and advertised addresses."""

from collections.abc import Callable, Mapping
from typing import NamedTuple, TypeVar

import msgspec

from ottla.broker.errors import ApiError
from ottla.log.model import BrokerId, TopicId
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.metadata import MetadataResponse
from ottla.protocol.records import ErrorResponse, Request, Response
from ottla.raft.metadata.image import MetadataImage

from ..api.dispatch import Api
from ..control.queue_messages import SharePartitionKey
from ..listener_addresses import is_loopback
from .caller import KafkaClient
from .late_ends import EndTxnFence
from .share_sessions import ShareSessions

ResponseT = TypeVar("ResponseT", bound=Response)


class AdvertisedAddress(NamedTuple):
    """A host and port that a client can connect to."""

    host: str
    port: int


class BrokerView:
    """The broker as the Kafka request handlers see it.

    ``image`` returns the newest image; use the same one during a whole request. ``quorum_leader`` is None if the quorum
    has no leader, or none that this node knows.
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
        self.late_ends = EndTxnFence()
        self.share_sessions = ShareSessions()
        self._image = image
        self._quorum_leader = quorum_leader

    @property
    def quorum_leader(self) -> int | None:
        """The node id of the quorum's leader, or None."""
        return self._quorum_leader()

    @property
    def image(self) -> MetadataImage:
        """The newest metadata image."""
        return self._image()

    def leave_queues(self, caller: KafkaClient) -> None:
        """End the share sessions of a connection that has closed."""
        for (group, member), session in self.share_sessions.drop(caller):
            self.api.queues.left([SharePartitionKey(group, *each) for each in session.partitions], member)

    async def ask(self, request: Request, answer: type[ResponseT], *, checked: bool = False) -> ResponseT:
        """Send a request to the common request API and return the response. Raises ApiError.

        ``checked`` first checks the limits of the request's fields, as the decoder of the HTTP streams does.
        """
        if checked:
            check_bounds(request)
        response, _ = await self.api.begin(request, memoryview(b""))
        if isinstance(response, ErrorResponse):
            raise ApiError(response.error, response.message)
        assert isinstance(response, answer)
        return response

    def address(self, caller: KafkaClient, broker_id: BrokerId) -> AdvertisedAddress | None:
        """Return the address at which this client reaches a broker, or None if it is fenced or has no such listener."""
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
        return AdvertisedAddress(told_host(caller, self.local, broker_id, listener.host, broker.host), listener.port)

    def addresses(self, caller: KafkaClient) -> dict[BrokerId, AdvertisedAddress]:
        """Return the addresses of all reachable brokers, by broker id."""
        found = {broker_id: self.address(caller, broker_id) for broker_id in sorted(self.image.brokers)}
        return {broker_id: address for broker_id, address in found.items() if address is not None}

    def topic_id(self, name: str) -> TopicId | None:
        """Return the id of a topic, or None if it does not exist."""
        topic = self.image.topics.get(name)
        return None if topic is None else topic.topic_id


def told_host(caller: KafkaClient, local: BrokerId, broker_id: BrokerId, advertised: str, http_host: str) -> str:
    """Return the host at which this client reaches the Kafka listener of a broker, fenced or not.

    ``advertised`` is "" if the listener has all addresses of its machine. The broker ``local`` is then found where this
    client reached it, and another one at the host of its HTTP address. If that is a loopback address, both are on one
    machine.
    """
    if advertised:
        return advertised
    return caller.local_host if broker_id == local or is_loopback(http_host) else http_host


def told_controller(response: MetadataResponse, addresses: Mapping[BrokerId, AdvertisedAddress]) -> int:
    """Return the broker that Kafka clients are told as controller.

    That is the quorum's leader if they can reach it. Otherwise it is this node or any other one, because every node
    accepts admin requests, and clients wait with these until they know a controller.
    """
    for candidate in (response.quorum_leader, response.node_id):
        if candidate is not None and candidate in addresses:
            return candidate
    return next(iter(addresses), response.node_id)


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(Request)


def check_bounds(request: Request) -> None:
    """Raise Refused if a field exceeds the limits that the decoder of the HTTP streams has."""
    try:
        _decoder.decode(_encoder.encode(request))
    except msgspec.ValidationError as error:
        raise ApiError(ErrorCode.INVALID_REQUEST, f"the request is invalid: {error}") from error


def failed(refused: ApiError) -> tuple[ErrorCode, str | None]:
    """Return the error code and message of a refusal, as responses need them."""
    return refused.error, str(refused) or None
