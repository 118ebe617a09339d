"""Fetching a snapshot over HTTP from the leader that offered it: ``GET /internal/raft/snapshot``, in pieces (D16).

    request   ?index=...   Range: bytes=<offset>-   X-Ottla-Nonce   X-Ottla-Proof: HMAC-SHA256(secret,
              "snapshot-request" | cluster id | nonce | index | offset), as hex
    response  206 and at most PIECE_BYTES, Content-Range, X-Ottla-Proof: HMAC-SHA256(secret,
              "snapshot-piece" | nonce | index | offset | length of the whole | piece); 404 once it was replaced

Each piece has its own proof, bound to the nonce of its request. Before the snapshot is saved, its format is checked,
and its size and CRC are compared with the offer. When a request fails, the received pieces are kept. The next request
continues after them, even from another leader, because equal states have equal bytes.
"""

import re

import aiohttp
from aiohttp import web

from ottla.common.randomness import RandomSource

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
from .barrier import RunSync
from .snapshot import MAX_SNAPSHOT_BYTES, SnapshotId, SnapshotStore

SNAPSHOT_PATH = "/internal/raft/snapshot"
PIECE_BYTES = 1 << 20
SILENCE_S = 10.0

_RANGE = re.compile(r"bytes=([0-9]{1,18})-", re.ASCII)
_INDEX = re.compile(r"[0-9]{1,19}", re.ASCII)


class TransferFailed(Exception):
    """A snapshot could not be downloaded, or is not the one offered. The message has the reason."""


class SnapshotHandler:
    """Serves this node's snapshots to the other voters."""

    def __init__(self, store: SnapshotStore, secret: bytes | None, cluster_id: str, run_blocking: RunSync) -> None:
        self._store = store
        self._secret = secret
        self._cluster_id = cluster_id
        self._run_blocking = run_blocking

    async def handle(self, request: web.Request) -> web.Response:
        """Serve up to PIECE_BYTES of a snapshot for an HTTP range request that is signed with the cluster's secret."""
        index, nonce = request.query.get("index", ""), request.headers.get(NONCE_HEADER, "")
        wanted = _RANGE.fullmatch(request.headers.get("Range", ""))
        if wanted is None or _INDEX.fullmatch(index) is None:
            return web.json_response({"code": "OTTLA-BAD-REQUEST"}, status=400)
        offset = int(wanted[1])
        request_fields = ("snapshot-request", self._cluster_id, nonce, int(index), offset)
        is_false = is_relayed(self._secret, nonce, request.headers.get(TLS_HEADER, ""), has_tls=request.secure)
        if is_false or not proves(request.headers.get(PROOF_HEADER, ""), self._secret, *request_fields):
            return web.json_response({"code": "OTTLA-WRONG-SECRET"}, status=403)
        has_proved()
        found = await self._run_blocking(lambda: self._store.read(int(index), offset, PIECE_BYTES))
        if found is None:
            return web.json_response({"code": "OTTLA-NO-SUCH-SNAPSHOT"}, status=404)
        piece, length = found
        if not piece:
            return web.json_response({"code": "OTTLA-BAD-REQUEST"}, status=416)
        headers = {
            "Content-Range": f"bytes {offset}-{offset + len(piece) - 1}/{length}",
            PROOF_HEADER: prove(self._secret, "snapshot-piece", nonce, int(index), offset, length, piece),
        }
        return web.Response(status=206, body=piece, headers=headers, content_type="application/octet-stream")


class SnapshotFetcher:
    """Downloads a snapshot that the leader has offered. A retry resumes where the failed attempt stopped."""

    session: PeerSession  # set before the first fetch

    def __init__(self, secret: bytes | None, cluster_id: str, rng: RandomSource) -> None:
        self._secret = secret
        self._cluster_id = cluster_id
        self._rng = rng
        self._wanted: SnapshotId | None = None
        self._data = bytearray()

    async def fetch(self, url: str, wanted: SnapshotId) -> bytes:
        """Return the content of the offered snapshot file. Only its size and its final CRC field are checked.

        Raises TransferFailed.
        """
        if wanted != self._wanted:
            self._wanted, self._data = wanted, bytearray()
        if wanted.size > MAX_SNAPSHOT_BYTES:
            raise TransferFailed(f"the snapshot has {wanted.size} bytes; the limit is {MAX_SNAPSHOT_BYTES}")
        while len(self._data) < wanted.size:
            self._data += await self._piece(url, wanted, len(self._data))
        data = bytes(self._data)
        self._wanted, self._data = None, bytearray()
        if len(data) != wanted.size or data[-4:] != wanted.crc.to_bytes(4, "big"):
            raise TransferFailed("the received bytes are not the snapshot that was offered")
        return data

    async def _piece(self, url: str, wanted: SnapshotId, offset: int) -> bytes:
        nonce = self._rng.token_bytes(16).hex()
        proof = prove(self._secret, "snapshot-request", self._cluster_id, nonce, wanted.index, offset)
        headers = {"Range": f"bytes={offset}-", NONCE_HEADER: nonce, PROOF_HEADER: proof}
        try:
            async with await self.session.get(
                f"{url}{SNAPSHOT_PATH}?index={wanted.index}",
                headers=headers,
                timeout=silence_timeout(SILENCE_S),
            ) as response:
                if response.status != 206:
                    raise TransferFailed(f"{url} responded with HTTP status {response.status}")
                piece = await read_body(response.content, PIECE_BYTES)
                shown = response.headers.get(PROOF_HEADER, "")
        except (BodyTooLarge, aiohttp.ClientError, OSError, TimeoutError) as error:
            raise TransferFailed(f"{url}: {type(error).__name__} {error}") from error
        response_fields = ("snapshot-piece", nonce, wanted.index, offset, wanted.size, piece)
        if not piece or not proves(shown, self._secret, *response_fields):
            raise TransferFailed(f"{url} did not prove its answer; it has another cluster secret or another snapshot")
        return piece
