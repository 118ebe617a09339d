"""Writes the progress of a share group from a backup."""

from ottla.broker.errors import ApiError
from ottla.log.model import LeaderEpoch
from ottla.protocol.error_codes import ErrorCode

from ..control.queue_messages import (
    ReadState,
    SharePartitionKey,
    StateOperation,
    StateResult,
    UnloadPartitionRequest,
    WriteState,
)
from ..coordinator.record_wire import BadCoordinatorRecord
from .records import ShareSnapshot, StateRecord, decode_record, encode_record
from .states import RemotePersister


async def restore_progress(
    states: RemotePersister, key: SharePartitionKey, epoch: LeaderEpoch, progress: bytes
) -> None:
    """Replace the group's progress in a partition, as its leader of this epoch would. Raises ApiError.

    All jobs in it must have been stored up to this epoch. ``progress`` is the value of a snapshot's record.
    """
    try:
        record = decode_record(encode_record(StateRecord(key, None))[0], progress)
    except (BadCoordinatorRecord, ValueError) as error:
        raise ApiError(ErrorCode.INVALID_REQUEST, f"the progress of {key.group} cannot be read: {error}") from error
    assert record is not None
    assert isinstance(record.value, ShareSnapshot)
    stored = record.value
    present = await _carry_out(states, ReadState(key, epoch))
    number = max(present.number, stored.number) + 1
    write = WriteState(key, present.state_epoch, epoch, number, stored.start, stored.jobs, stored.finished)
    await _carry_out(states, write)
    await states.forget(UnloadPartitionRequest(key, present.state_epoch + 1, epoch))


async def _carry_out(states: RemotePersister, operation: StateOperation) -> StateResult:
    result = await states.patiently(operation)
    if result.error is not ErrorCode.NONE:
        raise ApiError(result.error, result.message)
    return result
