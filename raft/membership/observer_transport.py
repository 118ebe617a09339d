"""The HTTP client and handler of the observers' fetch protocol (observer_fetch.py)."""

import asyncio
import re
from collections.abc import Callable

import aiohttp
import msgspec
from aiohttp import web

from ottla.common.randomness import RandomSource

from ..consensus.wal import EntryId
from ..consensus.wal_format import MAX_COMMAND_BYTES
from ..peers.handshake import WRONG_CLUSTER
from ..peers.session import (
    NONCE_HEADER,
    PROOF_HEADER,
    TLS_HEADER,
    BodyTooLarge,
    PeerSession,
    has_proved,
    is_relayed,
    prove,
    proves,
    read_body,
    silence_timeout,
)
from .observer_fetch import DECODE, ENCODE, TAIL_BYTES, TAIL_PATH, WAIT_MS_MAX, Diverged, LeaderAndTerm, TailResponse

WAIT_MS = 500
SILENCE_S = 1.5
"""WAIT_MS plus enough time for a busy voter's response, so that only a voter that hangs exceeds it."""
RESPONSE_BYTES_MAX = 2 * (TAIL_BYTES + MAX_COMMAND_BYTES)
_FIELDS = ("after", "term", "leader", "leader_term", "wait_ms")


class TailFailed(Exception):
    """The voter that an observer follows could not send more Raft entries. The message has the reason."""


class TailClient:
    """The client that fetches committed entries from voters through ``session``, which the caller must close."""

    def __init__(self, session: PeerSession, secret: bytes | None, cluster_id: str, rng: RandomSource) -> None:
        self._session = session
        self._secret = secret
        self._cluster_id = cluster_id
        self._rng = rng

    async def fetch(self, url: str, after: EntryId, known: LeaderAndTerm) -> TailResponse:
        """Long-poll a voter for entries after ``after``, or a leader newer than ``known``, for up to WAIT_MS.

        If the voter no longer has these entries, the response names a snapshot. Raises TailFailed and Diverged.
        """
        numbers = (after.index, after.term, known.leader_id, known.term, WAIT_MS)
        nonce = self._rng.token_bytes(16).hex()
        query = dict(zip(_FIELDS, map(str, numbers), strict=True))
        query["cluster"] = self._cluster_id
        proof = prove(self._secret, "tail-request", self._cluster_id, nonce, *numbers)
        try:
            async with await self._session.get(
                url + TAIL_PATH,
                params=query,
                headers={NONCE_HEADER: nonce, PROOF_HEADER: proof},
                timeout=silence_timeout(SILENCE_S),
            ) as response:
                body = await read_body(response.content, RESPONSE_BYTES_MAX)
                shown = response.headers.get(PROOF_HEADER, "")
        except (BodyTooLarge, aiohttp.ClientError, OSError, TimeoutError) as error:
            raise TailFailed(f"{url}: {type(error).__name__} {error}") from error
        if response.status not in (200, 409):
            raise TailFailed(f"{url} responded with HTTP status {response.status}: {body[:100]!r}")
        if not proves(shown, self._secret, "tail-answer", nonce, response.status, body):
            raise TailFailed(
                f"{url} sent no valid proof; check that it belongs to this cluster and has the same secret"
            )
        if response.status == 409:
            raise Diverged(f"{url}: {body.decode('utf-8', 'replace')[:300]}")
        try:
            return DECODE(body)
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
            raise TailFailed(f"{url} sent an invalid response: {error}") from error


# --- the voter's handler ----------------------------------------------------------------------------------------------

_NUMBER = re.compile(r"[0-9]{1,18}", re.ASCII)
WAITING_MAX = 2_000
"""Number of long polls that may wait. Further requests get a response at once."""


class TailHandler:
    """The handler that serves the committed Raft log to observers. Call ``changed`` to wake their long polls.

    ``read_tail(after)`` returns the current response, or None before the log is open. It raises Diverged if the
    observer's last entry, ``after``, has another term in this log.
    """

    def __init__(
        self, read_tail: Callable[[EntryId], TailResponse | None], secret: bytes | None, cluster_id: str
    ) -> None:
        self._read_tail = read_tail
        self._secret = secret
        self._cluster_id = cluster_id
        self._change = asyncio.Event()
        self._waiting = 0

    def changed(self) -> None:
        if self._waiting:
            self._change.set()
            self._change = asyncio.Event()

    async def handle(self, request: web.Request) -> web.Response:
        """Authenticate an observer's long poll, and respond with the committed entries after its last one."""
        if request.query.get("cluster", "") != self._cluster_id:  # without a secret, only this shows it
            return web.json_response(
                {"code": WRONG_CLUSTER, "detail": f"this node belongs to cluster {self._cluster_id}"}, status=403
            )
        fields = [request.query.get(name, "") for name in _FIELDS]
        if not all(map(_NUMBER.fullmatch, fields)):
            return web.json_response({"code": "OTTLA-BAD-REQUEST"}, status=400)
        numbers, nonce = [int(field) for field in fields], request.headers.get(NONCE_HEADER, "")
        shown = request.headers.get(PROOF_HEADER, "")
        is_false = is_relayed(self._secret, nonce, request.headers.get(TLS_HEADER, ""), has_tls=request.secure)
        if is_false or not proves(shown, self._secret, "tail-request", self._cluster_id, nonce, *numbers):
            return web.json_response({"code": "OTTLA-WRONG-SECRET"}, status=403)
        has_proved()
        index, term, leader, leader_term, wait_ms = numbers
        try:
            response = await self._wait_for_update(
                EntryId(index, term), LeaderAndTerm(leader, leader_term), min(wait_ms, WAIT_MS_MAX) / 1000
            )
        except Diverged as diverged:
            return self._proved(409, nonce, str(diverged).encode())
        if response is None:
            return web.json_response({"code": "OTTLA-NOT-READY"}, status=503)
        return self._proved(200, nonce, ENCODE(response))

    def _proved(self, status: int, nonce: str, body: bytes) -> web.Response:
        headers = {PROOF_HEADER: prove(self._secret, "tail-answer", nonce, status, body)}
        return web.Response(status=status, body=body, headers=headers, content_type="application/octet-stream")

    async def _wait_for_update(self, after: EntryId, known: LeaderAndTerm, wait_s: float) -> TailResponse | None:
        """Wait up to ``wait_s`` for new entries or a newer leader. Returns the response; None if no log is open."""
        self._waiting += 1
        try:
            async with asyncio.timeout(wait_s if self._waiting <= WAITING_MAX else 0):
                while True:
                    response = self._read_tail(after)
                    if (
                        response is None
                        or response.entries
                        or response.snapshot is not None
                        or _is_newer(response.view, known)
                    ):
                        return response
                    await self._change.wait()
        except TimeoutError:
            return self._read_tail(after)
        finally:
            self._waiting -= 1


def _is_newer(view: LeaderAndTerm, known: LeaderAndTerm) -> bool:
    # A view of an older term is no update, because the observer knows more than this voter.
    return view.term >= known.term and view != known
