"""Any input on the connections between nodes causes no crash, loads no pickle, and changes no state without a proof.

This tests the cores of every internal endpoint, in process and from one seed. tests/processes/test_internal_fuzz.py
sends the same to real nodes.
"""

import asyncio
import random
import tracemalloc
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest
from aiohttp import StreamReader
from aiohttp.base_protocol import BaseProtocol
from aiohttp.test_utils import make_mocked_request
from msgspec.structs import replace

from ottla.broker.peers import controller_channel as control
from ottla.log.environment.storage import SystemStorage
from ottla.protocol.frames import BadFrame, decode_request
from ottla.raft.consensus.codec import AppendEntries, MalformedMessage, NextIndex, RequestVote, encode
from ottla.raft.consensus.pysyncobj_core import TERM_STEP_MAX, RaftInvariantBroken
from ottla.raft.consensus.snapshot import SnapshotMeta, SnapshotStore, encode_snapshot
from ottla.raft.consensus.snapshot_transfer import NONCE_HEADER, PROOF_HEADER, SNAPSHOT_PATH, SnapshotHandler
from ottla.raft.consensus.transport import _decode_frame
from ottla.raft.membership.bootstrap import BOOTSTRAP_PATH, PROOF_HEADER as BOOTSTRAP_PROOF, BootstrapHandler
from ottla.raft.membership.identity import open_directory
from ottla.raft.metadata.commands import encode_command
from ottla.raft.metadata.image_codec import decode_image, encode_image
from ottla.raft.metadata.results import decode_result
from ottla.raft.metadata.state_machine import MetadataStateMachine
from ottla.raft.peers.handshake import ClientHandshake, HandshakeRefused, PeerIdentity, ServerHandshake, StreamPurpose
from tests.helpers.examples import examples
from tests.soak.inconclusive import require_coverage

from ..raft.lonely import Lonely
from ..simulation.crashing_storage import SeededRandomSource
from .internal_input import control_asks, deep, mutate, pickles, raft_message, valid_frames

pytestmark = pytest.mark.slow

SECRET = b"s" * 32
A = PeerIdentity(node_id=1, cluster_id="c", directory_id="da")
B = PeerIdentity(node_id=2, cluster_id="c", directory_id="db")
DIRECTORIES = {1: "da", 2: "db"}
RNG = SeededRandomSource(1)
PURPOSES: tuple[StreamPurpose, ...] = ("raft", "control", "replica")
MEMORY_BYTES_MAX = 16 << 20


@pytest.fixture(autouse=True)
def nothing_is_made(tmp_path: Path) -> Iterator[Path]:
    """Check that no received pickle was loaded."""
    made = tmp_path / "made-by-a-pickle"
    yield made
    assert not made.exists()


def acceptance(purpose: StreamPurpose) -> ServerHandshake:
    return ServerHandshake(B, SECRET, RNG, purpose=purpose, directories=DIRECTORIES)


def introduction(purpose: StreamPurpose, who: PeerIdentity = A, secret: bytes | None = SECRET) -> ClientHandshake:
    return ClientHandshake(who, purpose, secret, RNG)


def stolen_proofs(purpose: StreamPurpose) -> list[bytes]:
    """Return proofs that were valid once, or somewhere else."""
    recorded = introduction(purpose)
    replay = recorded.respond(acceptance(purpose).hello(recorded.hello()))
    other: StreamPurpose = "control" if purpose != "control" else "replica"
    elsewhere = introduction(other)
    return [
        replay,
        elsewhere.respond(acceptance(other).hello(elsewhere.hello())),
        msgspec.msgpack.encode({"type": "proof", "proof": b""}),
        msgspec.msgpack.encode({"type": "welcome"}),
        msgspec.msgpack.encode({"type": "refused", "code": "x" * 1000, "message": "y" * 2000}),
    ]


def hellos(purpose: StreamPurpose) -> list[bytes]:
    """Return one valid Hello, and others with the wrong cluster, directory, node, purpose and secret."""
    wrong = [
        PeerIdentity(node_id=1, cluster_id="other", directory_id="da"),
        PeerIdentity(node_id=1, cluster_id="c", directory_id="wiped"),
        PeerIdentity(node_id=3, cluster_id="c", directory_id="da"),
    ]
    others = [name for name in PURPOSES if name != purpose]
    return [
        introduction(purpose).hello(),
        *(introduction(purpose, who).hello() for who in wrong),
        *(introduction(name).hello() for name in others),
        introduction(purpose, secret=None).hello(),
    ]


def reflect(response: bytes) -> bytes:
    """Return the acceptor's own proof, as a client would send it back."""
    return msgspec.msgpack.encode({"type": "proof", "proof": msgspec.msgpack.decode(response)["proof"]})


@pytest.mark.parametrize("purpose", PURPOSES)
def test_nobody_gets_past_the_handshake_without_the_secret(purpose: StreamPurpose, nothing_is_made: Path) -> None:
    rng, harmful = random.Random(PURPOSES.index(purpose)), pickles(nothing_is_made)
    openings, stolen = hellos(purpose), stolen_proofs(purpose)
    answered = 0
    for _ in range(2_500):
        hello = rng.choice(openings)
        if rng.random() < 0.6:
            hello = mutate(rng, hello, harmful)
        side = acceptance(purpose)
        try:
            response = side.hello(hello)
        except HandshakeRefused:
            continue
        answered += 1
        proof = rng.choice([*stolen, reflect(response), response, hello])
        with pytest.raises(HandshakeRefused) as refused:
            side.proof(mutate(rng, proof, harmful) if rng.random() < 0.5 else proof)
        assert refused.value.code
    assert answered > 100


def check_frames(
    decoder: Callable[[bytes], object], errors: tuple[type[Exception], ...], which: int, made: Path
) -> None:
    rng, harmful = random.Random(which), pickles(made)
    decoder_of_depth = deep(200_000)
    tracemalloc.start()
    try:
        for number in range(examples(3_500, quick=1_000)):
            data = mutate(rng, valid_frames(rng)[which], harmful)
            if number % 500 == 0:
                data = data[:1] + decoder_of_depth
            try:
                decoder(data)
            except errors:
                continue
        assert tracemalloc.get_traced_memory()[1] < MEMORY_BYTES_MAX
    finally:
        tracemalloc.stop()


def test_bytes_on_a_raft_stream_are_a_message_or_its_end(nothing_is_made: Path) -> None:
    check_frames(lambda data: _decode_frame(bytes(8) + data, 0), (MalformedMessage,), 0, nothing_is_made)


def test_bytes_on_a_control_stream_are_an_ask_or_its_end(nothing_is_made: Path) -> None:
    # Exactly the errors that the handler treats as a refusal.
    errors = (msgspec.MsgspecError, UnicodeDecodeError, RecursionError)
    check_frames(control.decode_request, errors, 1, nothing_is_made)


def test_bytes_on_a_replica_stream_are_a_fetch_or_its_end(nothing_is_made: Path) -> None:
    check_frames(decode_request, (BadFrame,), 2, nothing_is_made)


def follower() -> Lonely:
    """Return a voter that follows node 2 in term 3, with entries 2 to 6. It has committed and applied 2 to 4."""
    world = Lonely(3)
    world.hear(2, AppendEntries(3, 4, 1, 0, tuple((b"\0%d" % index, index, 3) for index in range(2, 7))))
    world.one.tick()
    world.sync()
    world.sent.clear()
    return world


def leader() -> Lonely:
    """Return a voter that leads, and has some entries committed."""
    world = Lonely(3)
    world.lead()
    for number in range(3):
        world.one.propose(b"%d" % number)
    world.one.tick()
    world.sync()
    world.hear(2, NextIndex(1, 6, success=True, reset=False))
    world.one.tick()
    return world


@pytest.mark.parametrize("start", [follower, leader])
def test_no_message_of_a_proved_peer_takes_back_what_is_committed(seed: int, start: Callable[[], Lonely]) -> None:
    rng = random.Random(seed + 7)
    world, broken = start(), 0
    for _ in range(examples(4_000, quick=1_200)):
        core, wal = world.one.core, world.one.wal
        term, commit = core.term, core.commit_index
        committed = wal[:commit]
        message = raft_message(rng)
        if rng.random() < 0.7 and not isinstance(message, AppendEntries):
            message = replace(message, term=term)  # otherwise higher terms would soon end its role
        try:
            world.hear(rng.choice((2, 3)), message)
            if rng.random() < 0.2:
                world.now += rng.choice((0.01, 0.3, 2.0))
                world.one.tick()
            if rng.random() < 0.5:
                world.sync()
        except RaftInvariantBroken as proof:
            # Two leaders in one term, another entry in place of a committed one, or a voter record that is none. The
            # voter must stop then.
            if not str(proof).startswith(("two leaders in term", "asked to truncate from", "the voters cannot be")):
                raise
            broken += 1
            world = start()
            continue
        assert term <= core.term <= term + TERM_STEP_MAX + 2
        assert core.commit_index >= commit
        assert wal[:commit] == committed
        assert core.applied_index <= core.commit_index <= wal.last_index
        world.sent.clear()
        if core.term > 100:
            world = start()
    require_coverage(broken, "no message has stopped the voter")


def test_a_term_that_no_elections_lead_to_is_dropped() -> None:
    world = follower()
    absurd = 2**62 - 1
    for message in (
        RequestVote(absurd, 99, 99, True),
        AppendEntries(absurd, 1, 1, 0),
        NextIndex(absurd, 1, False, False),
    ):
        world.hear(3, message)
    assert world.one.core.term == 3
    world.hear(3, RequestVote(3 + TERM_STEP_MAX, 99, 99, True))
    assert world.one.core.term == 3 + TERM_STEP_MAX


def test_no_command_of_a_proved_peer_stops_the_state_machine(seed: int) -> None:
    rng = random.Random(seed + 9)
    machine = MetadataStateMachine()
    decided = 0
    for index in range(1, 4_001):
        try:
            _, ask = control.decode_request(control_asks(rng))
        except msgspec.ValidationError:
            continue
        if isinstance(ask, control.SubmitRequest):
            decided += 1
            result = decode_result(machine.apply(index, 1, encode_command(ask.command)))
            assert getattr(result, "code", None) != "UNKNOWN_SERVER_ERROR"
    assert decided > 500
    assert decode_image(encode_image(machine.image)) == machine.image


def body_of(data: bytes) -> StreamReader:
    reader = StreamReader(BaseProtocol(asyncio.get_running_loop()), 1 << 16)
    reader.feed_data(data)
    reader.feed_eof()
    return reader


async def test_a_bootstrap_request_without_a_proof_learns_and_changes_nothing(
    seed: int, nothing_is_made: Path, tmp_path: Path
) -> None:
    rng, harmful = random.Random(seed + 3), pickles(nothing_is_made)
    with open_directory(tmp_path / "data", SystemStorage(), RNG) as directory:
        handler = BootstrapHandler(directory, ["a:1", "b:1"], SECRET, RNG)
        bare = BootstrapHandler(directory, ["a:1", "b:1"], None, RNG)
        before = handler.respond()
        hostile = [b"[" * 60_000, b'{"x":' + b"[" * 60_000, b'{"nonce":"\\ud800"}']
        valid = b'{"nonce":"n","asker":"x"}'
        for number in range(examples(1_000, quick=300)):
            body = valid if number % 10 == 0 else mutate(rng, valid, [*harmful, *hostile])
            proof = rng.choice(("", "0" * 64, "\xff", rng.randbytes(32).hex()))
            request = make_mocked_request(
                "POST", BOOTSTRAP_PATH, headers={BOOTSTRAP_PROOF: proof}, payload=body_of(body)
            )
            assert (await handler.handle(request)).status == 403
            request = make_mocked_request("POST", BOOTSTRAP_PATH, headers={BOOTSTRAP_PROOF: ""}, payload=body_of(body))
            assert (await bare.handle(request)).status in (200, 400)
        assert handler.respond() == before
        assert not handler.asked.is_set()


async def test_no_piece_of_a_snapshot_goes_out_without_a_proof(seed: int) -> None:
    rng = random.Random(seed + 4)
    world = Lonely(3)
    store: SnapshotStore = world.one.store
    store.save(encode_snapshot(SnapshotMeta(1, 0, "c", 1), bytes(100)))

    async def run(function: Any) -> Any:
        return function()

    handler = SnapshotHandler(store, SECRET, "c", run)
    seen = set()
    for _ in range(examples(1_000, quick=300)):
        index = rng.choice(("1", "", "-1", "9" * 19, "9" * 30, "1;2", "\N{ARABIC-INDIC DIGIT ONE}", "../../x"))
        headers = {
            "Range": rng.choice(("bytes=0-", "bytes=5-", "bytes=-1", f"bytes={'9' * 18}-", "", "bytes=0-1,3-")),
            NONCE_HEADER: rng.choice(("", "ab", "\xff" * 50, "n" * 4000)),
            PROOF_HEADER: rng.choice(("", "0" * 64, rng.randbytes(32).hex(), "\xff")),
        }
        response = await handler.handle(make_mocked_request("GET", f"{SNAPSHOT_PATH}?index={index}", headers=headers))
        seen.add(response.status)
    assert seen == {400, 403}


def test_a_message_that_is_proved_valid_is_still_only_its_bytes() -> None:
    # The fuzzed decoders accept valid messages, so they do not simply refuse everything.
    message = RequestVote(5, 1, 0, False)
    assert _decode_frame(bytes(8) + encode(message), 0) == message
    assert introduction("raft").hello()
