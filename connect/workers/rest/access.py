"""Access control of a Connect worker's REST API: who may call it, and which code and files a connector may use.

A connector can run code and read files, so unauthenticated callers must not create one.
"""

import hmac
import re
from base64 import b64decode
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from pathlib import Path
from shlex import quote

from aiohttp import web
from aiohttp.typedefs import Handler, Middleware

from ottla.client import AuthenticationFailed, ConfigError, NotAuthorized, OttlaError
from ottla.client.spi.cluster import grants_hint, refused_need
from ottla.client.spi.http import TLS_REQUIRED, HttpAuthenticator, is_loopback, while_authorized

from ...configuration import installed_connectors
from ...secrets import REFERENCE
from ...tasks.audit import rest_caller
from ..groups import WorkerGroup, grant_warning, group_of
from ..properties import OF_KAFKA, Properties, full_class, use_of
from .problems import RestError
from .route_table import ROUTES, Needs, Route

SECRET_BYTES_MIN = 16
LOGIN_HINT = "Send the secret as the password (curl -u :SECRET), or a token of a user."
READING = ("GET", "HEAD")


def read_secret(host: str, file: str | None) -> str | None:
    """Read the REST port's secret from ``file``. Only a loopback ``host`` may have none. Raises OttlaError."""
    if file is None:
        if is_loopback(host):
            return None
        raise OttlaError(
            f"{host} can be reached from the network, where anybody could run connectors.",
            code="OTTLA-INSECURE",
            hint="Protect it with --secret-file FILE, or listen on 127.0.0.1.",
        )
    try:
        secret = Path(file).read_text().strip()
    except OSError as error:
        raise OttlaError(f"{file} cannot be read: {error.strerror}.", code="OTTLA-SECRET-UNREADABLE") from error
    if len(secret) < SECRET_BYTES_MIN:
        raise OttlaError(f"{file} has fewer than {SECRET_BYTES_MIN} bytes.", code="OTTLA-SECRET-TOO-SHORT")
    return secret


Permission = tuple[str, str]
"""An operation and a resource."""
ADMINISTRATION, MONITORING = ("alter", "cluster"), ("describe", "cluster")
"""The permissions of administrators and monitors. The first allows everything, since it can grant any other."""


def _route_of(request: web.Request) -> Route | None:
    resource = request.match_info.route.resource
    return (
        None
        if resource is None
        else ROUTES.get(("GET" if request.method in READING else request.method, resource.canonical))
    )


class _Access:
    """The permissions of one request's caller."""

    def __init__(self, request: web.Request, authenticator: HttpAuthenticator, *, needs_login: bool) -> None:
        self._request, self._authenticator, self._needs_login = request, authenticator, needs_login
        self.is_monitor = False

    async def require_any(self, *permissions: Permission) -> Permission:
        """Return the first permission that the caller has. Raises the errors of ``HttpAuthenticator.check``."""
        request, refusals = self._request, []
        header, host = request.headers.get("authorization"), request.remote or ""
        for permission in permissions:
            try:
                caller = await self._authenticator.check(
                    header, host, *permission, is_strict=self._needs_login, has_tls=request.secure
                )
            except NotAuthorized as error:
                refusals.append(error)
                continue
            if self._needs_login and caller.user is None:
                raise AuthenticationFailed("The secret is missing or wrong")
            if caller.user is not None and rest_caller.get() is not None:
                rest_caller.set((caller.user, host))
            return permission
        raise refusals[0]

    async def authorize(self, group: WorkerGroup) -> None:
        """Require ``read`` on the group's config topic, and for a change also ``write``. Administrators always pass.

        The permission MONITORING is enough to read MONITOR routes without ``expand=info``; that sets ``is_monitor``.
        """
        request = self._request
        route = _route_of(request)
        needs = route.needs if route else Needs.READ if request.method in READING else Needs.WRITE
        others = [MONITORING] if needs is Needs.MONITOR and "info" not in request.query.getall("expand", ()) else []
        if needs is Needs.WRITE:
            await self.require_any(("write", f"topic:{group.configs}"), ADMINISTRATION)
        found = await self.require_any(("read", f"topic:{group.configs}"), ADMINISTRATION, *others)
        self.is_monitor = found == MONITORING


_access: ContextVar[_Access | None] = ContextVar("access", default=None)
"""The permissions of the current request's caller, or None if it has sent the port's secret."""


def is_monitor() -> bool:
    """Whether the caller may see only the names and states of connectors."""
    return (access := _access.get()) is not None and access.is_monitor


async def require(operation: str, resource: str) -> None:
    """Raise RestError unless the caller has this permission.

    Handlers call it before they show what the worker reads with its own login, which may have more permissions.
    """
    if (access := _access.get()) is not None:
        with _refusals():
            await access.require_any((operation, resource), ADMINISTRATION)


def guard(secret: str | None, authenticator: HttpAuthenticator, group: WorkerGroup) -> Middleware:
    """Return the middleware that requires the REST port's secret, or a login of the cluster.

    A user needs ``read`` and, for changes, ``write`` on the group's config topic. A port without a secret rejects web
    pages, and is only for programs of this machine. These need no login unless the security mode is ``on``.
    """

    @web.middleware
    async def middleware(request: web.Request, handler: Handler) -> web.StreamResponse:
        _access.set(None)
        route = _route_of(request)
        rest_caller.set(("-", request.remote or "") if route and route.is_reported else None)
        if secret is None:
            host = request.host.rpartition(":")[0] if re.search(r":\d+$", request.host) else request.host
            if "origin" in request.headers or not is_loopback(host.strip("[]")):
                raise RestError(403, "Web pages may not use this port", hint="Use it from a program, or set a secret.")
        elif hmac.compare_digest(_given(request).encode(), secret.encode()):
            return await handler(request)
        if route and route.needs is Needs.PUBLIC:
            return await handler(request)
        _access.set(access := _Access(request, authenticator, needs_login=secret is not None))
        authorize = partial(access.authorize, group)
        with _refusals():
            await authorize()
        if request.method not in READING:
            await request.read()  # this may take long, so the permission is checked again afterwards
            with _refusals():
                await authorize()
            return await handler(request)  # a change that has begun gets its real result
        with _refusals(only_of_logins=True):
            return await while_authorized(request, handler, authorize)

    return middleware


@contextmanager
def _refusals(*, only_of_logins: bool = False) -> Iterator[None]:
    """Convert failed logins and missing permissions to RestError.

    Any other OttlaError becomes a 503, since the check could not be made. With ``only_of_logins``, it propagates.
    """
    try:
        yield
    except AuthenticationFailed as error:
        raise RestError(401, str(error.args[0]), hint=LOGIN_HINT) from error
    except NotAuthorized as error:
        hint = grants_hint(error, [refused_need(error)])
        if error.resource == f"topic:{group_of().configs}":
            hint = grant_warning(group_of()) + hint
        raise RestError(403, str(error.args[0]), hint=hint, code=error.code) from error
    except OttlaError as error:
        if error.code == TLS_REQUIRED:
            raise RestError(403, str(error.args[0]), hint=error.hint, code=error.code) from error
        if only_of_logins:
            raise
        raise RestError(503, str(error.args[0]), hint="Try again soon.", code=error.code) from error


def _given(request: web.Request) -> str:
    kind, _, text = request.headers.get("authorization", "").partition(" ")
    if kind.lower() == "bearer":
        return text.strip()
    try:
        return b64decode(text).decode().partition(":")[2]
    except ValueError:
        return ""


def check_allowed(properties: Properties, allowed: Collection[str], here: Path) -> None:
    """Raise ConfigError if a connector submitted over REST uses code, files or variables outside the allowlist.

    ``allowed`` has directories, ``env:NAME``, ``module:name`` and ``command:TEXT``. The directory ``here``, in which
    the worker runs, is always allowed. ``sink_paths`` restricts further what sinks write.
    """
    check_code_allowed(properties, allowed)
    needs = [properties["python"]] if "python" in properties else []
    paths: list[str] = []
    for value in properties.values():
        needs += [f"env:{rest}" for kind, rest in REFERENCE.findall(value) if kind == "env"]
        paths += [*referenced_files(value), *local_paths(REFERENCE.sub("", value))]
    directories = [here.resolve(), *(Path(each).resolve() for each in allowed if each.startswith("/"))]
    for text in paths:
        path = (here / text).resolve()
        if not any(path.is_relative_to(directory) for directory in directories):
            needs.append(str(path))
    _require(needs, allowed)


def check_code_allowed(properties: Properties, allowed: Collection[str]) -> None:
    """Raise ConfigError if a connector submitted over REST would import or run code that is not in ``allowed``."""
    use = full_class(use_of(properties))
    needs = [] if use in OF_KAFKA or use in installed_connectors() else [use]
    # An entry without a colon is the alias of one of Kafka's transforms, which are built in.
    needs += [each.strip() for each in properties.get("transforms", "").split(",") if ":" in each]
    if use in ("singer-tap", "singer-target") and "command" in properties:
        needs.append(f"command:{properties['command']}")
    elif use == "dlt-source" and "resource" in properties:
        needs.append(properties["resource"])
    elif use == "dlt-sink" and re.search(r"[.$]", destination := properties.get("destination", "")):
        needs.append(":".join(destination.rsplit(".", 1)))  # dlt imports a dotted name, and a reference may hold one
    _require(needs, allowed)


def _require(needs: list[str], allowed: Collection[str]) -> None:
    for need in needs:
        if need not in allowed:
            hint = f"Start the workers with --allow {quote(need[:2000])}"
            raise ConfigError(f"{need:.200} may not be used from the network.", hint=hint)


def referenced_files(value: str) -> Iterator[str]:
    """Yield the files and directories from which a setting's references read secrets."""
    for kind, rest in REFERENCE.findall(value):
        location, _, name = rest.rpartition(":")
        if kind != "env":
            yield from [location, str(Path(location, name))] if kind == "dir" else [location]


def local_paths(value: str) -> Iterator[str]:
    """Yield the parts of a setting that may be paths.

    Ordinary words are yielded too. They resolve to paths within the worker's directory, which is allowed.
    """
    for part in re.split(r"[,\"\[\]{}]+", value):
        if part.strip().startswith("/"):
            yield part.strip()
        else:
            yield from map(_local_path, re.split(r"[\s=&?;]+", part))


def _local_path(text: str) -> str:
    """Return the local file path that a path or URL refers to, or "" for the URL of a remote host."""
    scheme, colon, rest = text.partition("://")
    if not colon:
        return text.removeprefix("file:")
    host, slash, path = rest.partition("/")
    return slash + path if not host or scheme == "file" else ""
