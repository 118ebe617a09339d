"""Messages between a broker and the controller: msgpack of [number, message]. Answers come in any order."""

import msgspec

from ottla.log.model import BrokerId
from ottla.raft.controller.log_elections import LogReport
from ottla.raft.controller.sessions import Heartbeat, HeartbeatAnswer
from ottla.raft.metadata.commands import (
    AllocateProducerIds,
    AlterConfigs,
    AlterConfigs2,
    AlterGroupConfigs,
    AlterPartition,
    AlterPartitionReassignments,
    AssignNodeId,
    Command,
    CreatePartitions,
    CreateTopic,
    DeleteTopic,
    DrainBroker,
    ElectLeaders,
    RegisterBroker,
    RegisterBroker2,
    RegisterBroker3,
    ReplicasOffline,
    ReplicasReturn,
    RetireNode,
    SetDrained,
)
from ottla.raft.metadata.security.commands import SecurityCommand


class Submit(msgspec.Struct, frozen=True, tag="submit"):
    """A command that the controller is to propose to the metadata quorum for this broker."""

    command: Command


class SubmitAnswer(msgspec.Struct, frozen=True, tag="submitted"):
    """The outcome of a ``Submit``, with the fields of ``raft.controller.Submitted``."""

    outcome: str
    leader_id: int | None
    index: int | None
    result: bytes | None
    reason: str


class Beat(msgspec.Struct, frozen=True, tag="beat"):
    """A broker's heartbeat."""

    beat: Heartbeat


class BeatAnswer(msgspec.Struct, frozen=True, tag="beaten"):
    """The controller's answer to a heartbeat."""

    answer: HeartbeatAnswer


class Barrier(msgspec.Struct, frozen=True, tag="barrier"):
    """Asks for a metadata index that covers everything committed before this question. It costs a log entry."""


class ReadIndex(msgspec.Struct, frozen=True, tag="read_index"):
    """Asks for such an index without a log entry. From level 3 on."""


class BarrierAnswer(msgspec.Struct, frozen=True, tag="barred"):
    """The answer to a ``Barrier`` or ``ReadIndex``. ``index`` is None if this node cannot confirm that it leads."""

    index: int | None


class ReportLogs(msgspec.Struct, frozen=True, tag="logs"):
    """The ends of a broker's logs, after a recovery of the quorum. Only controllers that want them get them."""

    report: LogReport


class ReportAnswer(msgspec.Struct, frozen=True, tag="logged"):
    """Says that a ``ReportLogs`` was noted."""


Ask = Submit | Beat | Barrier | ReadIndex | ReportLogs
Answer = SubmitAnswer | BeatAnswer | BarrierAnswer | ReportAnswer

_OF_BROKERS = (
    AllocateProducerIds
    | AlterConfigs
    | AlterConfigs2
    | AlterGroupConfigs
    | AlterPartition
    | AlterPartitionReassignments
    | AssignNodeId
    | CreatePartitions
    | CreateTopic
    | DeleteTopic
    | DrainBroker
    | ReplicasOffline
    | ReplicasReturn
    | ElectLeaders
    | SetDrained
    | RetireNode
    | SecurityCommand
)


def may_submit(broker_id: BrokerId, command: Command) -> bool:
    """Return whether this broker may submit ``command``.

    A broker submits commands only in its own name, and none that only the controller decides.
    """
    body, requester = command.body, command.requester
    if isinstance(body, RegisterBroker | RegisterBroker2 | RegisterBroker3):
        return body.broker_id == broker_id and requester is None
    if requester is None or requester.broker_id != broker_id or not isinstance(body, _OF_BROKERS):
        return False
    return not isinstance(body, DrainBroker | ReplicasOffline | ReplicasReturn) or body.broker_id == broker_id


_encoder = msgspec.msgpack.Encoder()
_asks: msgspec.msgpack.Decoder[tuple[int, Ask]] = msgspec.msgpack.Decoder(tuple[int, Ask])
_answers: msgspec.msgpack.Decoder[tuple[int, Answer]] = msgspec.msgpack.Decoder(tuple[int, Answer])


def encode(number: int, message: Ask | Answer) -> bytes:
    """Encode a message with its number as one WebSocket message."""
    return _encoder.encode((number, message))


def decode_ask(data: bytes | bytearray) -> tuple[int, Ask]:
    """Decode a broker's message. Raises msgspec.MsgspecError for any other bytes."""
    return _asks.decode(data)


def decode_answer(data: bytes | bytearray) -> tuple[int, Answer]:
    """Decode a controller's answer. Raises msgspec.MsgspecError for any other bytes."""
    return _answers.decode(data)
