"""Gives the clients of the external HTTP listener the external addresses of all nodes.

Handlers know only internal addresses. Responses are translated as they leave, so that older clients work too.
A node without an external listener keeps its internal address: to omit it would mislead commands that move replicas.
"""

from contextvars import ContextVar

from aiohttp import web
from aiohttp.typedefs import Handler
from msgspec.structs import replace

from ottla.log.model import BrokerId
from ottla.protocol.group_admin import Coordinator, FindCoordinatorResponse
from ottla.protocol.metadata import BrokerEndpoint, MetadataResponse
from ottla.protocol.nodes import DescribeNodeResponse
from ottla.protocol.requests import Response
from ottla.raft.metadata.image import HTTP_EXTERNAL, MetadataImage

_is_external: ContextVar[bool] = ContextVar("is_external", default=False)


@web.middleware
async def mark_external(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Middleware of the external listener, which makes ``is_external`` true during each request."""
    token = _is_external.set(True)
    try:
        return await handler(request)
    finally:
        _is_external.reset(token)


def is_external() -> bool:
    """Return whether the request that is being handled came through the external listener."""
    return _is_external.get()


def external_response(response: Response, image: MetadataImage) -> Response:
    """Return a response with external addresses. Leader hints need no translation, since they have only node ids."""
    match response:
        case MetadataResponse():
            return replace(response, brokers=tuple(external_endpoint(broker, image) for broker in response.brokers))
        case FindCoordinatorResponse():
            return replace(response, coordinators=tuple(_coordinator(entry, image) for entry in response.coordinators))
        case DescribeNodeResponse():
            voters = tuple((voter[0], *_address(image, *voter)) for voter in response.voters)
            members = tuple((member[0], *_address(image, *member)) for member in response.members)
            return replace(response, voters=voters, members=members)
    return response


def external_endpoint(broker: BrokerEndpoint, image: MetadataImage) -> BrokerEndpoint:
    """Return a broker as external clients see it."""
    host, port = _address(image, broker.broker_id, broker.host, broker.port)
    return replace(broker, host=host, port=port, http_internal=(broker.host, broker.port))


def _coordinator(coordinator: Coordinator, image: MetadataImage) -> Coordinator:
    if coordinator.node_id is None:
        return coordinator
    host, port = _address(image, coordinator.node_id, coordinator.host, coordinator.port)
    return replace(coordinator, host=host, port=port)


def _address(image: MetadataImage, node_id: int, host: str, port: int) -> tuple[str, int]:
    broker = image.brokers.get(BrokerId(node_id))
    listener = None if broker is None else broker.listener(HTTP_EXTERNAL)
    return (host, port) if listener is None else (listener.host, listener.port)
