"""The request MirrorAppend: a mirror's counterpart of Produce with acks=all.

Each partition succeeds or fails alone. Its batches are appended in pieces, between which other tasks run. So the first
batches of a failed partition may have been appended. The partition's result says where the log ends.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress

from ottla.common.scheduling import in_turns
from ottla.log.batch.rebuilding import PIECE_BATCHES, PIECE_BYTES, copied_pieces
from ottla.log.errors import LogError
from ottla.log.model import Buffer, Offset, TopicIdPartition
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.mirrors import MirrorAppended, MirrorAppendRequest, MirroredAppend, MirroredLog

from ..errors import ApiError
from ..metrics.client_traffic import acting_client
from ..replication.replica import Replica
from ..replication.replica_manager import ReplicaManager
from .partitions import WAIT_S_MAX

_PARTITION_COST = 1 / 200
"""The share of a step that an append to one partition takes, whatever its size."""


async def mirror_append(
    manager: ReplicaManager, request: MirrorAppendRequest, batches: Sequence[memoryview]
) -> MirrorAppended:
    """Append a mirror's batches, and return once each partition has committed its batches or failed.

    A partition that still waits after ``timeout_ms``, at most WAIT_S_MAX, gets REQUEST_TIMED_OUT.
    """
    step = _Step()
    appends = [_Append(manager, request.writer, target) for target in request.partitions]
    try:
        for append, data in zip(appends, batches, strict=True):
            await append.begin(data, step)
        with suppress(TimeoutError):
            async with asyncio.timeout(min(request.timeout_ms / 1000, WAIT_S_MAX)):
                for append in appends:
                    await append.is_over.wait()
        return MirrorAppended(tuple([append.result() async for some in in_turns(appends) for append in some]))
    finally:
        for append in appends:
            append.stop_waiting()


def trims_of(manager: ReplicaManager, request: MirrorAppendRequest) -> list[tuple[Replica, Offset]]:
    """Return the replicas whose log start offsets the request may raise, except those with the states of mirrors."""
    found = ((manager.find(TopicIdPartition(it.topic_id, it.partition)), it) for it in request.partitions if it.start)
    return [
        (replica, Offset(min(each.start, replica.high_watermark)))
        for replica, each in found
        if replica is not None
        and replica not in manager.mirror_states
        and replica.log.config.mirror_writer == request.writer
    ]


class _Step:
    """Makes a long request yield to the event loop each time the costs of its work add up to 1."""

    def __init__(self) -> None:
        self._spent = 0.0

    async def admit(self, cost: float) -> None:
        if self._spent >= 1:
            self._spent = 0.0
            await asyncio.sleep(0)
        self._spent += cost

    def use_up(self) -> None:
        """Exhaust the budget, so that the next ``admit`` yields to the event loop."""
        self._spent = 1.0


class _Append:
    """The append to one partition of a request. ``is_over`` is set when it fails or all its batches are committed."""

    def __init__(self, manager: ReplicaManager, writer: str, target: MirroredAppend) -> None:
        self.is_over = asyncio.Event()
        self._manager = manager
        self._writer = writer
        self._target = target
        self._replica: Replica | None = None
        self._epoch = -1  # in which it has appended
        self._end = Offset(0)
        self._refused: ApiError | None = None

    async def begin(self, data: Buffer, step: _Step) -> None:
        """Append the batches, and begin to wait for the followers."""
        target, expected = self._target, self._target.offset
        try:
            for piece, count in copied_pieces(data):
                await step.admit(_PARTITION_COST + count / PIECE_BATCHES + len(piece) / PIECE_BYTES)
                if self._replica is None:
                    self._replica = self._manager.require(target.topic_id, target.partition)
                    self._epoch = self._replica.leader_epoch
                replica = self._led()
                cuts, before = replica.log.cuts, replica.traffic.messages_in
                expected = self._end = replica.append_mirrored(expected, Offset(target.start), piece)
                if records := replica.traffic.messages_in - before:
                    self._manager.meters.wrote(replica.name, acting_client(), records, len(piece))
                if replica.log.cuts != cuts:  # it has begun at a higher offset, which waits for a sync
                    step.use_up()
        except LogError as error:
            self._refuse(ApiError(ErrorCode.named(error.code), str(error)))
        except ApiError as refused:
            self._refuse(refused)
        else:
            replica.when_committed(self._end, self)

    def _led(self) -> Replica:
        replica = self._replica
        assert replica is not None
        replica.require_leader()
        if replica.leader_epoch != self._epoch or not self._manager.is_current(replica, replica.leader_epoch):
            raise ApiError(ErrorCode.NOT_LEADER_OR_FOLLOWER, f"{replica.name} has a new leader epoch")
        replica.require_writer(self._writer)
        return replica

    def _refuse(self, refused: ApiError) -> None:
        self._refused = refused
        self.is_over.set()

    def committed(self, replica: Replica) -> None:
        """Finish after the commit. If the log is empty, first wait for the followers to adopt its start offset."""
        if replica.log.log_start_offset < self._end:
            self.is_over.set()
        else:
            replica.watch_trims(self)
            self.readable(replica)

    def readable(self, replica: Replica) -> None:
        """Stop waiting once all in-sync replicas have adopted the empty log's start offset, or leadership is lost."""
        if replica.leader is None or replica.leader.all_start_at(self._end):
            self.is_over.set()

    def lost(self, replica: Replica, error: ErrorCode) -> None:
        self._refuse(ApiError(error, f"{replica.name} has a new leader epoch"))

    def stop_waiting(self) -> None:
        if self._replica is not None:
            self._replica.stop_waiting(self)
            self._replica.unwatch(self)

    def result(self) -> MirroredLog:
        """Return the partition's result. If the append succeeded, first advance the log start offset."""
        replica, refused = self._replica, self._refused
        if refused is None:
            try:
                replica = self._led()
                if not self.is_over.is_set():
                    raise ApiError(ErrorCode.REQUEST_TIMED_OUT, f"{replica.name} has not committed its end in time")
                replica.raise_start(Offset(min(self._target.start, self._end)))
            except ApiError as error:
                refused = error
        code, message = (ErrorCode.NONE, "") if refused is None else (refused.error, str(refused))
        if replica is None or replica.leader is None:
            return MirroredLog(code, message)
        own = replica.log
        end = self._end if refused is None else own.log_end_offset
        open_from = min((each.first_offset for each in own.open_transactions()), default=None)
        return MirroredLog(code, message, min(own.log_start_offset, end), end, open_from)
