"""Messages between a broker and the controller: msgpack of [number, message]. Answers come in any order."""

import msgspec

from ottla.log.model import BrokerId
from ottla.raft.controller.log_elections import LogReport
from ottla.raft.controller.sessions import Heartbeat, HeartbeatResult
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


class SubmitRequest(msgspec.Struct, frozen=True, tag="submit"):
    """A command that the controller is to propose to the metadata quorum for this broker."""

    command: Command


class SubmitResponse(msgspec.Struct, frozen=True, tag="submitted"):
    """The outcome of a ``SubmitRequest``, with the fields of ``raft.controller.Submitted``."""

    outcome: str
    leader_id: int | None
    index: int | None
    result: bytes | None
    reason: str


class BrokerHeartbeatRequest(msgspec.Struct, frozen=True, tag="beat"):
    """A broker's heartbeat."""

    beat: Heartbeat


class BrokerHeartbeatResponse(msgspec.Struct, frozen=True, tag="beaten"):
    """The controller's answer to a heartbeat."""

    answer: HeartbeatResult


class BarrierRequest(msgspec.Struct, frozen=True, tag="barrier"):
    """Asks for a metadata index that covers everything committed before this question. It costs a log entry."""


class ReadIndexRequest(msgspec.Struct, frozen=True, tag="read_index"):
    """Asks for such an index without a log entry. From level 3 on."""


class BarrierResponse(msgspec.Struct, frozen=True, tag="barred"):
    """The answer to a ``BarrierRequest`` or ``ReadIndexRequest``. ``index`` is None if this node cannot confirm that it leads."""

    index: int | None


class ReportLogsRequest(msgspec.Struct, frozen=True, tag="logs"):
    """The ends of a broker's logs, after a recovery of the quorum. Only controllers that want them get them."""

    report: LogReport


class ReportLogsResponse(msgspec.Struct, frozen=True, tag="logged"):
    """Says that a ``ReportLogsRequest`` was noted."""


ControlRequest = SubmitRequest | BrokerHeartbeatRequest | BarrierRequest | ReadIndexRequest | ReportLogsRequest
ControlResponse = SubmitResponse | BrokerHeartbeatResponse | BarrierResponse | ReportLogsResponse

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
_asks: msgspec.msgpack.Decoder[tuple[int, ControlRequest]] = msgspec.msgpack.Decoder(tuple[int, ControlRequest])
_answers: msgspec.msgpack.Decoder[tuple[int, ControlResponse]] = msgspec.msgpack.Decoder(tuple[int, ControlResponse])


def encode(number: int, message: ControlRequest | ControlResponse) -> bytes:
    """Encode a message with its number as one WebSocket message."""
    return _encoder.encode((number, message))


def decode_ask(data: bytes | bytearray) -> tuple[int, ControlRequest]:
    """Decode a broker's message. Raises msgspec.MsgspecError for any other bytes."""
    return _asks.decode(data)


def decode_answer(data: bytes | bytearray) -> tuple[int, ControlResponse]:
    """Decode a controller's answer. Raises msgspec.MsgspecError for any other bytes."""
    return _answers.decode(data)
