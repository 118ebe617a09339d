"""Questions between nodes about themselves: ``POST /internal/forming``, before and after a cluster is formed.

    request   {"nonce": ..., "asker": ...}      X-Ottla-Proof: HMAC-SHA256(secret, "request" | body), as hex
    answer    BootstrapResponse as JSON             X-Ottla-Proof: HMAC-SHA256(secret, "answer" | nonce | body)

The request changes nothing, so repeating an old one does no harm. The answer is bound to the nonce of its request.
Without a secret there are no proofs; nodes with and without a secret refuse each other.
"""

import asyncio
import hashlib
import hmac
from collections.abc import Iterable, Sequence
from typing import Annotated

import aiohttp
import msgspec
from aiohttp import web

from ottla.log.environment.chance import RandomSource
from ottla.protocol.addresses import Address

from ..consensus.voter_set import VoterEndpoint, VoterRecord, VoterSet
from ..peers.generation import FIRST_GENERATION, Generation
from ..peers.http_body import BodyTooLarge, read_body
from ..peers.levels import KNOWN
from ..peers.secrets import accepted
from .forming_rules import BootstrapResponse, LocalState, normalize_join, split_address
from .generations import KnownQuorum
from .identity import LockedDirectory, founders_of
from .known_voters import read_known_voters

FORMING_PATH = "/internal/forming"
PROOF_HEADER = "X-Ottla-Proof"
ASK_TIMEOUT_S = 2.0
BODY_BYTES_MAX = 64 << 10
OTHER_SECRET = "it has another cluster secret, or none; give each node the same --secret-file"


class _Ask(msgspec.Struct, frozen=True):
    nonce: str  # new for each request
    asker: str  # the asking node's own nonce
    # what the asking node follows; the first release neither sends nor reads these fields
    cluster_id: Annotated[str, msgspec.Meta(max_length=300)] | None = None
    generation: Generation = FIRST_GENERATION
    newest_index: Annotated[int, msgspec.Meta(ge=0)] = 0
    newest_voters: Annotated[bytes, msgspec.Meta(max_length=8_192)] = b""


class BootstrapHandler:
    """Answers other nodes' questions about this node, before and after the cluster is formed.

    Register its route before calling ``form``.
    """

    def __init__(
        self, directory: LockedDirectory, join: Sequence[str], secret: bytes | None, chance: RandomSource
    ) -> None:
        """``join`` has host:port of every voter, this one included; it is empty for a single node.

        Raises ValueError.
        """
        self.directory = directory
        self.secret = secret
        self.chance = chance
        self.local = LocalState(
            chance.token_bytes(16).hex(), directory.identity.directory_id, normalize_join(list(join))
        )
        self.asked = asyncio.Event()  # set when a node asks that has not asked before
        self.found_itself = False  # an address in the list has led to this node
        self.known = KnownQuorum(
            directory, read_known_voters(directory.path, directory.storage, directory.identity.generation)
        )
        self._askers: set[str] = set()
        self._answered_at: dict[str, tuple[str, int]] = {}  # where the node with a data directory was found last

    def add_routes(self, app: web.Application) -> None:
        """Register the HTTP route."""
        app.router.add_post(FORMING_PATH, self.handle)

    async def handle(self, request: web.Request) -> web.Response:
        """Handle requests for FORMING_PATH (aiohttp handler)."""
        try:
            body = await read_body(request.content, BODY_BYTES_MAX)
        except BodyTooLarge:
            return web.json_response({"code": "OTTLA-BAD-REQUEST"}, status=413)
        if not _proved(self.secret, request.headers.get(PROOF_HEADER, ""), b"request", body):
            return web.json_response({"code": "OTTLA-WRONG-SECRET"}, status=403)
        try:
            ask = msgspec.json.decode(body, type=_Ask)
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
            return web.json_response({"code": "OTTLA-BAD-REQUEST"}, status=400)
        self._note(ask.asker)
        self.known.learn([ask])
        answer = msgspec.json.encode(self.answer())
        proof = _prove(self.secret, b"answer", ask.nonce.encode(), answer)
        return web.Response(body=answer, content_type="application/json", headers={PROOF_HEADER: proof})

    def answer(self) -> BootstrapResponse:
        """Return this node's present state."""
        identity = self.directory.identity
        return BootstrapResponse(
            node_nonce=self.local.node_nonce,
            directory_id=identity.directory_id,
            state=identity.state,
            join=self.local.join,
            cluster_id=identity.cluster_id,
            voters=identity.voters,
            levels=KNOWN,
            founded_level=identity.founded_level,
            newest_index=self.known.newest_index,
            newest_voters=self.known.newest_voters,
            generation=identity.generation,
        )

    def ask(self, nonce: str) -> bytes:
        """Return the body of a question to another node."""
        identity = self.directory.identity
        known = (identity.cluster_id, identity.generation, self.known.newest_index, self.known.newest_voters)
        return msgspec.json.encode(_Ask(nonce, self.local.node_nonce, *known))

    def learn_voters(self, newest: VoterRecord) -> None:
        """Tell others of these voters from now on."""
        self.known.newest = newest

    def addresses(self, more: Iterable[str]) -> list[str]:
        """Return the addresses of all nodes that this one knows, and ``more``."""
        identity = self.directory.identity
        voters = () if self.known.newest is None else self.known.newest.voters.values()
        known = (str(Address(each.host, each.port)) for each in voters)
        founders = (voter.address for voter in identity.voters)
        return list(dict.fromkeys((*self.local.join, *identity.joined_by, *known, *founders, *more)))

    async def find_voters(self, session: aiohttp.ClientSession, addresses: Iterable[str]) -> VoterRecord:
        """Ask these nodes, and those that this one knows, for the newest voters, and where they are now."""
        await self.ask_nodes(session, self.addresses(addresses))
        newest = self.known.newest or VoterRecord(0, founders_of(self.directory.identity.voters))
        return VoterRecord(newest.index, VoterSet({number: self._located(at) for number, at in newest.voters.items()}))

    async def locate(self, session: aiohttp.ClientSession, voters: VoterSet, addresses: Iterable[str]) -> VoterSet:
        """Return where ``voters`` are now, and the newest ones, too. This asks the same nodes as ``find_voters``.

        A voter passes those of its log, because this desk knows only committed ones. It may need the vote of a node
        that its last leader was about to add.
        """
        newest = await self.find_voters(session, addresses)
        return VoterSet({**{number: self._located(at) for number, at in voters.items()}, **newest.voters})

    def _located(self, known: VoterEndpoint) -> VoterEndpoint:
        host, port = self._answered_at.get(known.directory_id or "", known[:2])
        return known._replace(host=host, port=port)

    async def ask_nodes(self, session: aiohttp.ClientSession, addresses: Iterable[str]) -> None:
        """Exchange with these nodes what each knows of the quorum."""
        asked = list(addresses)
        answers = await asyncio.gather(*(ask_node(self, session, address) for address in asked))
        told = {address: answer for address, answer in zip(asked, answers, strict=True) if not isinstance(answer, str)}
        self._answered_at |= {answer.directory_id: split_address(address) for address, answer in told.items()}
        self.known.learn(told.values())

    def _note(self, asker: str) -> None:
        # A new node ends the pause between questions, so that the cluster forms as soon as the last node starts.
        if asker not in self._askers and len(self._askers) < 1000:
            self._askers.add(asker)
            self.asked.set()


async def ask_node(desk: BootstrapHandler, session: aiohttp.ClientSession, address: str) -> BootstrapResponse | str:
    """Return a node's answer, or why there is none."""
    nonce = desk.chance.token_bytes(16).hex()
    body = desk.ask(nonce)
    headers = {PROOF_HEADER: _prove(desk.secret, b"request", body)}
    url = url_of(address)
    timeout = aiohttp.ClientTimeout(total=ASK_TIMEOUT_S)
    try:
        async with session.post(url + FORMING_PATH, data=body, headers=headers, timeout=timeout) as response:
            data = await read_body(response.content, BODY_BYTES_MAX)
            if response.status == 403:
                return OTHER_SECRET
            if response.status != 200:
                return response.headers.get("Ottla-Problem") or f"it answered with HTTP status {response.status}"
            if not _proved(desk.secret, response.headers.get(PROOF_HEADER, ""), b"answer", nonce.encode(), data):
                return OTHER_SECRET
            return msgspec.json.decode(data, type=BootstrapResponse)
    except (aiohttp.ClientError, OSError, TimeoutError):
        return ""
    except (BodyTooLarge, msgspec.MsgspecError, UnicodeDecodeError):
        return "it did not answer like an Ottla node"


def url_of(address: str) -> str:
    """Return the base URL of ``host:port``."""
    host, _, port = address.rpartition(":")
    return f"http://[{host}]:{port}" if ":" in host else f"http://{address}"


def _prove(secret: bytes | None, *parts: bytes) -> str:
    if secret is None:
        return ""
    transcript = b"".join(len(part).to_bytes(4, "big") + part for part in parts)
    return hmac.new(secret, transcript, hashlib.sha256).hexdigest()


def _proved(secret: bytes | None, proof: str, *parts: bytes) -> bool:
    shown = proof.encode("utf-8", "replace")
    return any(hmac.compare_digest(_prove(each, *parts).encode(), shown) for each in accepted(secret))
