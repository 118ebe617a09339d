"""Queries a node's state with ``http.client``. This works before the node is ready, and loads faster than the SDK."""

import http.client
import json
import os
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from ottla.common.reasons import ErrorInfo, Reason

if TYPE_CHECKING:
    import ssl

PROBE_TIMEOUT_S = 1.0
SETTLED_TIMEOUT_S = 5.0
"""Longer than PROBE_TIMEOUT_S, since a node that has just founded a cluster delays ``/health/settled``."""
DIAGNOSIS_TIMEOUT_S = 10.0
"""The node waits some seconds for others that hang."""
WRONG_PORT, TLS_REQUIRED = b"OTTLA-WRONG-PORT", b"OTTLA-TLS-REQUIRED"


def get(
    host: str, port: int, path: str, timeout_s: float = PROBE_TIMEOUT_S, headers: Mapping[str, str] | None = None
) -> tuple[int, bytes] | None:
    """Return the status and body of a GET request, or None if there is no response.

    Raises OttlaError if the node's certificate is not accepted, or the node does not accept TLS.
    """
    return _get(host, port, path, timeout_s, headers, _tls_context(host, port))


def _get(
    host: str, port: int, path: str, timeout_s: float, headers: Mapping[str, str] | None, tls: "ssl.SSLContext | None"
) -> tuple[int, bytes] | None:
    if tls is None:
        connection = http.client.HTTPConnection(host, port, timeout=timeout_s)
    else:
        connection = http.client.HTTPSConnection(host, port, timeout=timeout_s, context=tls)
    try:
        connection.request("GET", path, headers=dict(headers or {}))
        response = connection.getresponse()
        return response.status, response.read()
    except (OSError, http.client.HTTPException) as error:
        _explain(host, port, error)
        return None
    finally:
        connection.close()


def _tls_context(host: str, port: int) -> "ssl.SSLContext | None":
    """Return the TLS context that the options, the environment or a saved login require, or None."""
    from ottla.client.cluster.login import saved_login
    from ottla.protocol.addresses import Address

    saved = saved_login([Address(host, port)])
    if saved is None and not os.environ.get("OTTLA_CA"):
        return None
    from ottla.client.cluster.tls import tls_context

    return tls_context(None, None, None, None if saved is None else saved.ca)


def _explain(host: str, port: int, error: BaseException) -> None:
    """Raise ConnectFailed if a request has failed because of TLS. Do nothing for other errors."""
    from ottla.client.cluster.tls import tls_failure
    from ottla.client.errors import ConnectFailed

    if (problem := tls_failure(error)) is not None:
        raise ConnectFailed([(f"{host}:{port}", problem)]) from error


def is_ready(host: str, port: int) -> bool:
    """Return whether the node serves clients."""
    response = get(host, port, "/health/ready")
    return response is not None and response[0] == 200


def is_ready_on_loopback(port: int) -> bool:
    """Return whether the local node on ``port`` is ready. Uses plain HTTP, since a starting node has no TLS yet."""
    response = _get("127.0.0.1", port, "/health/ready", PROBE_TIMEOUT_S, None, None)
    return response is not None and response[0] == 200


def why_unsettled(host: str, port: int) -> str | None:
    """Return the reason and the remedy that ``/health/settled`` gives, or None if the node is settled."""
    response = get(host, port, "/health/settled", SETTLED_TIMEOUT_S)
    if response is None:
        return "it does not answer."
    if response[0] == 200:
        return None
    try:
        problem = json.loads(response[1])
        return f"{problem['detail']}. {problem.get('hint', '')}".strip()
    except ValueError, TypeError, KeyError:  # of a proxy
        return f"it answers with the status {response[0]}."


def _login(host: str, port: int) -> dict[str, str] | None:
    """Log in with the credentials in the environment.

    Returns the Authorization header as a dict, or None if the login times out. Raises AuthenticationFailed.
    """
    import asyncio

    import aiohttp

    from ottla.client.cluster.connect_options import reach
    from ottla.client.cluster.login import Login, LoginTimeout
    from ottla.client.cluster.tls import scheme_of
    from ottla.client.errors import AuthenticationFailed
    from ottla.common.randomness import SystemRandomSource
    from ottla.protocol.addresses import Address

    address = Address(host, port)
    credentials, tls = reach([address])
    if credentials is None:
        hint = "Log in with --user NAME --password-file FILE, or with --token-file FILE."
        raise AuthenticationFailed(f"{address} serves only clients that log in.", hint=hint)

    async def token() -> str:
        async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(ssl=tls or True)) as session:
            return await Login(credentials, scheme_of(tls)).token(session, address, SystemRandomSource())

    try:
        return {"Authorization": f"Bearer {asyncio.run(token())}"}
    except LoginTimeout:
        return None


def _starting_state(host: str, port: int) -> str | None:
    """Return why a node cannot check logins yet, such as "forming" or "unreachable". None if it can."""
    response = get(host, port, "/health/live")
    if response is None:
        return "unreachable"
    return next((state for state in ("starting", "forming", "recovering") if state.encode() in response[1]), None)


def describe(host: str, port: int) -> dict[str, Any] | None:
    """Return what the node reports of itself (state, quorum leader and term, voters ...), or None if it gives none.

    Raises OttlaError if this is the node's Kafka port, or if the node refuses the login or the request.
    """
    response = get(host, port, "/v1/node")
    if response is not None and response[0] == 401:
        if state := _starting_state(host, port):
            return {"state": state}
        headers = _login(host, port)
        response = None if headers is None else get(host, port, "/v1/node", headers=headers)
    if response is not None and response[1].startswith(WRONG_PORT):
        from ottla.client.errors import OttlaError

        problem = response[1].decode(errors="replace").partition(": ")[2].strip()
        raise OttlaError(f"{host}:{port}: {problem}", code=WRONG_PORT.decode())
    if response is not None and TLS_REQUIRED in response[1]:
        from ottla.client.errors import ConnectFailed, OttlaError

        refused = OttlaError("this cluster accepts only TLS from other machines", info=ErrorInfo(Reason.TLS_REQUIRED))
        raise ConnectFailed([(f"{host}:{port}", refused)])
    if response is not None and response[0] in (401, 403):
        _raise_refusal(host, port, *response)
    if response is None or response[0] != 200:
        return None
    try:
        document = json.loads(response[1])
    except ValueError:
        return None
    return document if isinstance(document, dict) else None


def problems_of(host: str, port: int) -> dict[str, Any] | None:
    """Return the node's diagnosis of the cluster, or None if it makes none. Call ``describe`` first, for its errors."""
    response = get(host, port, "/v1/problems", DIAGNOSIS_TIMEOUT_S)
    if response is not None and response[0] == 401:
        response = get(host, port, "/v1/problems", DIAGNOSIS_TIMEOUT_S, _login(host, port))
    return json.loads(response[1]) if response is not None and response[0] == 200 else None


def _raise_refusal(host: str, port: int, status: int, body: bytes) -> None:
    from ottla.client.errors import AuthenticationFailed, NotAuthorized, OttlaError
    from ottla.protocol.error_codes import ErrorCode
    from ottla.protocol.error_info import info_in_problem

    try:
        problem = json.loads(body)
        code, detail, hint = str(problem["code"]), str(problem["detail"]), str(problem.get("hint", ""))
    except ValueError, TypeError, KeyError:  # of a proxy
        raise AuthenticationFailed(f"{host}:{port} refused the request with the status {status}.") from None
    info = info_in_problem(problem)
    if status == 401:
        raise AuthenticationFailed(f"{host}:{port}: {detail}", info=info)
    if code == ErrorCode.CLUSTER_AUTHORIZATION_FAILED.stable_code:
        raise NotAuthorized(ErrorCode.CLUSTER_AUTHORIZATION_FAILED, detail, info)
    raise OttlaError(f"{host}:{port}: {detail}", code=code, hint=hint, info=info)
