"""Authenticates and authorizes each HTTP request, and protects browsers against cross-site requests."""

import asyncio
import ipaddress
from collections.abc import Awaitable, Callable, Sequence
from contextvars import ContextVar
from functools import partial
from typing import Annotated, Any, NamedTuple

import msgspec
from aiohttp import web
from aiohttp.typedefs import Handler

from ottla.common.errors import OttlaError
from ottla.common.reasons import ErrorInfo, Reason
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.error_info import problem_headers
from ottla.protocol.frames import STREAM_PATH
from ottla.protocol.security.refusals import CERTIFICATE_HINT, CERTIFICATE_REQUIRED, permission_refusal
from ottla.protocol.security.requests import CLUSTER
from ottla.protocol.security.scram import SECRET_OWNER
from ottla.raft.consensus.transport import RAFT_PATH
from ottla.raft.metadata.image import Operation, ResourceType
from ottla.raft.peers.session import BodyTooLarge, read_body
from ottla.wire.tls import certified_user

from ..api.security.authorization import ERRORS
from ..metrics.clients import OpenConnection
from ..metrics.request_timing import current_timing
from ..security.access import ANONYMOUS, SDK, Caller
from ..security.accounts import LoginFailed
from ..security.http_logins import HINT, HttpLogins, UsersNotLoaded
from ..security.plain import TooManyLogins
from ..security.tokens import CONSOLE_LIFE_MS
from ..security.trial import TEXT_MAX
from .problem import invalid_request, problem
from .route_table import CHANGE_ACCESS, ROUTES, RouteProtection

# --- Cross-site requests and DNS rebinding ----------------------------------------------------------------------------
# A foreign web page can make a browser send requests to a node that only this browser can reach. It can also point a
# host name of its own at the node's address, so that the browser lets it read the responses.

_SAFE = ("GET", "HEAD", "OPTIONS")
_PRIVATE = (".localhost", ".local", ".internal", ".lan", ".home.arpa", ".svc", ".test")
"""Names with these endings exist in local networks only."""


def refuse_other_pages(request: web.Request) -> web.Response | None:
    """Guard against CSRF: return a 403 response if a web page of another origin sends a modifying request."""
    if request.method in _SAFE:
        return None
    site = request.headers.get("Sec-Fetch-Site")
    if site is None:  # browsers send it only to TLS and to their own machine
        origin = request.headers.get("Origin")
        is_own = origin is None or origin.partition("://")[2].lower() == request.host.lower()
    else:
        is_own = site in ("same-origin", "none")
    if is_own:
        return None
    detail = "a web page of another origin sent this request"
    return problem(403, "OTTLA-FOREIGN-PAGE", detail, hint="Send it from a program, or use the node's own console.")


def refuse_other_names(request: web.Request, advertised: Sequence[str]) -> web.Response | None:
    """Guard against DNS rebinding: return a 421 response if an anonymous browser uses a foreign host name."""
    if not request.headers.get("User-Agent", "").startswith("Mozilla/") or "Authorization" in request.headers:
        return None
    host = request.url.host or ""
    if host.lower() in map(str.lower, advertised) or _is_local(host.lower().rstrip(".")):
        return None
    return problem(
        421,
        "OTTLA-UNKNOWN-HOST",
        f"browsers that have not logged in cannot reach this node as {host}",
        hint="Open it by its IP address or its advertised name, or turn security on: ottla secure on.",
    )


def _is_local(host: str) -> bool:
    return "." not in host or host.endswith(_PRIVATE) or is_ip_address(host)


def is_ip_address(host: str) -> bool:
    """Return whether ``host`` is an IPv4 or IPv6 address, as opposed to a host name."""
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


# --- Authentication middleware ----------------------------------------------------------------------------------------

_caller: ContextVar[Caller] = ContextVar("caller")
EndStream = Callable[[OttlaError], Awaitable[web.StreamResponse]]
_END_STREAM = web.RequestKey[EndStream]("end_stream")
TLS_REQUIRED = "OTTLA-TLS-REQUIRED"
FAILED = "OTTLA-AUTHENTICATION-FAILED"
NOT_LOGGED_IN = "this cluster serves only clients that log in"
SDK_HEADER = "Ottla-Client"
"""The SDK sends this header with each stream."""

LOGIN_BYTES_MAX = 64 << 10
"""Limit for the body of a client that has not logged in yet."""

_Text = Annotated[str, msgspec.Meta(max_length=8_000)]


class _Login(msgspec.Struct, forbid_unknown_fields=True):
    """A step of a SCRAM login: the client's ``first`` message, or its ``last`` one together with the first."""

    first: _Text
    made_ms: Annotated[int, msgspec.Meta(ge=0, le=2**62)] = 0
    last: _Text = ""


def current_caller() -> Caller:
    """Return who sent the request that is being handled."""
    return _caller.get()


def when_revoked(request: web.Request, end: EndStream) -> None:
    """Register ``end``, which finishes a request's streamed response if the caller loses its login or permission."""
    request[_END_STREAM] = end


class _Revoked(OttlaError):
    """The caller's permission was revoked while its request was in flight."""


def _authorize(request: web.Request, caller: Caller, resources: tuple[ResourceType, ...]) -> None:
    if caller.has_ended:
        raise _Revoked("the login of this request is no longer valid.", code=FAILED, hint=HINT)
    for resource in resources:
        if not caller.is_permitted("read", resource, name := request.match_info[resource]):
            message, info = permission_refusal(caller.principal, "read", resource, name)
            raise _Revoked(f"{message}.", code=ERRORS[resource].stable_code, info=info)


async def _deliver(
    handler: Handler, caller: Caller, resources: tuple[ResourceType, ...], request: web.Request
) -> web.StreamResponse:
    """Handle a request that delivers records, for as long as the caller may read them."""
    try:
        with caller.while_authorized(partial(_authorize, request, caller, resources)):
            return await handler(request)
    except _Revoked as error:
        if _END_STREAM in request:
            return await request[_END_STREAM](error)
        if request.writer.output_size and request.transport is not None:
            request.transport.abort()  # the response has begun
        raise


class _Open(NamedTuple):
    """A request that is being handled."""

    request: web.Request
    caller: Caller
    was_checked: bool
    begun_s: float


class AuthMiddleware:
    """Middleware that authenticates and authorizes HTTP requests.

    The body of a login must arrive within ``login_s``. ``hosts`` are the node's advertised names.
    """

    def __init__(
        self, logins: HttpLogins, login_s: float, hosts: Sequence[str], requires_certificates: Callable[[], bool]
    ) -> None:
        self._requires_certificates = requires_certificates
        self._logins = logins
        self._hosts = hosts
        self._login_s = login_s
        self._open: dict[int, _Open] = {}  # by the request's id

    @web.middleware
    async def handle(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        resource = request.match_info.route.resource
        if resource is None:  # there is no such path, or no such method
            return await handler(request)
        method = "GET" if request.method == "HEAD" else request.method
        route = ROUTES[method, resource.canonical]
        rule = route.protection
        if rule is RouteProtection.PUBLIC or rule is RouteProtection.BOOTSTRAP:
            return await handler(request)
        if self._logins.access.is_exposed(request.remote or "", has_tls=request.secure):
            return _tls_required()
        if rule is RouteProtection.PROOF:
            return await self._handle_node(request, handler)
        foreign = refuse_other_pages(request)
        if foreign is not None:
            return foreign
        if self._lacks_certificate(request):
            return _certificate_required(request)
        try:
            caller = await self._logins.caller(
                request.headers.get("Authorization"),
                request.remote or "",
                _program(request),
                has_tls=request.secure,
                certified=certified_user(request.transport),
            )
        except (TooManyLogins, UsersNotLoaded) as error:
            return _try_later(error)
        except LoginFailed as failed:
            return _unauthorized(request, str(failed))
        if (timing := current_timing()) is not None:
            timing.client = caller
        refusal = self._refuse_unauthenticated(request, caller, resource.canonical)
        if refusal is None and not isinstance(rule, RouteProtection):
            refusal = self._refuse_unauthorized(caller, rule.operation)
        if refusal is not None:
            return refusal
        _caller.set(caller)
        if resources := route.delivers:
            handler = partial(_deliver, handler, caller, resources)
        return await self._handle(request, caller, handler)

    def _lacks_certificate(self, request: web.Request) -> bool:
        """Return whether a client lacks a required certificate. Nodes, which log in with the secret, need none."""
        if not self._requires_certificates() or request.transport is None or not request.secure:
            return False
        is_node = self._logins.is_of_secret_owner(request.headers.get("Authorization", ""))
        return not (is_node or request.transport.get_extra_info("peercert"))

    def _refuse_unauthenticated(self, request: web.Request, caller: Caller, route: str) -> web.StreamResponse | None:
        """Return an error response if the caller must log in first, or None to let the request through.

        If the cluster demands no login, this applies the check against DNS rebinding instead.
        """
        if not caller.must_log_in:
            return None if caller.is_checked else refuse_other_names(request, self._hosts)
        return _unauthorized(request, NOT_LOGGED_IN, info=ErrorInfo(Reason.LOGIN_REQUIRED))

    @staticmethod
    def _refuse_unauthorized(caller: Caller, operation: Operation) -> web.StreamResponse | None:
        if caller.mode == "trial":
            caller.note_login()
        if caller.is_permitted(operation, "cluster", CLUSTER):
            return None
        code = ErrorCode.CLUSTER_AUTHORIZATION_FAILED.stable_code
        return problem(403, code, *permission_refusal(caller.principal, operation, "cluster", CLUSTER))

    async def _handle_node(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        """Handle a request on a route between nodes. The handler itself checks that the sender is a node."""
        # Also on loopback. A voter that has missed the change of the mode learns from this refusal that it needs
        # a certificate. Until then it cannot catch up, since the leader connects to it only by TLS.
        if request.path == RAFT_PATH and self._logins.access.needs_tls and not request.secure:
            return _tls_required()
        return await self._handle(
            request, self._logins.node(host=request.remote or "", has_tls=request.secure), handler
        )

    async def _handle(self, request: web.Request, caller: Caller, handler: Handler) -> web.StreamResponse:
        self._open[id(request)] = _Open(request, caller, caller.is_checked, asyncio.get_running_loop().time())
        timer = self._when_expired(request, caller)
        try:
            return await handler(request)
        finally:
            if timer is not None:
                timer.cancel()
            del self._open[id(request)]

    def _when_expired(self, request: web.Request, caller: Caller) -> asyncio.TimerHandle | None:
        """Start a timer that aborts a long-running request, such as an event stream, when its token expires."""
        left_s = self._logins.left_s(caller.login)
        if left_s is None or request.path == STREAM_PATH or request.transport is None:
            return None
        return asyncio.get_running_loop().call_later(left_s, request.transport.abort)

    def connections(self) -> list[OpenConnection]:
        """Return the connections on which a request of an HTTP client is in flight."""
        return [
            OpenConnection(caller.port, caller.principal, "", caller.program, request.transport, begun_s)
            for request, caller, _, begun_s in self._open.values()
            if request.transport is not None and caller.port == "http" and not request.path.startswith("/internal/")
        ]

    def security_changed(self) -> None:
        """End the requests of callers who must log in again after a change of users, ACLs, tokens or security mode."""
        for request, caller, was_checked, _ in list(self._open.values()):
            if request.method != "GET" and request.path.startswith(CHANGE_ACCESS) and request.content.is_eof():
                continue  # it may have made the change, and needs its response
            ended = caller.has_ended or (caller.is_checked and not was_checked)
            if caller.has_ended and _END_STREAM in request:
                continue  # ``_deliver`` ends it with an event that says why
            if ended and request.path != STREAM_PATH and request.transport is not None:
                request.transport.abort()

    async def open_session(self, request: web.Request) -> web.Response:
        """Return a token for the console to a client that has sent its password."""
        login = current_caller().login
        if login is None or not login.by_password:
            return _unauthorized(request, "the user or the password is missing or wrong")
        response = {"token": self._logins.console_token(login), "expires_s": CONSOLE_LIFE_MS // 1000}
        return web.json_response(response, headers={"Cache-Control": "no-store"})

    async def log_in(self, request: web.Request, brokers: Callable[[], Awaitable[object]]) -> web.Response:
        """Handle one message of a SCRAM login. A client that succeeds may ask for the metadata of ``brokers`` too."""
        if self._logins.access.is_exposed(request.remote or "", has_tls=request.secure):
            return _tls_required()
        try:
            async with asyncio.timeout(self._login_s):
                body = await read_body(request.content, LOGIN_BYTES_MAX)
            sent = msgspec.json.decode(body, type=_Login)
        except (BodyTooLarge, TimeoutError) as error:
            response = invalid_request(
                f"the body is not a valid login: {str(error) or 'reading it timed out'}", hint=""
            )
            response.force_close()
            return response
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
            return invalid_request(f"the body is not a valid login: {error}")
        if self._lacks_certificate(request) and not sent.first.startswith(f"n,,n={SECRET_OWNER},"):
            return _certificate_required(request)
        try:
            if sent.last:
                proved = await self._logins.prove(sent.first, sent.made_ms, sent.last, request.remote or "")
                reply: dict[str, object] = {"last": proved.text, "token": proved.token}
                if "metadata" in request.query:
                    reply["metadata"] = await brokers()
            else:
                challenge = self._logins.challenge(sent.first)
                reply = {"first": challenge.text, "made_ms": challenge.made_ms}
        except (TooManyLogins, UsersNotLoaded) as error:
            return _try_later(error)
        except LoginFailed as failed:
            return _unauthorized(request, str(failed))
        headers = {"Cache-Control": "no-store"}
        return web.Response(body=msgspec.json.encode(reply), content_type="application/json", headers=headers)


def _try_later(error: TooManyLogins | UsersNotLoaded) -> web.Response:
    code = "OTTLA-TOO-MANY-LOGINS" if isinstance(error, TooManyLogins) else "OTTLA-NOT-READY"
    return problem(503, code, str(error), retriable=True)


def _tls_required() -> web.Response:
    reason, info = "this cluster accepts only TLS from other machines", ErrorInfo(Reason.TLS_REQUIRED)
    response = problem(403, TLS_REQUIRED, reason, info, hint="Use https, and the cluster's CA: ottla cert ca")
    response.headers.update(problem_headers(reason, info))
    response.force_close()
    return response


def _certificate_required(request: web.Request) -> web.Response:
    response = _unauthorized(request, CERTIFICATE_REQUIRED, CERTIFICATE_HINT, ErrorInfo(Reason.CERTIFICATE_REQUIRED))
    del response.headers["WWW-Authenticate"]  # a password would not help
    return response


def _program(request: web.Request) -> str:
    version = request.headers.get(SDK_HEADER)
    return (request.headers.get("User-Agent", "") if version is None else SDK + version)[:TEXT_MAX]


def _unauthorized(request: web.Request, reason: str, hint: str = HINT, info: ErrorInfo | None = None) -> web.Response:
    response = problem(401, FAILED, reason, info, hint=hint)
    response.headers.update(problem_headers(reason, info))
    prompts_browser = "Sec-Fetch-Mode" not in request.headers  # otherwise a page shows its own form
    response.headers["WWW-Authenticate"] = 'Basic realm="ottla"' if prompts_browser else 'Bearer realm="ottla"'
    return response


# --- Session ----------------------------------------------------------------------------------------------------------
# Reports a caller's identity and permissions. Other programs use this to authorize their own callers.


def show_session(caller: Caller, request: web.Request, cluster: str) -> web.Response:
    """Return the caller's user and roles, and the cluster's name and security mode.

    If the query has ``operation`` and ``resource``, such as ``read`` and ``topic:orders``, then ``allowed`` says
    whether the caller has this permission from the IP address ``host``, by default its own. With ``any=true``, any
    resource of that type is enough. ``tls_required`` means that the cluster refuses plain text from other machines.
    """
    user = None if caller.principal == ANONYMOUS else caller.principal.removeprefix("User:")
    session: dict[str, Any] = {"user": user, "roles": sorted(caller.roles), "mode": caller.mode, "cluster": cluster}
    if caller.cluster_needs_tls:
        session["tls_required"] = True
    if "operation" in request.query:
        kind, _, name = request.query.get("resource", "").partition(":")
        try:
            operation: Any = msgspec.convert(request.query["operation"], Operation)
            resource: Any = msgspec.convert(kind, ResourceType)
        except msgspec.ValidationError as error:
            return invalid_request(f"the permission is not valid: {error}")
        host = request.query.get("host", caller.host)
        if request.query.get("any") == "true":
            session["allowed"] = caller.is_allowed_with_any(operation, resource)
        else:
            session["allowed"] = caller.is_allowed(operation, resource, CLUSTER if kind == "cluster" else name, host)
    return web.json_response(session, headers={"Cache-Control": "no-store"})
