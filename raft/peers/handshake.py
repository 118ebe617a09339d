"""Handshake with which two nodes prove their identity to each other, at the start of every stream between nodes.

    introducer                                   acceptor
      Hello   ----------------------------------->        identity, purpose of the stream, nonce
              <-----------------------------------  Answer  identity, nonce, proof("acceptor")
      Proof   ----------------------------------->        proof("introducer")
              <-----------------------------------  Welcome
                                       (or Refused, by either, and the end)

    proof(role) = HMAC-SHA256(secret, role | length and bytes of Hello | length and bytes of the acceptor's Hello)

Both nonces are new, and the proof covers both hellos. So a recorded handshake, or a part of another one, is not valid.
The proof covers the identities, not the data sent afterwards; protecting that needs TLS. Each hello has the server's
certificate as its side sees it, so an attacker cannot relay a handshake from one TLS connection to another. Without a
secret (None) proofs are empty, and both sides must be without one.

The classes ``ClientHandshake`` and ``ServerHandshake`` only process bytes; ``introduce`` and ``accept`` run them over a
WebSocket.
"""

import asyncio
import hashlib
import hmac
from collections.abc import AsyncIterator, Callable, Container, Mapping
from contextlib import asynccontextmanager, suppress
from typing import Annotated, Literal, Protocol, TypeAlias

import msgspec

from ottla.common.randomness import RandomSource

from .feature_levels import FIRST, KNOWN, SupportedLevels
from .identity import Acknowledged, accepted, cluster_mismatch
from .session import has_proved

StreamPurpose: TypeAlias = Literal["raft", "control", "replica", "transaction", "client"]

WRONG_SECRET = "OTTLA-WRONG-SECRET"
WRONG_CLUSTER = "OTTLA-WRONG-CLUSTER"
OTHER_GENERATION = "OTTLA-OTHER-GENERATION"
WRONG_DIRECTORY = "OTTLA-WRONG-DIRECTORY"
WRONG_LEVEL = "OTTLA-WRONG-LEVEL"
WRONG_CERTIFICATE = "OTTLA-WRONG-CERTIFICATE"
BAD_HANDSHAKE = "OTTLA-BAD-HANDSHAKE"
LOG_WENT_BACK = "OTTLA-LOG-WENT-BACK"
DIRECTORY_COPIED = "OTTLA-DIRECTORY-COPIED"

MAX_FRAME_BYTES = 4096
NONCE_BYTES = 32
VERSION = 1

_Name: TypeAlias = Annotated[str, msgspec.Meta(max_length=100)]
_Host: TypeAlias = Annotated[str, msgspec.Meta(max_length=255)]


class WebSocket(Protocol):
    """The methods of a WebSocket that a handshake needs. Ottla's Stream and aiohttp's WebSockets have them."""

    @property
    def closed(self) -> bool:
        """Whether the connection is closed."""
        ...

    async def send_bytes(self, data: bytes, /) -> None:
        """Send one message."""
        ...

    async def receive_bytes(self) -> bytes | bytearray:
        """Return the next message. Raises ConnectionError, or aiohttp's TypeError, if the connection ends."""
        ...

    async def close(self) -> object:
        """Close the connection."""
        ...


class HandshakeRefused(ConnectionError):
    """One side refused the handshake. ``code`` is one of this module's constants; the message has the remedy."""

    def __init__(self, code: str, message: str) -> None:
        super().__init__(f"{code}: {message}")
        self.code = code
        self.message = message


class PeerIdentity(msgspec.Struct, frozen=True, kw_only=True):
    """A node's identity: its id, its cluster, its data directory, and the current run of its process.

    ``cluster_id`` includes the quorum's generation (identity.py). ``host`` and ``port`` are the address at which other
    nodes reach it.
    """

    node_id: Annotated[int, msgspec.Meta(ge=1, le=2**31 - 1)]
    cluster_id: _Name
    directory_id: _Name
    incarnation: _Name = ""  # different for each run of a process
    host: _Host = ""
    port: Annotated[int, msgspec.Meta(ge=0, le=65535)] = 0


class _Hello(msgspec.Struct, frozen=True, tag="hello", kw_only=True):
    version: int
    purpose: StreamPurpose
    identity: PeerIdentity
    secured: bool
    nonce: Annotated[bytes, msgspec.Meta(min_length=NONCE_BYTES, max_length=NONCE_BYTES)]
    levels: SupportedLevels = FIRST  # the first release does not send this field
    certificate: bytes = b""  # SHA-256 of the server's certificate as this side sees it; b"" without TLS
    acknowledged: Acknowledged | None = None  # what the receiver has acknowledged to the sender, a quorum leader


class _Answer(msgspec.Struct, frozen=True, tag="answer"):
    hello: bytes  # the acceptor's _Hello, exactly as covered by the proof
    proof: bytes


class _Proof(msgspec.Struct, frozen=True, tag="proof"):
    proof: bytes


class _Welcome(msgspec.Struct, frozen=True, tag="welcome"):
    pass


class _Refused(msgspec.Struct, frozen=True, tag="refused"):
    code: str
    message: str


_Frame: TypeAlias = _Hello | _Answer | _Proof | _Welcome | _Refused
_ENCODE = msgspec.msgpack.Encoder().encode
_DECODER: msgspec.msgpack.Decoder[_Frame] = msgspec.msgpack.Decoder(_Frame)


def _decode[T: _Frame](data: bytes, wanted: type[T]) -> T:
    if len(data) > MAX_FRAME_BYTES:
        raise HandshakeRefused(BAD_HANDSHAKE, f"a frame of {len(data)} bytes is too large")
    try:
        frame = _DECODER.decode(data)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise HandshakeRefused(BAD_HANDSHAKE, f"the received bytes are not a handshake: {error}") from error
    if isinstance(frame, _Refused):
        raise HandshakeRefused(frame.code[:100], frame.message[:500])
    if not isinstance(frame, wanted):
        raise HandshakeRefused(BAD_HANDSHAKE, f"unexpected frame {type(frame).__name__.strip('_')}")
    return frame


def refusal(refused: HandshakeRefused) -> bytes:
    """Return the frame that notifies the other side of the refusal."""
    return _ENCODE(_Refused(refused.code, refused.message))


def _prove(secret: bytes | None, role: bytes, introducer: bytes, acceptor: bytes) -> bytes:
    if secret is None:
        return b""
    transcript = b"".join(len(part).to_bytes(4, "big") + part for part in (role, introducer, acceptor))
    return hmac.new(secret, transcript, hashlib.sha256).digest()


def _check_proof(secret: bytes | None, role: bytes, introducer: bytes, acceptor: bytes, proof: bytes) -> None:
    if not any(hmac.compare_digest(_prove(each, role, introducer, acceptor), proof) for each in accepted(secret)):
        raise HandshakeRefused(WRONG_SECRET, "the two nodes have different cluster secrets; give both the same")


def _make_hello(
    local: PeerIdentity,
    purpose: StreamPurpose,
    secret: bytes | None,
    rng: RandomSource,
    certificate: bytes,
    acknowledged: Acknowledged | None = None,
) -> bytes:
    return _ENCODE(
        _Hello(
            version=VERSION,
            purpose=purpose,
            identity=local,
            secured=secret is not None,
            nonce=rng.token_bytes(NONCE_BYTES),
            levels=KNOWN,
            certificate=certificate,
            acknowledged=acknowledged,
        )
    )


def _check_hello(
    hello: _Hello, local: PeerIdentity, purpose: StreamPurpose | None, secret: bytes | None, certificate: bytes
) -> None:
    if hello.version != VERSION:
        raise HandshakeRefused(
            BAD_HANDSHAKE, f"the other node uses handshake version {hello.version}; this node supports {VERSION}"
        )
    if hello.secured != (secret is not None):
        has, lacks = ("other", "this") if hello.secured else ("this", "other")
        raise HandshakeRefused(
            WRONG_SECRET, f"the {has} node has a cluster secret, but the {lacks} one has none; give both the same"
        )
    if (reason := cluster_mismatch(hello.identity.cluster_id, local.cluster_id)) is not None:
        raise HandshakeRefused(OTHER_GENERATION, f"nodes {hello.identity.node_id} and {local.node_id}: {reason}")
    if hello.identity.cluster_id != local.cluster_id:
        raise HandshakeRefused(
            WRONG_CLUSTER,
            f"node {hello.identity.node_id} belongs to cluster {hello.identity.cluster_id}, not to this one",
        )
    if hello.certificate != certificate:
        raise HandshakeRefused(
            WRONG_CERTIFICATE, "the two nodes see different certificates, so somebody between them reads the connection"
        )
    if purpose is not None and hello.purpose != purpose:
        raise HandshakeRefused(BAD_HANDSHAKE, f"this route accepts {purpose} streams, not {hello.purpose} streams")


def _check_directory(
    peer: PeerIdentity,
    directories: Mapping[int, str] | None,
    *,
    admits_others: bool = False,
    retired: Container[str] = (),
) -> None:
    if directories is None or (admits_others and peer.node_id not in directories) or peer.directory_id in retired:
        return
    if peer.node_id not in directories:
        raise HandshakeRefused(
            WRONG_DIRECTORY,
            f"the cluster has no node {peer.node_id}. If it was removed, move its data directory aside.",
        )
    if directories[peer.node_id] != peer.directory_id:
        raise HandshakeRefused(
            WRONG_DIRECTORY,
            f"node {peer.node_id} runs on data directory {peer.directory_id}, but the cluster knows it by another one. "
            "Check whether the directory was emptied, or another one mounted.",
        )


def _check_levels(hello: _Hello, cluster_level: int) -> None:
    reason = hello.levels.compatibility_error(cluster_level)
    if reason is not None:
        raise HandshakeRefused(WRONG_LEVEL, f"node {hello.identity.node_id} cannot take part: {reason}.")


class ServerHandshake:
    """The accepting side of a handshake, one per connection.

    If ``purpose`` is None, any kind of stream is accepted. ``directories`` maps each accepted node id to its directory
    id; None accepts any node. ``admits_others`` also accepts unlisted node ids. ``retired`` has the directory ids of
    removed nodes, which are accepted too. A node whose release does not support ``cluster_level`` is refused.
    ``certificate`` is the SHA-256 of the server's certificate on this connection, or b"" without TLS.
    """

    def __init__(
        self,
        local: PeerIdentity,
        secret: bytes | None,
        rng: RandomSource,
        *,
        purpose: StreamPurpose | None = None,
        directories: Mapping[int, str] | None = None,
        admits_others: bool = False,
        retired: Container[str] = (),
        cluster_level: int = KNOWN.oldest,
        certificate: bytes = b"",
    ) -> None:
        self._certificate = certificate
        self._retired = retired
        self._local = local
        self._secret = secret
        self._rng = rng
        self._purpose = purpose
        self._cluster_level = cluster_level
        self._directories = directories
        self._admits_others = admits_others
        self._theirs = self._mine = b""
        self.peer: PeerIdentity | None = None  # proved only once ``proof`` has returned
        self.purpose: StreamPurpose | None = None
        self.acknowledged: Acknowledged | None = None

    def hello(self, data: bytes) -> bytes:
        """Process the peer's Hello and return the Answer to send. Raises HandshakeRefused."""
        hello = _decode(data, _Hello)
        _check_hello(hello, self._local, self._purpose, self._secret, self._certificate)
        _check_directory(hello.identity, self._directories, admits_others=self._admits_others, retired=self._retired)
        _check_levels(hello, self._cluster_level)
        self.peer, self.purpose, self.acknowledged = hello.identity, hello.purpose, hello.acknowledged
        self._theirs = data
        self._mine = _make_hello(self._local, hello.purpose, self._secret, self._rng, self._certificate)
        return _ENCODE(_Answer(self._mine, _prove(self._secret, b"acceptor", self._theirs, self._mine)))

    def proof(self, data: bytes) -> bytes:
        """Process the peer's Proof and return the Welcome to send. Raises HandshakeRefused."""
        proof = _decode(data, _Proof).proof
        _check_proof(self._secret, b"introducer", self._theirs, self._mine, proof)
        return _ENCODE(_Welcome())


class ClientHandshake:
    """The connecting side of a handshake, one per connection.

    ``expected`` is the node id that the peer must have, and ``directories`` maps node ids to directory ids. A peer
    whose release does not support ``cluster_level`` is refused. ``certificate`` is the SHA-256 of the server's
    certificate on this connection, or b"" without TLS. With ``acknowledged``, a leader tells a voter what that voter
    last acknowledged, so that it can detect lost entries.
    """

    def __init__(
        self,
        local: PeerIdentity,
        purpose: StreamPurpose,
        secret: bytes | None,
        rng: RandomSource,
        *,
        expected: int | None = None,
        directories: Mapping[int, str] | None = None,
        cluster_level: int = KNOWN.oldest,
        certificate: bytes = b"",
        acknowledged: Acknowledged | None = None,
    ) -> None:
        self._certificate = certificate
        self._local = local
        self._cluster_level = cluster_level
        self._purpose: StreamPurpose = purpose
        self._secret = secret
        self._expected = expected
        self._directories = directories
        self._mine = _make_hello(local, purpose, secret, rng, certificate, acknowledged)
        self.peer: PeerIdentity | None = None

    def hello(self) -> bytes:
        """Return the Hello, which is sent first."""
        return self._mine

    def respond(self, data: bytes) -> bytes:
        """Process the peer's Answer and return the Proof to send. Raises HandshakeRefused."""
        response = _decode(data, _Answer)
        hello = _decode(response.hello, _Hello)
        _check_hello(hello, self._local, self._purpose, self._secret, self._certificate)
        _check_proof(self._secret, b"acceptor", self._mine, response.hello, response.proof)
        if self._expected is not None and hello.identity.node_id != self._expected:
            raise HandshakeRefused(
                WRONG_DIRECTORY, f"node {hello.identity.node_id} answered at the address of node {self._expected}"
            )
        _check_directory(hello.identity, self._directories)
        _check_levels(hello, self._cluster_level)
        self.peer = hello.identity
        return _ENCODE(_Proof(_prove(self._secret, b"introducer", self._mine, response.hello)))

    def welcome(self, data: bytes) -> PeerIdentity:
        """Process the peer's Welcome and return the peer's identity. Raises HandshakeRefused."""
        _decode(data, _Welcome)
        assert self.peer is not None
        return self.peer


async def accept(
    ws: WebSocket,
    local: PeerIdentity,
    secret: bytes | None,
    rng: RandomSource,
    timeout_s: float = 10,
    *,
    purpose: StreamPurpose | None = None,
    directories: Mapping[int, str] | None = None,
    admits_others: bool = False,
    retired: Container[str] = (),
    cluster_level: int = KNOWN.oldest,
    certificate: bytes = b"",
    admit: Callable[[PeerIdentity, Acknowledged | None], None] = lambda peer, acknowledged: None,
) -> PeerIdentity:
    """Run the accepting side of a handshake on ``ws`` and return the peer's identity.

    ``admit`` is called when the peer has proved its Hello, and may still refuse it.
    Raises HandshakeRefused, after sending the refusal and closing the connection.
    """
    core = ServerHandshake(
        local,
        secret,
        rng,
        purpose=purpose,
        directories=directories,
        admits_others=admits_others,
        retired=retired,
        cluster_level=cluster_level,
        certificate=certificate,
    )
    async with _refusing(ws, timeout_s):
        await ws.send_bytes(core.hello(await _receive(ws)))
        welcome = core.proof(await _receive(ws))
        has_proved()
        assert core.peer is not None
        admit(core.peer, core.acknowledged)
        await ws.send_bytes(welcome)
        return core.peer


async def introduce(
    ws: WebSocket,
    local: PeerIdentity,
    purpose: StreamPurpose,
    secret: bytes | None,
    rng: RandomSource,
    timeout_s: float = 10,
    *,
    expected: int | None = None,
    directories: Mapping[int, str] | None = None,
    cluster_level: int = KNOWN.oldest,
    certificate: bytes = b"",
    acknowledged: Acknowledged | None = None,
) -> PeerIdentity:
    """Run the connecting side of a handshake on ``ws`` and return the peer's identity.

    Raises HandshakeRefused, after closing the connection.
    """
    core = ClientHandshake(
        local,
        purpose,
        secret,
        rng,
        expected=expected,
        directories=directories,
        cluster_level=cluster_level,
        certificate=certificate,
        acknowledged=acknowledged,
    )
    async with _refusing(ws, timeout_s):
        await ws.send_bytes(core.hello())
        await ws.send_bytes(core.respond(await _receive(ws)))
        return core.welcome(await _receive(ws))


async def _receive(ws: WebSocket) -> bytes:
    try:
        return bytes(await ws.receive_bytes())
    except ConnectionError, TypeError:
        raise HandshakeRefused(BAD_HANDSHAKE, "the connection ended before the handshake did") from None


@asynccontextmanager
async def _refusing(ws: WebSocket, timeout_s: float) -> AsyncIterator[None]:
    """Limit a handshake's time. If it is refused, send the refusal and close the connection."""
    try:
        try:
            async with asyncio.timeout(timeout_s):
                yield
        except TimeoutError:
            raise HandshakeRefused(BAD_HANDSHAKE, f"no handshake within {timeout_s:g} s") from None
    except HandshakeRefused as refused:
        if not ws.closed:
            with suppress(ConnectionError, TimeoutError):  # the peer has left, but it is refused all the same
                async with asyncio.timeout(1):
                    await ws.send_bytes(refusal(refused))
                    await ws.close()
        raise
