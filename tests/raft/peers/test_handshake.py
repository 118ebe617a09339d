"""Nodes prove their identity before they communicate, and nobody else can."""

import msgspec
import pytest
from aiohttp import ClientSession, web
from aiohttp.test_utils import TestServer
from hypothesis import given, strategies as st

from ottla.raft.peers import handshake
from ottla.raft.peers.feature_levels import KNOWN, SupportedLevels
from ottla.raft.peers.handshake import (
    ClientHandshake,
    HandshakeRefused,
    PeerIdentity,
    ServerHandshake,
    _decode,
    _Hello,
    accept,
    introduce,
    refusal,
)
from ottla.raft.peers.identity import ClusterSecret
from ottla.raft.peers.session import prove, proves, when_proved

from ..cluster import SeededRandomSource

SECRET = b"correct horse"
A = PeerIdentity(node_id=1, cluster_id="c", directory_id="da", incarnation="1")
B = PeerIdentity(node_id=2, cluster_id="c", directory_id="db", incarnation="1")
RNG = SeededRandomSource(1)


def pair(secret_a: bytes | None = SECRET, secret_b: bytes | None = SECRET) -> tuple[ClientHandshake, ServerHandshake]:
    directories = {1: "da", 2: "db"}
    return (
        ClientHandshake(A, "raft", secret_a, RNG, expected=2, directories=directories),
        ServerHandshake(B, secret_b, RNG, purpose="raft", directories=directories),
    )


def converse(introduction: ClientHandshake, acceptance: ServerHandshake) -> PeerIdentity:
    return introduction.welcome(acceptance.proof(introduction.respond(acceptance.hello(introduction.hello()))))


@pytest.mark.parametrize("secret", [None, SECRET])
def test_two_nodes_that_agree_learn_who_the_other_is(secret: bytes | None) -> None:
    introduction, acceptance = pair(secret, secret)
    assert converse(introduction, acceptance) == B
    assert acceptance.peer == A
    assert acceptance.purpose == "raft"


@pytest.mark.parametrize(("one", "other"), [(SECRET, b"x"), (None, SECRET), (SECRET, None), (SECRET, b"")])
def test_a_wrong_or_missing_secret_is_refused_and_named(one: bytes | None, other: bytes | None) -> None:
    with pytest.raises(HandshakeRefused) as refused:
        converse(*pair(one, other))
    assert refused.value.code == "OTTLA-WRONG-SECRET"


@pytest.mark.parametrize(
    ("identity", "code"),
    [
        (PeerIdentity(node_id=1, cluster_id="other", directory_id="da"), "OTTLA-WRONG-CLUSTER"),
        (PeerIdentity(node_id=1, cluster_id="c", directory_id="wiped"), "OTTLA-WRONG-DIRECTORY"),
        (PeerIdentity(node_id=3, cluster_id="c", directory_id="da"), "OTTLA-WRONG-DIRECTORY"),
    ],
)
def test_a_stranger_is_refused_and_named(identity: PeerIdentity, code: str) -> None:
    with pytest.raises(HandshakeRefused) as refused:
        converse(ClientHandshake(identity, "raft", SECRET, RNG), pair()[1])
    assert refused.value.code == code


def test_the_disk_of_a_removed_node_is_accepted_where_it_learns_of_its_removal() -> None:
    removed = PeerIdentity(node_id=3, cluster_id="c", directory_id="dr")
    acceptance = ServerHandshake(B, SECRET, RNG, directories={1: "da"}, retired={"dr"})
    converse(ClientHandshake(removed, "control", SECRET, RNG), acceptance)
    assert acceptance.peer == removed


def test_another_purpose_or_another_node_than_expected_is_refused() -> None:
    with pytest.raises(HandshakeRefused):
        converse(ClientHandshake(A, "replica", SECRET, RNG), pair()[1])
    with pytest.raises(HandshakeRefused, match="node 2 answered at the address of node 3"):
        converse(ClientHandshake(A, "raft", SECRET, RNG, expected=3, directories={3: "dc"}), pair()[1])


def test_an_old_handshake_cannot_be_played_again_to_either_side() -> None:
    introduction, acceptance = pair()
    hello = introduction.hello()
    response = acceptance.hello(hello)
    proof = introduction.respond(response)
    acceptance.proof(proof)

    _, again = pair()
    again.hello(hello)
    with pytest.raises(HandshakeRefused):
        again.proof(proof)
    fresh, _ = pair()
    with pytest.raises(HandshakeRefused):
        fresh.respond(response)


def test_a_proof_cannot_be_reflected() -> None:
    introduction, acceptance = pair()
    response = acceptance.hello(introduction.hello())
    echo = msgspec.msgpack.encode({"type": "proof", "proof": msgspec.msgpack.decode(response)["proof"]})
    with pytest.raises(HandshakeRefused) as refused:
        acceptance.proof(echo)
    assert refused.value.code == "OTTLA-WRONG-SECRET"
    other = ServerHandshake(A, SECRET, RNG)  # the introducer's own node, which is used to make an answer
    with pytest.raises(HandshakeRefused):
        introduction.respond(other.hello(introduction.hello()))


@given(st.integers(0, 2), st.integers(0, 10_000), st.integers(1, 255))
def test_no_changed_byte_goes_unnoticed(frame: int, place: int, flip: int) -> None:
    introduction, acceptance = pair()

    def tamper(number: int, data: bytes) -> bytes:
        changed = bytearray(data)
        if number == frame:
            changed[place % len(data)] ^= flip
        return bytes(changed)

    def converse_tampered() -> None:
        response = acceptance.hello(tamper(0, introduction.hello()))
        acceptance.proof(tamper(2, introduction.respond(tamper(1, response))))

    with pytest.raises(HandshakeRefused):
        converse_tampered()


@given(st.binary(max_size=200))
def test_any_bytes_are_a_clear_refusal(data: bytes) -> None:
    introduction, acceptance = pair()
    for step in (acceptance.hello, acceptance.proof, introduction.respond, introduction.welcome):
        with pytest.raises(HandshakeRefused):
            step(data)


def test_a_refusal_reaches_the_other_side_with_its_code() -> None:
    introduction, _ = pair()
    with pytest.raises(HandshakeRefused) as refused:
        introduction.respond(refusal(HandshakeRefused("OTTLA-X", "why")))
    assert (refused.value.code, refused.value.message) == ("OTTLA-X", "why")


def test_a_node_of_the_first_release_reports_no_feature_levels() -> None:
    hello = msgspec.msgpack.decode(pair()[0].hello())
    assert hello.pop("levels") == [*KNOWN]
    assert _decode(msgspec.msgpack.encode(hello), _Hello).levels == SupportedLevels(1, 1)


@pytest.mark.parametrize("old", ["introducer", "acceptor"])
def test_a_release_that_does_not_know_the_clusters_level_is_refused_by_name(
    old: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The node that has applied the level refuses the other one."""
    introduction = ClientHandshake(
        A, "raft", SECRET, RNG, cluster_level=KNOWN.newest if old == "acceptor" else KNOWN.oldest
    )
    acceptance = ServerHandshake(B, SECRET, RNG, cluster_level=KNOWN.newest if old == "introducer" else KNOWN.oldest)
    assert converse(introduction, acceptance) == B
    monkeypatch.setattr(handshake, "KNOWN", SupportedLevels(1, KNOWN.oldest))
    if old == "introducer":
        introduction = ClientHandshake(A, "raft", SECRET, RNG)
    with pytest.raises(HandshakeRefused, match=f"node {1 if old == 'introducer' else 2} cannot take part") as refused:
        converse(introduction, acceptance)
    assert refused.value.code == "OTTLA-WRONG-LEVEL"


def test_a_level_before_the_last_releases_needs_a_full_stop() -> None:
    assert KNOWN.compatibility_error(KNOWN.oldest) is None
    assert "Stop all nodes" in (KNOWN.compatibility_error(KNOWN.oldest - 1) or "")


async def _meet(secret_a: bytes | None, secret_b: bytes | None) -> list[object]:
    """Return the results of both ends over a real WebSocket, and "proved" as soon as the port knows about the proof."""
    ends: list[object] = []

    async def handle(request: web.Request) -> web.WebSocketResponse:
        ws = web.WebSocketResponse()
        await ws.prepare(request)
        when_proved(lambda: ends.append("proved"))
        try:
            ends.append(await accept(ws, B, secret_b, RNG, purpose="control"))
        except HandshakeRefused as refused:
            ends.append(refused.code)
        return ws

    app = web.Application()
    app.router.add_get("/", handle)
    async with TestServer(app) as server, ClientSession() as session, session.ws_connect(server.make_url("/")) as ws:
        try:
            ends.append(await introduce(ws, A, "control", secret_a, RNG))
        except HandshakeRefused as refused:
            ends.append(refused.code)
        await ws.receive()  # until the other end is done
    return ends


async def test_over_a_websocket() -> None:
    met = await _meet(SECRET, SECRET)
    assert met[0] == "proved"
    assert A in met
    assert B in met
    assert await _meet(SECRET, b"x") == ["OTTLA-WRONG-SECRET"] * 2
    assert await _meet(None, SECRET) == ["OTTLA-WRONG-SECRET"] * 2


async def test_a_silent_peer_is_refused_in_time() -> None:
    async def handle(request: web.Request) -> web.WebSocketResponse:
        ws = web.WebSocketResponse()
        await ws.prepare(request)
        await ws.receive()
        await ws.receive()
        return ws

    app = web.Application()
    app.router.add_get("/", handle)
    async with TestServer(app) as server, ClientSession() as session, session.ws_connect(server.make_url("/")) as ws:
        with pytest.raises(HandshakeRefused, match="no handshake within"):
            await introduce(ws, A, "control", SECRET, RNG, timeout_s=0.05)


@pytest.mark.parametrize(("seen", "shown"), [(b"a" * 32, b"b" * 32), (b"", b"b" * 32), (b"a" * 32, b"")])
def test_a_handshake_cannot_be_relayed_to_a_connection_with_another_certificate(seen: bytes, shown: bytes) -> None:
    def pair_with(one: bytes, other: bytes) -> tuple[ClientHandshake, ServerHandshake]:
        return (
            ClientHandshake(A, "raft", SECRET, RNG, certificate=one),
            ServerHandshake(B, SECRET, RNG, certificate=other),
        )

    assert converse(*pair_with(seen, seen)) == B
    with pytest.raises(HandshakeRefused) as refused:
        converse(*pair_with(seen, shown))
    assert refused.value.code == "OTTLA-WRONG-CERTIFICATE"


def test_a_secret_is_changed_by_two_rolling_restarts() -> None:
    """First all nodes accept the new secret, too. Then they use it, and still accept the old one."""
    new = b"battery staple"
    before, first, second, after = (
        SECRET,
        ClusterSecret.of(SECRET, new),
        ClusterSecret.of(new, SECRET),
        new,
    )
    for one, other in [(before, first), (first, first), (first, second), (second, second), (second, after)]:
        assert converse(*pair(one, other)) == B
        assert converse(*pair(other, one)) == B
        assert proves(prove(one, "x"), other, "x")
        assert proves(prove(other, "x"), one, "x")
    for one, other in [(before, second), (first, after)]:
        with pytest.raises(HandshakeRefused):
            converse(*pair(one, other))
