"""Gives an observer its node id: ``POST /internal/join`` to any node of the cluster.

    request   {"nonce": ..., "cluster_id": ..., "directory_id": ...}
              X-Ottla-Proof: HMAC-SHA256(secret, "join-request" | body), as hex
    response  200 {"node_id": ...}, or 403, 409 (never), 503 (not now) and the reason
              X-Ottla-Proof: HMAC-SHA256(secret, "join-answer" | nonce | status | body)

The id belongs to the data directory permanently, so repeating a request changes nothing, whoever does it.
"""

from collections.abc import Awaitable, Callable, Sequence
from typing import Annotated

import aiohttp
import msgspec
from aiohttp import web

from ottla.common.randomness import RandomSource

from ..peers.session import PROOF_HEADER, BodyTooLarge, prove, proves, read_body

JOIN_PATH = "/internal/join"
REQUEST_TIMEOUT_S = 10.0
BODY_BYTES_MAX = 4096

_Text = Annotated[str, msgspec.Meta(min_length=1, max_length=100)]


class JoinDelayed(Exception):
    """The node cannot get a node id yet, and should try again. The message gives the reason."""


class JoinRefused(Exception):
    """The node cannot join the cluster with this data directory. The message gives the reason."""


class _Ask(msgspec.Struct, frozen=True):
    nonce: _Text
    cluster_id: _Text
    directory_id: _Text


class _Answer(msgspec.Struct, frozen=True):
    node_id: Annotated[int, msgspec.Meta(ge=1, le=2**31 - 1)]


class JoinHandler:
    """The handler of join requests. ``assign`` requests a directory's node id from the quorum.

    ``assign`` is None until this node can reach the quorum. It raises JoinDelayed and JoinRefused.
    """

    assign: Callable[[str, str], Awaitable[int]] | None = None  # (cluster id, directory id)

    def __init__(self, secret: bytes | None) -> None:
        self._secret = secret

    async def handle(self, request: web.Request) -> web.Response:
        """Authenticate a join request, and respond with a node id for the caller's data directory, or a refusal."""
        try:
            body = await read_body(request.content, BODY_BYTES_MAX)
        except BodyTooLarge:
            return web.json_response({"code": "OTTLA-BAD-REQUEST"}, status=413)
        if not proves(request.headers.get(PROOF_HEADER, ""), self._secret, "join-request", body):
            return web.json_response({"code": "OTTLA-WRONG-SECRET"}, status=403)
        try:
            join_request = msgspec.json.decode(body, type=_Ask)
        except msgspec.MsgspecError, UnicodeDecodeError, RecursionError:
            return web.json_response({"code": "OTTLA-BAD-REQUEST"}, status=400)
        if self.assign is None:
            return self._proved(503, join_request, b"it is still starting")
        try:
            node_id = await self.assign(join_request.cluster_id, join_request.directory_id)
        except JoinDelayed as delayed:
            return self._proved(503, join_request, str(delayed).encode())
        except JoinRefused as refused:
            return self._proved(409, join_request, str(refused).encode())
        return self._proved(200, join_request, msgspec.json.encode(_Answer(node_id)))

    def _proved(self, status: int, join_request: _Ask, body: bytes) -> web.Response:
        headers = {PROOF_HEADER: prove(self._secret, "join-answer", join_request.nonce, status, body)}
        return web.Response(status=status, body=body, headers=headers, content_type="application/json")


async def join_cluster(
    session: aiohttp.ClientSession,
    urls: Sequence[str],
    *,
    secret: bytes | None,
    rng: RandomSource,
    cluster_id: str,
    directory_id: str,
) -> int:
    """Ask the nodes at ``urls`` in turn for the node id of this data directory, which always gets the same id.

    Raises JoinRefused if a node refuses, and JoinDelayed if none can assign an id now.
    """
    problems = []
    for url in urls:
        try:
            return await _request_join(session, url, secret, rng, cluster_id, directory_id)
        except JoinDelayed as delayed:
            problems.append(f"{url.removeprefix('http://')} ({delayed})")
    raise JoinDelayed(", ".join(problems))


async def _request_join(
    session: aiohttp.ClientSession,
    url: str,
    secret: bytes | None,
    rng: RandomSource,
    cluster_id: str,
    directory_id: str,
) -> int:
    nonce = rng.token_bytes(16).hex()
    body = msgspec.json.encode(_Ask(nonce, cluster_id, directory_id))
    headers = {PROOF_HEADER: prove(secret, "join-request", body)}
    timeout = aiohttp.ClientTimeout(total=REQUEST_TIMEOUT_S)
    try:
        async with session.post(url + JOIN_PATH, data=body, headers=headers, timeout=timeout) as response:
            data = await read_body(response.content, BODY_BYTES_MAX)
            status, shown = response.status, response.headers.get(PROOF_HEADER, "")
    except (BodyTooLarge, aiohttp.ClientError, OSError, TimeoutError) as error:
        raise JoinDelayed(f"no answer: {type(error).__name__}") from error
    if not proves(shown, secret, "join-answer", nonce, status, data):
        raise JoinDelayed(f"it answered with HTTP status {status} and without a valid proof of the cluster secret")
    if status == 409:
        raise JoinRefused(f"{url}: {data.decode('utf-8', 'replace')}")
    if status != 200:
        raise JoinDelayed(data.decode("utf-8", "replace")[:300])
    try:
        return msgspec.json.decode(data, type=_Answer).node_id
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise JoinDelayed(f"it sent an invalid answer: {data[:100]!r}") from error
