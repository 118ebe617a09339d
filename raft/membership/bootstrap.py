"""Cluster bootstrap over HTTP: nodes query each other with ``POST /internal/forming`` until they can decide.

bootstrap_rules.py has the decision. A node that is not a voter of an existing cluster joins it as an observer
(joining.py).

A founder that has lost its data directory would found a second cluster. To prevent that, members query the addresses of
silent members (generations.py). A node that gets a query from another cluster asks for that cluster's members, to find
out whether it belongs there (``find_original``).
"""

import asyncio
import hashlib
import hmac
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Annotated

import aiohttp
import msgspec
from aiohttp import web

from ottla.common.randomness import RandomSource
from ottla.common.tasks import wait_at_most
from ottla.protocol.addresses import Address

from ..consensus.barrier import RunSync
from ..consensus.voter_set import VoterEndpoint, VoterRecord, VoterSet
from ..peers.feature_levels import KNOWN
from ..peers.identity import FIRST_GENERATION, Generation, accepted
from ..peers.session import PROOF_HEADER, BodyTooLarge, read_body
from .bootstrap_rules import (
    JOIN_MISMATCH,
    VOTERS_MAX,
    AdoptVoters,
    BootstrapDecision,
    BootstrapResponse,
    LocalState,
    Observe,
    Refuse,
    Wait,
    WriteVoters,
    decide_bootstrap,
    is_second_cluster,
    normalize_join,
    split_address,
    split_text,
)
from .generations import KnownQuorum
from .identity import (
    DirectoryIdentity,
    LockedDirectory,
    Voter,
    cluster_id_of,
    founders_of,
    read_known_voters,
    save_known_voters,
)
from .joining import JoinDelayed, JoinRefused, join_cluster

# --- bootstrap protocol -----------------------------------------------------------------------------------------------
# Nodes query each other's state before and after a cluster is formed.
#
#     request   {"nonce": ..., "asker": ...}      X-Ottla-Proof: HMAC-SHA256(secret, "request" | body), as hex
#     response  BootstrapResponse as JSON         X-Ottla-Proof: HMAC-SHA256(secret, "answer" | nonce | body)
#
# A request causes at most a query, so a repeated one does no harm. The response is bound to the request's nonce.
# Without a secret there are no proofs; nodes with and without a secret refuse each other.

BOOTSTRAP_PATH = "/internal/forming"
REQUEST_TIMEOUT_S = 2.0
BODY_BYTES_MAX = 64 << 10
RESPONSE_BYTES_MAX = 512 << 10
"""A response may be larger than a request, because it may list the addresses of all members."""
STRANGERS_MAX = 8
OTHER_SECRET = "it has another cluster secret, or none; give each node the same --secret-file"


class _Ask(msgspec.Struct, frozen=True):
    nonce: str  # new for each request
    asker: str  # the sender's own nonce
    # the sender's cluster and generation
    cluster_id: Annotated[str, msgspec.Meta(max_length=300)] | None = None
    generation: Generation = FIRST_GENERATION
    newest_index: Annotated[int, msgspec.Meta(ge=0)] = 0
    newest_voters: Annotated[bytes, msgspec.Meta(max_length=8_192)] = b""
    address: Annotated[str, msgspec.Meta(max_length=300)] = ""  # the sender's
    wants_members: bool = False


class OriginalCluster(msgspec.Struct, frozen=True):
    """An existing cluster that has a member at this node's address, and the addresses of some other members."""

    cluster_id: str
    addresses: tuple[str, ...]


class BootstrapHandler:
    """The handler of other nodes' bootstrap queries, before and after the cluster is formed.

    Register its route before calling ``form``.
    """

    def __init__(
        self, directory: LockedDirectory, join: Sequence[str], secret: bytes | None, rng: RandomSource
    ) -> None:
        """``join`` has host:port of every voter, this one included, or is empty for one node. Raises ValueError."""
        self.directory = directory
        self.secret = secret
        self.rng = rng
        self.local = LocalState(rng.token_bytes(16).hex(), directory.identity.directory_id, normalize_join(list(join)))
        self.asked = asyncio.Event()  # set at the first query from each node
        self.found_itself = False  # an address in the list has led to this node
        self.known = KnownQuorum(
            directory, read_known_voters(directory.path, directory.storage, directory.identity.generation)
        )
        self.members: Callable[[], Collection[str]] = tuple  # returns the addresses of this node's cluster
        self.wants_secured = False  # a cluster that this node founds must begin in mode on
        # Raises if this node must not found a cluster, which is secured or not.
        self.check_founder: Callable[[bool], None] = lambda is_secured: None
        self.requires_login: Callable[[], bool] = lambda: False  # returns whether this node's cluster is in mode on
        self.others_require_login = False  # the cluster that this node joins is in mode on
        self.queried_by_stranger = asyncio.Event()  # set while ``find_original`` has a node to query
        self._strangers: dict[str, None] = {}  # the addresses of nodes of other clusters that have queried this one
        self._askers: set[str] = set()
        self._responded_at: dict[str, tuple[str, int]] = {}  # where the node with a data directory was found last

    def add_routes(self, app: web.Application) -> None:
        app.router.add_post(BOOTSTRAP_PATH, self.handle)

    async def handle(self, request: web.Request) -> web.Response:
        """Serve another node's bootstrap query over HTTP, and record what the query says about its sender."""
        try:
            body = await read_body(request.content, BODY_BYTES_MAX)
        except BodyTooLarge:
            return web.json_response({"code": "OTTLA-BAD-REQUEST"}, status=413)
        if not _proved(self.secret, request.headers.get(PROOF_HEADER, ""), b"request", body):
            return web.json_response({"code": "OTTLA-WRONG-SECRET"}, status=403)
        try:
            query = msgspec.json.decode(body, type=_Ask)
        except msgspec.MsgspecError, UnicodeDecodeError, RecursionError:
            return web.json_response({"code": "OTTLA-BAD-REQUEST"}, status=400)
        self._note(query.asker)
        self.known.learn([query])
        if query.address and query.cluster_id not in (None, self.directory.identity.cluster_id):
            self._note_stranger(query.address)
        members = tuple(self.members()) if query.wants_members else ()
        response = msgspec.json.encode(msgspec.structs.replace(self.respond(), members=members))
        proof = _prove(self.secret, b"answer", query.nonce.encode(), response)
        return web.Response(body=response, content_type="application/json", headers={PROOF_HEADER: proof})

    def respond(self) -> BootstrapResponse:
        """Return this node's response to a bootstrap query: its identity, cluster and newest known voters."""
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
            secured=identity.founded_secured if identity.state == "formed" else self.wants_secured,
            requires_login=identity.state == "formed" and self.requires_login(),
        )

    def ask(self, nonce: str, *, wants_members: bool = False) -> bytes:
        """Return the body of a query to another node."""
        identity = self.directory.identity
        known = (identity.cluster_id, identity.generation, self.known.newest_index, self.known.newest_voters)
        address = "" if wants_members else self.local.address  # or two clusters would query each other for ever
        return msgspec.json.encode(_Ask(nonce, self.local.node_nonce, *known, address, wants_members))

    def learn_voters(self, newest: VoterRecord) -> None:
        """Store the voter record that bootstrap responses report, unless a newer one is already known."""
        if newest.index >= self.known.newest_index:
            self.known.newest = newest

    def addresses(self, more: Iterable[str]) -> list[str]:
        identity = self.directory.identity
        voters = () if self.known.newest is None else self.known.newest.voters.values()
        known = (str(Address(each.host, each.port)) for each in voters)
        founders = (voter.address for voter in identity.voters)
        return list(dict.fromkeys((*self.local.join, *identity.joined_by, *known, *founders, *more)))

    async def find_voters(self, session: aiohttp.ClientSession, addresses: Iterable[str]) -> VoterRecord:
        """Query ``addresses`` and all known nodes, and return the newest voters with their current addresses."""
        await self.query_nodes(session, self.addresses(addresses))
        newest = self.known.newest or VoterRecord(0, founders_of(self.directory.identity.voters))
        return VoterRecord(newest.index, VoterSet({number: self._located(at) for number, at in newest.voters.items()}))

    async def locate(self, session: aiohttp.ClientSession, voters: VoterSet, addresses: Iterable[str]) -> VoterSet:
        """Call ``find_voters``, and return its voters together with ``voters``, all with their current addresses.

        A voter passes the set in its log as ``voters``, because this handler knows only committed sets. The voter may
        need the vote of a node that its last leader was about to add.
        """
        newest = await self.find_voters(session, addresses)
        return VoterSet({**{number: self._located(at) for number, at in voters.items()}, **newest.voters})

    def _located(self, known: VoterEndpoint) -> VoterEndpoint:
        host, port = self._responded_at.get(known.directory_id or "", known[:2])
        return known._replace(host=host, port=port)

    async def query_nodes(self, session: aiohttp.ClientSession, addresses: Iterable[str]) -> None:
        """Query these nodes, learn their newest voters and generation, and remember each responder's address."""
        asked = list(addresses)
        responses = await asyncio.gather(*(query_node(self, session, address) for address in asked))
        peer = {
            address: response
            for address, response in zip(asked, responses, strict=True)
            if not isinstance(response, str)
        }
        self._responded_at |= {response.directory_id: split_address(address) for address, response in peer.items()}
        self.known.learn(peer.values())

    async def find_original(
        self, session: aiohttp.ClientSession, own: Callable[[], Collection[str]]
    ) -> OriginalCluster | None:
        """Query the nodes of other clusters that have queried this one. Return a cluster to join instead, or None.

        Such a cluster has members at all addresses that ``own`` returns, and at further ones. An incoming query alone
        is not trusted, since it could be replayed: only a response's proof covers a fresh nonce of this node.
        """
        strangers, self._strangers = list(self._strangers), {}
        self.queried_by_stranger.clear()
        responses = await asyncio.gather(*(query_node(self, session, each, wants_members=True) for each in strangers))
        for address, response in zip(strangers, responses, strict=True):
            if isinstance(response, str) or response.cluster_id in (None, self.directory.identity.cluster_id):
                continue
            if response.cluster_id and is_second_cluster(own(), response.members):
                here = {*map(split_text, own())}
                others = (each for each in dict.fromkeys((address, *response.members)) if split_text(each) not in here)
                return OriginalCluster(response.cluster_id, normalize_join(list(others)[:VOTERS_MAX]))
        return None

    def _note_stranger(self, address: str) -> None:
        if len(self._strangers) < STRANGERS_MAX:
            self._strangers[address] = None
            self.queried_by_stranger.set()

    def _note(self, asker: str) -> None:
        # A new node ends the pause between queries, so that the cluster forms as soon as the last node starts.
        if asker not in self._askers and len(self._askers) < 1000:
            self._askers.add(asker)
            self.asked.set()


async def query_node(
    handler: BootstrapHandler, session: aiohttp.ClientSession, address: str, *, wants_members: bool = False
) -> BootstrapResponse | str:
    """Return a node's response, or why there is none. The reason is "" if the node cannot be reached."""
    nonce = handler.rng.token_bytes(16).hex()
    body = handler.ask(nonce, wants_members=wants_members)
    headers = {PROOF_HEADER: _prove(handler.secret, b"request", body)}
    url = url_of(address)
    timeout = aiohttp.ClientTimeout(total=REQUEST_TIMEOUT_S)
    try:
        async with session.post(url + BOOTSTRAP_PATH, data=body, headers=headers, timeout=timeout) as response:
            data = await read_body(response.content, RESPONSE_BYTES_MAX)
            if response.status == 403:
                return OTHER_SECRET
            if response.status != 200:
                return response.headers.get("Ottla-Problem") or f"it answered with HTTP status {response.status}"
            if not _proved(handler.secret, response.headers.get(PROOF_HEADER, ""), b"answer", nonce.encode(), data):
                return OTHER_SECRET
            return msgspec.json.decode(data, type=BootstrapResponse)
    except aiohttp.ClientError, OSError, TimeoutError:
        return ""
    except BodyTooLarge, msgspec.MsgspecError, UnicodeDecodeError:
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


# --- bootstrap --------------------------------------------------------------------------------------------------------

JOIN_REFUSED = "OTTLA-JOIN-REFUSED"
POLL_FIRST_S = 0.05
POLL_MAX_S = 1.0
MOVED_TRIES = 30
"""Number of attempts to find out whether this node's cluster has moved to the addresses in ``--join``."""


class BootstrapRefused(Exception):
    """This node cannot join the cluster that it was given. ``code`` and the message are for the operator."""

    def __init__(self, code: str, message: str) -> None:
        super().__init__(f"{code}: {message}")
        self.code = code
        self.message = message


@dataclass(frozen=True, slots=True)
class BootstrapResult:
    """The cluster that this node belongs to. ``voters`` are its founders, whose positions are their node ids."""

    cluster_id: str
    node_id: int
    voters: tuple[Voter, ...]
    founded_level: int  # the feature level at which the cluster began
    generation: Generation = FIRST_GENERATION  # of the quorum that this node follows
    founded_secured: bool = False  # the cluster began in mode on

    @property
    def name(self) -> str:
        """The cluster id, with the quorum's generation appended after a recovery. Nodes compare this name."""
        return self.generation.name_of(self.cluster_id)

    @property
    def founders(self) -> VoterSet:
        """The initial voters, which apply until the log has a voter record.

        After a quorum recovery the set is empty, or else founders without the recovered log could elect one another.
        """
        is_first = self.generation == FIRST_GENERATION
        return founders_of(self.voters) if is_first else VoterSet({})

    @property
    def is_founder(self) -> bool:
        """Whether this node is one of the ``founders``. That is never the case in a recovered quorum."""
        return self.node_id in self.founders

    @property
    def voter(self) -> Voter | None:
        """This node's entry among the cluster's founders, or None if it joined later."""
        return next((voter for voter in self.voters if voter.position == self.node_id), None)


async def form(
    handler: BootstrapHandler,
    *,
    host: str,
    port: int,
    session: aiohttp.ClientSession,
    run_blocking: RunSync,
    report: Callable[[str], None],
    founding_delay_s: float = 0.0,
) -> BootstrapResult:
    """Form or join a cluster, or read from the data directory which cluster this node belongs to.

    This waits without a limit. ``host`` and ``port`` are the address of a node without a ``join`` list. ``report`` is
    called with a line of text whenever the reason for waiting changes. Before it founds a cluster, the node waits up to
    ``founding_delay_s`` for a query from an existing cluster. Raises BootstrapRefused.
    """
    identity = handler.directory.identity
    handler.local = replace(handler.local, address=f"{host.lower()}:{port}")
    if identity.state == "formed":
        known = _is_of(identity, handler.local.join) or handler.known.newest is not None
        if not known and not await _has_moved(handler, session):
            raise BootstrapRefused(
                JOIN_MISMATCH,
                f"this node's cluster was formed by {','.join(voter.address for voter in identity.voters)}, but it was "
                f"started with --join {','.join(handler.local.join)}. Use the former list, or none: the voters change "
                "by themselves.",
            )
        return _result_of(identity)
    alone = WriteVoters((Voter(1, host, port, identity.directory_id),), 1, KNOWN.newest, handler.wants_secured)
    reported, poll_s = "", POLL_FIRST_S
    while True:
        match await _query_all(handler, session) if handler.local.join else alone:
            case Observe() as observed:
                try:
                    return await _become(handler, await _join(handler, observed, session), run_blocking)
                except JoinDelayed as delayed:  # the next query may show that the quorum was recovered
                    reason = f"waiting for a node id from {delayed}"
            case Refuse(code, message):
                raise BootstrapRefused(code, message)
            case AdoptVoters() as decision:
                return await _become(handler, decision, run_blocking)
            case WriteVoters() as decision:
                if (original := await _original_cluster(handler, session, decision, founding_delay_s)) is None:
                    handler.check_founder(decision.secured)
                    return await _become(handler, decision, run_blocking)
                handler.local = replace(handler.local, join=original.addresses)
                reason = f"cluster {original.cluster_id} has a member at this address, so this node joins it"
            case Wait(waiting_for):
                reason = "waiting for " + ", ".join(waiting_for) + _absence(handler, host, port)
        if reason != reported:
            report(reason)
            reported, poll_s = reason, POLL_FIRST_S
        poll_s = await _pause(handler, poll_s)


async def _original_cluster(
    handler: BootstrapHandler, session: aiohttp.ClientSession, decision: WriteVoters, wait_s: float
) -> OriginalCluster | None:
    """Return an existing cluster that these would-be founders already belong to, or None.

    It waits up to ``wait_s`` for a member of such a cluster to query this node.
    """
    if wait_s:
        await wait_at_most(wait_s, handler.queried_by_stranger.wait())
    return await handler.find_original(session, lambda: [voter.address for voter in decision.voters])


def _absence(handler: BootstrapHandler, host: str, port: int) -> str:
    """Return a note for the waiting message if this node does not appear in its own ``--join`` list, or ""."""
    if handler.found_itself or (host.lower(), port) in map(split_address, handler.local.join):
        return ""
    return (
        f"; this node listens on {host}:{port}, which --join does not name: it joins as an observer, once there is a "
        "cluster. To form one, put the address at which others reach this node into every node's --join"
    )


async def _pause(handler: BootstrapHandler, poll_s: float) -> float:
    """Wait ``poll_s`` before the next query, or until a new node queries this one. Returns the next ``poll_s``."""
    await asyncio.sleep(POLL_FIRST_S)
    handler.asked.clear()
    try:
        async with asyncio.timeout(poll_s - POLL_FIRST_S):
            await handler.asked.wait()
        return POLL_FIRST_S
    except TimeoutError:
        return min(poll_s * 1.5, POLL_MAX_S)


async def _has_moved(handler: BootstrapHandler, session: aiohttp.ClientSession) -> bool:
    """Return whether ``--join`` lists none of the founders' addresses, but still leads to this node's cluster.

    This waits a while for a response from another member, because all of them may be starting.
    """
    identity, join = handler.directory.identity, handler.local.join
    if {split_text(voter.address) for voter in identity.voters} & {split_text(address) for address in join}:
        return False
    for _ in range(MOVED_TRIES):
        responses = await asyncio.gather(*(query_node(handler, session, address) for address in join))
        peer = [each for each in responses if isinstance(each, BootstrapResponse)]
        others = {each.cluster_id for each in peer if each.node_nonce != handler.local.node_nonce} - {None}
        if others or len(peer) == len(join):
            return others <= {identity.cluster_id}
        await asyncio.sleep(POLL_MAX_S)
    return False


def _result_of(identity: DirectoryIdentity) -> BootstrapResult:
    assert identity.cluster_id is not None
    assert identity.node_id is not None
    return BootstrapResult(
        identity.cluster_id,
        identity.node_id,
        identity.voters,
        identity.founded_level,
        identity.generation,
        identity.founded_secured,
    )


def _is_of(identity: DirectoryIdentity, join: tuple[str, ...]) -> bool:
    """Return whether a ``--join`` list fits the cluster in this data directory.

    A founder's list must name all founders; others may have joined since. An observer's list must name at least one
    founder, or be the list with which the observer joined.
    """
    voters = {split_text(voter.address) for voter in identity.voters}
    named = {split_text(address) for address in join}
    if not named or named >= voters:
        return True
    return not identity.is_voter and (join == identity.joined_by or bool(named & voters))


async def _join(handler: BootstrapHandler, observed: Observe, session: aiohttp.ClientSession) -> AdoptVoters:
    """Join as an observer, with a node id from any node of the cluster. Raises JoinDelayed and BootstrapRefused."""
    voters, level = observed.voters, observed.founded_level
    addresses = dict.fromkeys((*handler.local.join, *(voter.address for voter in voters)))
    try:
        node_id = await join_cluster(
            session,
            [url_of(address) for address in addresses],
            secret=handler.secret,
            rng=handler.rng,
            cluster_id=observed.generation.name_of(cluster_id_of(voters, level)),
            directory_id=handler.local.directory_id,
        )
    except JoinRefused as refused:
        raise BootstrapRefused(JOIN_REFUSED, str(refused)) from refused
    return AdoptVoters(voters, node_id, level, observed.generation, observed.secured)


async def _become(
    handler: BootstrapHandler, decision: WriteVoters | AdoptVoters, run_blocking: RunSync
) -> BootstrapResult:
    # Save the identity before others can see it, so that no node adopts what this one could still forget.
    cluster_id = cluster_id_of(decision.voters, decision.founded_level)
    generation = decision.generation if isinstance(decision, AdoptVoters) else FIRST_GENERATION
    identity = DirectoryIdentity(
        format_version=max(decision.founded_level, KNOWN.oldest),  # no older release starts on it
        directory_id=handler.directory.identity.directory_id,
        state="formed",
        node_id=decision.node_id,
        cluster_id=cluster_id,
        voters=decision.voters,
        joined_by=() if decision.node_id <= len(decision.voters) else handler.local.join,
        founded_level=decision.founded_level,
        generation=generation,
        founded_secured=decision.secured,
    )
    if (newest := handler.known.newest) is not None:
        await run_blocking(
            partial(save_known_voters, handler.directory.path, handler.directory.storage, newest, generation)
        )
    await run_blocking(lambda: handler.directory.save(identity))
    return _result_of(identity)


async def _query_all(handler: BootstrapHandler, session: aiohttp.ClientSession) -> BootstrapDecision:
    responses = await asyncio.gather(*(query_node(handler, session, address) for address in handler.local.join))
    peer = [response for response in responses if isinstance(response, BootstrapResponse)]
    handler.known.learn(peer)
    handler.others_require_login = any(response.requires_login for response in peer)
    handler.found_itself = handler.found_itself or any(
        response.node_nonce == handler.local.node_nonce for response in peer
    )
    return decide_bootstrap(handler.local, dict(zip(handler.local.join, responses, strict=True)))
