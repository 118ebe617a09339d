"""Runs a command's SDK calls: connecting to ``--servers``, permission checks, hints for errors, and signals."""

import asyncio
import logging
import os
import signal
import threading
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from types import FrameType
from typing import TYPE_CHECKING, Any, TypeVar

from ottla.client.cluster.grants import Need, grants_hint, refused_need
from ottla.client.errors import (
    AuthenticationFailed,
    ConnectFailed,
    NotAuthorized,
    OttlaError,
    RecordTooLarge,
    TopicNotFound,
)
from ottla.common.command_errors import SUPER_USER_HINT
from ottla.common.messages import eprint
from ottla.common.reasons import Reason, reason_of
from ottla.protocol.error_codes import ErrorCode

from . import end_at_once
from .signals import clean_up_on_ctrl_c
from .target import TARGET, unreachable_hint

if TYPE_CHECKING:
    from ottla.client.admin import ClusterDescription
    from ottla.client.client import Client
    from ottla.protocol.security.requests import Operation, ResourceType

T = TypeVar("T")

TLS_HINTS: dict[Reason | None, str] = {
    Reason.UNTRUSTED_CA: "Log in, which gets the cluster's CA: ottla login {server}. Or name the file: --ca FILE",
    Reason.WRONG_HOST_NAME: "Use a name that `ottla cert show` lists, or add this one to the node's tls.names.",
    Reason.CERTIFICATE_REFUSED: (
        "If the nodes have your own CA (--tls-ca), the certificate must come from that CA. "
        "Otherwise create another one: ottla cert client USER --secret-file FILE"
    ),
    Reason.TLS_REQUIRED: "Log in once: ottla login {server}. Or name the file of the cluster's CA: --ca FILE",
    Reason.TLS_UNAVAILABLE: "Leave --ca out, or enable TLS: ottla secure",
}
"""Hints for failed connections."""


def with_client(
    servers: str,
    work: "Callable[[Client], Awaitable[T]]",
    *,
    is_removal: bool = False,
    secret_file: Path | None = None,
    login: tuple[str, str] | None = None,
    needs: Sequence[Need] = (),
    follows: bool = False,
) -> T:
    """Run ``work`` with a connected client, and close the client. Raises ConnectFailed if no node responds.

    With the cluster's secret in ``secret_file``, the client may do everything. ``login`` has a user and a password that
    replace the command's own login. ``needs`` are checked first, so that one refusal names all that is missing.
    Only a command that ``follows`` moves to a new primary, or accepts the addresses of two sites.

    The hints of errors name commands and options instead of the SDK's methods. With ``is_removal``, the hint for a
    missing topic does not suggest to create it.
    """
    target = TARGET.get()

    async def run() -> T:
        from ottla.client.administration.permissions import require_all
        from ottla.client.client import connect

        user, password = (login or (None, None)) if secret_file is None else owner_login(secret_file)
        client = connect(servers, user=user, password=password)
        client.cluster.follows = follows
        async with client:
            if target is not None and target.servers == servers and client.cluster.latest is not None:
                target.cluster_id = client.cluster.latest.cluster_id
            await require_all(client.cluster, "this command", needs)
            return await work(client)

    try:
        with advised(servers, is_removal):
            return run_async(run())
    except AuthenticationFailed as error:
        if secret_file is not None:
            error.args = (f"{secret_file} does not have the secret of this cluster.",)
            error.hint = "Use an exact copy of the nodes' file: a byte-order mark counts, too."
        raise


async def describe_cluster(client: "Client") -> "ClusterDescription":
    """Describe all nodes. If a node denies access, raise NotAuthorized rather than report it as unreachable."""
    cluster = await client.admin.describe_cluster()
    for node in cluster.nodes:
        if node.refused:
            raise NotAuthorized(ErrorCode.CLUSTER_AUTHORIZATION_FAILED, node.problem or "", node.info)
    return cluster


async def require_permission(
    client: "Client", operation: "Operation", resource: "ResourceType", name: str = "*"
) -> None:
    """Raise NotAuthorized unless the user has a permission, by default on all resources of the type.

    Lists omit what the user may not see, so a conclusion about all topics needs this check.
    """
    from ottla.client.administration.permissions import check_permission

    await check_permission(client.cluster, operation, resource, name)


async def missing_permission(client: "Client", operation: "Operation", resource: "ResourceType") -> OttlaError | None:
    """Like ``require_permission``, but return the error with its hint instead of raising it. None if allowed."""
    try:
        await require_permission(client, operation, resource)
    except NotAuthorized as error:
        error.hint = advise(error, "") or ""
        return error
    return None


def read_secret(secret_file: Path) -> bytes:
    """Return the cluster's secret from its file, without surrounding white space. Raises OttlaError."""
    try:
        return secret_file.read_bytes().strip()
    except OSError as error:
        raise OttlaError(f"{secret_file} cannot be read: {error.strerror}.", code="OTTLA-SECRET-UNREADABLE") from error


def owner_login(secret_file: Path) -> tuple[str, str]:
    """Return the user name and password for logging in with the cluster's secret. Raises OttlaError."""
    from ottla.protocol.security.scram import SECRET_OWNER, password_of_secret

    if not (secret := read_secret(secret_file)):
        raise OttlaError(f"{secret_file} is empty.", code="OTTLA-SECRET-TOO-SHORT")
    return SECRET_OWNER, password_of_secret(secret)


@contextmanager
def advised(servers: str, is_removal: bool = False) -> Iterator[None]:
    """Replace the hint of an OttlaError from the block by one that names commands and options: see ``advise``."""
    try:
        yield
    except OttlaError as error:
        error.hint = advise(error, servers, is_removal) or error.hint
        raise


def advise(error: OttlaError, servers: str, is_removal: bool = False) -> str | None:
    """Return a hint that names the command to type next, or None if the SDK's own hint is as good."""
    if isinstance(error, ConnectFailed):
        return _connection_hint(error, servers)
    if error.reason is Reason.CERTIFICATE_REQUIRED:
        return None
    if isinstance(error, AuthenticationFailed) and os.environ.get("OTTLA_CERT"):
        return (
            "Nodes ask HTTP clients for a certificate only with --set tls.client.auth=optional. "
            "Or log in with --user or --token-file."
        )
    if isinstance(error, AuthenticationFailed):
        return (
            "Log in with --user NAME --password-file FILE, with --token-file FILE, "
            f"or once with: ottla login {servers.partition(',')[0].strip()}"
        )
    if isinstance(error, NotAuthorized) and error.hint:
        return error.hint
    if isinstance(error, NotAuthorized) and error.operation:
        if error.operation == "cluster-action":  # it gives all records and the keys of all passwords
            return SUPER_USER_HINT
        hint = grants_hint(error, [refused_need(error)])
        is_all = (error.operation, error.resource) == ("alter", "cluster")
        return f"Ask a super user: that permission lets a user grant itself all others. {hint}" if is_all else hint
    if isinstance(error, RecordTooLarge):
        return "Compress or split the record, or raise the limit: ottla topic set TOPIC max.message.bytes=N"
    if isinstance(error, TopicNotFound) and error.reason is Reason.NO_SUCH_TOPIC:
        if is_removal:
            return "List all topics: ottla topic ls"
        return f"Create it: ottla topic create {error.facts['topic']}, or list all topics: ottla topic ls"
    return None


def _connection_hint(error: ConnectFailed, servers: str) -> str:
    if Reason.NOT_READY in map(reason_of, error.infos.values()):
        return (
            "The node runs, but is not ready yet. Its log names the reason. "
            f"See when it is ready: ottla health --servers {servers}"
        )
    if hint := _saved_login_hint(error):
        return hint
    for address, info in error.infos.items():
        if (reason := reason_of(info)) is Reason.WRONG_PORT:
            return f"Use --servers {address.rpartition(':')[0]}:{info.facts['http_port']}"
        if reason in TLS_HINTS:
            return TLS_HINTS[reason].format(server=address)
    return unreachable_hint(servers)


def _saved_login_hint(error: ConnectFailed) -> str | None:
    """Return a hint if the connection failed on a saved login's TLS settings, which may be for an earlier cluster."""
    from ottla.client.cluster.login import logins_file, read_logins

    for address, info in () if os.environ.get("OTTLA_CA") else error.infos.items():
        is_plain, path = reason_of(info) is Reason.TLS_UNAVAILABLE, logins_file()
        if not is_plain and reason_of(info) is not Reason.UNTRUSTED_CA:
            continue
        if any(login.ca is not None and address in login.servers for login in read_logins(path)):
            cause = "requires TLS" if is_plain else "has another CA"
            remedy = f"remove it: ottla logout {address}" if is_plain else f"replace it: ottla login {address}"
            return f"Your saved login for {address} in {path} {cause}. If this is a new cluster, {remedy}"
    return None


def run_async[T](main: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine in a new event loop, which is uvloop's if that is installed.

    SIGTERM and SIGHUP cancel it, as Ctrl-C does, so that a consumer commits and leaves its group. They then end the
    process with the exit code that shells expect.
    """
    try:
        import uvloop
    except ImportError:
        run: Callable[[Coroutine[Any, Any, T]], T] = asyncio.run
    else:
        run = uvloop.run
    received: list[int] = []
    is_main = threading.current_thread() is threading.main_thread()
    handled = [each for each in (signal.SIGTERM, signal.SIGHUP) if is_main and signal.getsignal(each) is signal.SIG_DFL]
    clean_up_on_ctrl_c()
    try:
        return run(_cancelled_by_signals(main, handled, received))
    except asyncio.CancelledError:
        if received:
            raise SystemExit(128 + received[0]) from None
        raise
    finally:
        for number in () if received else handled:  # uvloop leaves a handler behind that ignores the signal
            signal.signal(number, signal.SIG_DFL)


async def announcing_stop[T](worker: Awaitable[T]) -> T:
    """Await a worker that is slow to stop. The first Ctrl-C cancels it and says so; a second ends the process."""
    loop, cancel = asyncio.get_running_loop(), signal.getsignal(signal.SIGINT)
    if not callable(cancel) or threading.current_thread() is not threading.main_thread():
        return await worker
    client_log = logging.getLogger("ottla.client")

    def promises_no_retry(record: logging.LogRecord) -> bool:
        return not getattr(record, "keeps_trying", False)

    def stop(number: int, frame: FrameType | None) -> None:
        signal.signal(signal.SIGINT, end_at_once)
        client_log.addFilter(promises_no_retry)
        loop.call_soon_threadsafe(eprint, "Stopping. Press Ctrl-C again to end at once.")
        cancel(number, frame)

    signal.signal(signal.SIGINT, stop)
    try:
        return await worker
    finally:
        signal.signal(signal.SIGINT, cancel)
        client_log.removeFilter(promises_no_retry)


async def _cancelled_by_signals[T](
    main: Coroutine[Any, Any, T], handled: list[signal.Signals], received: list[int]
) -> T:
    loop, task = asyncio.get_running_loop(), asyncio.current_task()
    assert task is not None

    def end(number: signal.Signals) -> None:
        if not received:
            received.append(number)
            task.cancel()
        elif number is signal.SIGTERM:  # SIGHUP may come from both the shell and the kernel
            os._exit(128 + number)

    for number in handled:
        loop.add_signal_handler(number, end, number)
    return await main
