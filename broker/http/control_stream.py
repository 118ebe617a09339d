"""One stream on which another broker sends heartbeats and metadata commands to the controller."""

import contextlib
from collections.abc import Coroutine
from typing import Any

from ottla.log.model import BrokerEpoch, BrokerId
from ottla.raft.controller.controller import Controller
from ottla.raft.controller.log_elections import LogReport
from ottla.wire.frames import Payload
from ottla.wire.stream import StreamEnded, WebSocketStream

from ..control import control_messages as control
from ..control.controller_channel import NOT_REGISTERED
from .answering_stream import NotAllowed, RpcServerStream


class ControlStream(RpcServerStream[control.ControlRequest]):
    """Serves the heartbeats and commands of one broker."""

    purpose = "control"
    questions_max = 512

    def __init__(self, stream: WebSocketStream, controller: Controller, broker_id: BrokerId) -> None:
        super().__init__(stream, broker_id)
        self._controller = controller
        self._opened_for: BrokerEpoch | None = None

    def _decode(self, message: Payload) -> tuple[int, control.ControlRequest]:
        return control.decode_ask(message)

    def _begin(self, number: int, ask: control.ControlRequest) -> Coroutine[Any, Any, None] | None:
        if isinstance(ask, control.BrokerHeartbeatRequest):
            self._beat(number, ask)
            return None
        if isinstance(ask, control.ReportLogsRequest):
            if ask.report.broker_id != self._broker_id:
                raise NotAllowed("a broker reports only its own logs")
            return self._note_logs(number, ask.report)
        if isinstance(ask, control.SubmitRequest):
            if not control.may_submit(self._broker_id, ask.command):
                raise NotAllowed(f"this broker may not send {ask}"[:300])
            return self._submit(number, ask)
        return self._bar(number, ask)

    def _beat(self, number: int, ask: control.BrokerHeartbeatRequest) -> None:
        if ask.beat.broker_id != self._broker_id:
            return  # a node may send only its own heartbeats
        if ask.beat.broker_epoch not in (self._opened_for, NOT_REGISTERED):
            self._left()
            self._controller.stream_opened(self._broker_id, ask.beat.broker_epoch)
            self._opened_for = ask.beat.broker_epoch
        with contextlib.suppress(StreamEnded):  # the broker will ask again on another stream
            self._stream.send(
                control.encode(number, control.BrokerHeartbeatResponse(self._controller.heartbeat(ask.beat)))
            )

    async def _submit(self, number: int, ask: control.SubmitRequest) -> None:
        submitted = await self._controller.submit(ask.command)
        answer = control.SubmitResponse(
            submitted.outcome.value, submitted.leader_id, submitted.index, submitted.result, submitted.reason
        )
        await self._send(control.encode(number, answer))

    async def _note_logs(self, number: int, report: LogReport) -> None:
        self._controller.note_logs(report)
        await self._send(control.encode(number, control.ReportLogsResponse()))

    async def _bar(self, number: int, ask: control.BarrierRequest | control.ReadIndexRequest) -> None:
        read = self._controller.read_index if isinstance(ask, control.ReadIndexRequest) else self._controller.barrier
        await self._send(control.encode(number, control.BarrierResponse(await read())))

    def _left(self) -> None:
        if self._opened_for is not None:
            self._controller.stream_closed(self._broker_id, self._opened_for)
            self._opened_for = None
