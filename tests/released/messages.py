"""One example of each message between nodes, as bytes. The folder ``messages`` of a release has its own ones.

python -m tests.released.messages COMMIT      # record them once, in tests/released/COMMIT/messages
"""

import sys
from pathlib import Path
from typing import Any

import msgspec

from ottla.broker.peers import controller_channel as control
from ottla.log.model import BrokerEpoch, BrokerId
from ottla.raft.consensus import codec
from ottla.raft.controller.sessions import Heartbeat, HeartbeatResult
from ottla.raft.metadata.commands import AllocateProducerIds, Command, Requester
from ottla.raft.metadata.digests import ImageDigest
from ottla.raft.peers import handshake

FOLDER = "messages"
NODE = handshake.PeerIdentity(node_id=1, cluster_id="c", directory_id="d", incarnation="i")
ADDED = ("levels", "certificate", "acknowledged", "sealed_level", "takes_part", "wants_logs")
ADDED += ("disks", "sizes", "directories", "wants_sizes", "balance", "clock", "health", "outliers")
"""Fields that this release adds to Hello and to heartbeats. The first release ignores them."""


class Nonce:
    """A Chance that gives the same bytes each time."""

    def random(self) -> float:
        return 0.0

    def randbelow(self, bound: int) -> int:
        return 0

    def token_bytes(self, size: int) -> bytes:
        return bytes(range(size))


def examples() -> dict[str, bytes]:
    """Return all messages by name, as this release writes them at level 1."""
    return {**_handshake(), **_control(), **_raft()}


def _handshake() -> dict[str, bytes]:
    introduction = handshake.ClientHandshake(NODE, "raft", None, Nonce())
    acceptance = handshake.ServerHandshake(NODE, None, Nonce())
    proof = handshake._prove(b"secret", b"introducer", b"first hello", b"second hello")
    return {
        "hello": introduction.hello(),
        "answer": (response := acceptance.hello(introduction.hello())),
        "proof": introduction.respond(response),
        "welcome": acceptance.proof(introduction.respond(response)),
        "proof-with-secret": msgspec.msgpack.encode(handshake._Proof(proof)),
        "refused": handshake.refusal(handshake.HandshakeRefused(handshake.WRONG_SECRET, "why")),
    }


def _control() -> dict[str, bytes]:
    broker, epoch = BrokerId(2), BrokerEpoch(300)
    command = Command(0, Requester(broker, epoch, 7), AllocateProducerIds(1000), "change")
    asks: dict[str, control.ControlRequest | control.ControlResponse] = {
        "heartbeat": control.BrokerHeartbeatRequest(Heartbeat(broker, epoch, 301)),
        "heartbeat-with-digest": control.BrokerHeartbeatRequest(
            Heartbeat(broker, epoch, 301, ImageDigest(300, bytes(32)))
        ),
        "heartbeat-answer": control.BrokerHeartbeatResponse(HeartbeatResult(True, broker, 302, False, False)),
        "submit": control.SubmitRequest(command),
        "submitted": control.SubmitResponse("OK", 1, 303, b"result", ""),
        "barrier": control.BarrierRequest(),
        "barrier-answer": control.BarrierResponse(304),
    }
    return {name: control.encode(5, ask) for name, ask in asks.items()}


def _raft() -> dict[str, bytes]:
    messages: tuple[codec.RaftMessage, ...] = (
        codec.RequestVote(7, 300, 6, True),
        codec.ResponseVote(7),
        codec.PreVote(7, 300, 6),
        codec.ResponsePreVote(7, False),
        codec.AppendEntries(7, 299, 300, 6, ((b"\0command", 301, 7), (b"\1", 302, 7))),
        codec.NextIndex(7, 303, True, False),
        codec.InstallSnapshot(7, 300, 6, 4096, 0xCAFE),
        codec.TimeoutNow(7),
    )
    return {f"raft-{type(message).__name__}": codec.encode(message) for message in messages}


def without_additions(data: bytes) -> bytes:
    """Return the message without the fields that the release before ignores."""
    return msgspec.msgpack.encode(_strip(msgspec.msgpack.decode(data)))


def _strip(value: Any) -> Any:
    if isinstance(value, list):
        return [_strip(one) for one in value]
    if not isinstance(value, dict):
        return value
    added = (*ADDED, "host", "port") if "incarnation" in value else ADDED  # the address is new in a node's identity
    found = {name: _strip(one) for name, one in value.items() if name not in added}
    if found.get("type") == "answer":  # it contains a whole Hello
        found["hello"] = without_additions(found["hello"])
    return found


if __name__ == "__main__":
    folder = Path(__file__).parent / sys.argv[1] / FOLDER
    folder.mkdir()  # a release's messages are recorded once
    for name, data in examples().items():
        (folder / f"{name}.msgpack").write_bytes(data)
