"""The observer's side of committed_tail.py: it asks a voter for committed entries."""

import aiohttp
import msgspec

from ottla.log.environment.chance import RandomSource

from ..consensus.wal import EntryId
from ..consensus.wal_format import MAX_COMMAND_BYTES
from ..peers.http_body import BodyTooLarge, read_body
from ..peers.http_proof import NONCE_HEADER, PROOF_HEADER, prove, proves
from ..peers.session import PeerSession
from .committed_tail import DECODE, TAIL_BYTES, TAIL_PATH, Diverged, LeaderAndTerm, TailResponse

WAIT_MS = 500
ANSWER_TIMEOUT_S = 1.5
"""WAIT_MS plus enough time for a busy voter's answer, so that only a voter that hangs exceeds it."""
ANSWER_BYTES_MAX = 2 * (TAIL_BYTES + MAX_COMMAND_BYTES)


class TailFailed(Exception):
    """This voter could not provide more entries. The message has the reason."""


class TailClient:
    """Asks voters for committed entries through ``session``, which stays the caller's."""

    def __init__(self, session: PeerSession, secret: bytes | None, cluster_id: str, chance: RandomSource) -> None:
        self._session = session
        self._secret = secret
        self._cluster_id = cluster_id
        self._chance = chance

    async def ask(self, url: str, after: EntryId, known: LeaderAndTerm) -> TailResponse:
        """Return the entries after ``after`` as soon as there are any, or an answer without entries after WAIT_MS.

        Raises TailFailed and Diverged.
        """
        numbers = (after.index, after.term, known.leader_id, known.term, WAIT_MS)
        nonce = self._chance.token_bytes(16).hex()
        query = dict(zip(("after", "term", "leader", "leader_term", "wait_ms"), map(str, numbers), strict=True))
        query["cluster"] = self._cluster_id
        proof = prove(self._secret, "tail-request", self._cluster_id, nonce, *numbers)
        try:
            async with self._session.get(
                url + TAIL_PATH,
                params=query,
                headers={NONCE_HEADER: nonce, PROOF_HEADER: proof},
                timeout=aiohttp.ClientTimeout(total=ANSWER_TIMEOUT_S),
            ) as response:
                body = await read_body(response.content, ANSWER_BYTES_MAX)
                shown = response.headers.get(PROOF_HEADER, "")
        except (BodyTooLarge, aiohttp.ClientError, OSError, TimeoutError) as error:
            raise TailFailed(f"{url}: {type(error).__name__} {error}") from error
        if response.status not in (200, 409):
            raise TailFailed(f"{url} answered with HTTP status {response.status}: {body[:100]!r}")
        if not proves(shown, self._secret, "tail-answer", nonce, response.status, body):
            raise TailFailed(
                f"{url} sent no valid proof; check that it belongs to this cluster and has the same secret"
            )
        if response.status == 409:
            raise Diverged(f"{url}: {body.decode('utf-8', 'replace')[:300]}")
        try:
            return DECODE(body)
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
            raise TailFailed(f"{url} sent an invalid answer: {error}") from error
