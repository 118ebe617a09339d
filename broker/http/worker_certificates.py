"""Issues certificates of the cluster's CA for the ports of Connect's workers and of streams applications.

Whoever may read a group can get a certificate for its workers. The certificate must not let its holder pose as a node:

* Nodes and the SDK do not accept it from a node, because its URI names a worker.
* Other clients compare only host names. So it shares no host name with a node's certificate, except the loopback names,
  which never lead to another machine.
* It is for servers only, so it cannot be used to log in.

Its other host names must resolve to the address from which the request comes, unless the caller may alter the cluster.
A certificate cannot be revoked, so it lasts one day. The private key stays with the worker.
"""

import asyncio
import ipaddress
import re
import socket
from collections.abc import Awaitable, Callable, Collection, Iterable
from typing import Annotated, NamedTuple
from urllib.parse import quote

import msgspec
import structlog
from aiohttp import web

from ottla.log.model import BrokerId
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.nodes import DescribeNodeRequest, DescribeNodeResponse
from ottla.protocol.requests import Request, Response
from ottla.protocol.security.refusals import permission_refusal
from ottla.raft.metadata.image import Broker, MetadataImage
from ottla.raft.metadata.security.decisions import CLUSTER
from ottla.raft.peers.session import BodyTooLarge, read_body
from ottla.wire.tls import WORKER_URI

from ..security.access import ANONYMOUS, Caller
from ..tls.certificates import Certificates, OwnCertificate
from ..tls.issue import NotIssued
from .authentication import is_ip_address
from .problem import invalid_request, problem

log = structlog.get_logger(__name__)

LOOPBACK = frozenset({"localhost", "127.0.0.1", "::1"})
BODY_BYTES_MAX = 16 << 10
BODY_S, LOOK_UP_S = 10.0, 2.0
WAITING_MAX = 32
"""Limit of the waiting requests. Each certificate takes a process for half a second, one after the other."""
_HOST = re.compile(r"[a-z0-9_-]+(\.[a-z0-9_-]+)*", re.ASCII)

SendToBroker = Callable[[BrokerId, Request, float], Awaitable[Response | None]]


class _Wanted(msgspec.Struct, forbid_unknown_fields=True):
    """A certificate request. ``public_key`` is a key of the curve P-256, as PEM."""

    group: Annotated[str, msgspec.Meta(min_length=1, max_length=1_024)]
    public_key: Annotated[str, msgspec.Meta(max_length=1_024)]
    names: Annotated[list[Annotated[str, msgspec.Meta(max_length=253)]], msgspec.Meta(max_length=16)] = []


class NodeNames(NamedTuple):
    """The host names of all nodes. ``silent`` has the IP addresses of nodes whose certificates' names are unknown."""

    names: Collection[str]
    silent: Collection[str] = ()


def canonical(name: str) -> str:
    """Normalize a host name or an IP address, so that equivalent spellings compare equal."""
    name = name.lower().rstrip(".")
    try:
        address = ipaddress.ip_address(name.partition("%")[0])
    except ValueError:
        return name
    return str(getattr(address, "ipv4_mapped", None) or address)


async def addresses_of(name: str) -> set[str]:
    """Return the IP addresses to which a name resolves on this node."""
    if is_ip_address(name):
        return {name}
    try:
        async with asyncio.timeout(LOOK_UP_S):
            found = await asyncio.get_running_loop().getaddrinfo(name, None, type=socket.SOCK_STREAM)
    except OSError, TimeoutError, UnicodeError:
        return set()
    return {canonical(str(each[4][0])) for each in found}


async def name_error(name: str, source: str, nodes: NodeNames, *, is_admin: bool) -> str | None:
    """Return why the certificate of a worker at the address ``source`` must not include ``name``, or None."""
    if name in LOOPBACK:
        return None
    if not is_ip_address(name) and not _HOST.fullmatch(name):
        return "it is not a host name"
    if name in nodes.names or f"*.{name.partition('.')[2]}" in nodes.names:
        return "it is the name of a node"
    if source in nodes.silent:
        return "it may be the name of a node that does not answer"
    if not is_admin and source not in await addresses_of(name):
        return f"it does not resolve to {source}, and the user may not alter the cluster"
    return None


class WorkerCertificates:
    """The HTTP handler that issues TLS certificates to Connect and Streams workers."""

    def __init__(self) -> None:
        self._turn = asyncio.Lock()
        self._waiting = 0
        self._seen: dict[BrokerId, tuple[str, ...]] = {}  # the names in the certificates of nodes

    async def issue(
        self,
        request: web.Request,
        caller: Caller,
        certificates: Certificates | None,
        image: MetadataImage,
        send: SendToBroker,
    ) -> web.Response:
        """Respond with a certificate for the worker's public key. ``send`` sends a request to another node."""
        try:
            async with asyncio.timeout(BODY_S):
                wanted = msgspec.json.decode(await read_body(request.content, BODY_BYTES_MAX), type=_Wanted)
        except (BodyTooLarge, TimeoutError, msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
            reason = f"the body is not a certificate request: {str(error) or 'reading it timed out'}"
            return invalid_request(reason)
        if (refusal := _refusal(caller, wanted.group)) is not None:
            return refusal
        if certificates is None or not isinstance(certificates.source, OwnCertificate) or image.security.mode == "open":
            hint = "It does after: ottla secure. With certificates of your own CA, workers need --tls-cert."
            return problem(404, "OTTLA-NO-CA", "this cluster issues no certificates", hint=hint)
        own, source = certificates.now, certificates.source
        if own is None or own.ca is None or self._waiting >= WAITING_MAX:
            return problem(503, "OTTLA-NOT-READY", "this node cannot issue a certificate now", retriable=True)
        self._waiting += 1
        try:
            names, refused = await _validate_names(wanted.names, caller, await self._node_names(own.names, image, send))
            uri = f"{WORKER_URI}{image.cluster_id}:{quote(wanted.group, safe='')}"
            async with self._turn:
                issued = await asyncio.to_thread(source.certify_worker, wanted.public_key, names, uri)
        except NotIssued as error:
            return problem(400 if error.is_bad_key else 503, "OTTLA-BAD-CERTIFICATE", f"no certificate: {error}")
        finally:
            self._waiting -= 1
        if (refusal := _refusal(caller, wanted.group)) is not None:  # it has waited
            return refusal
        log.info("tls.worker_certified", principal=caller.principal, host=caller.host, group=wanted.group, names=names)
        response = {"certificate": issued, "ca": own.ca.decode(), "uri": uri, "names": names, "refused": refused}
        return web.json_response(response, headers={"Cache-Control": "no-store"})

    async def _node_names(self, own: Iterable[str], image: MetadataImage, send: SendToBroker) -> NodeNames:
        async def silent_addresses(broker: Broker) -> set[str]:
            response = None if broker.fenced else await send(broker.broker_id, DescribeNodeRequest(), LOOK_UP_S)
            if isinstance(response, DescribeNodeResponse) and response.tls is not None and response.tls.names:
                self._seen[broker.broker_id] = response.tls.names
            return set() if broker.broker_id in self._seen else await addresses_of(canonical(broker.host))

        brokers = list(image.brokers.values())
        silent = await asyncio.gather(*map(silent_addresses, brokers))
        names = [*own]
        for broker in brokers:
            names += (broker.host, *(each.host for each in broker.listeners), *self._seen.get(broker.broker_id, ()))
        return NodeNames(set(map(canonical, names)), set().union(*silent))


def _refusal(caller: Caller, group: str) -> web.Response | None:
    if caller.is_permitted("read", "group", group):
        return None
    code = ErrorCode.GROUP_AUTHORIZATION_FAILED.stable_code
    return problem(403, code, *permission_refusal(caller.principal, "read", "group", group))


async def _validate_names(wanted: Iterable[str], caller: Caller, nodes: NodeNames) -> tuple[list[str], dict[str, str]]:
    """Return the names for the certificate, and the reason for each wanted name that is refused."""
    source, requested = canonical(caller.host), set(map(canonical, wanted))
    is_admin = caller.principal != ANONYMOUS and caller.is_allowed("alter", "cluster", CLUSTER, caller.host)
    names = sorted({*LOOPBACK, source, *requested})
    reasons = await asyncio.gather(*(name_error(name, source, nodes, is_admin=is_admin) for name in names))
    refused = {name: reason for name, reason in zip(names, reasons, strict=True) if reason is not None}
    return [name for name in names if name not in refused], {name: refused[name] for name in requested & refused.keys()}
