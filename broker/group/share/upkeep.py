"""Stores and removes the progress of share groups, as the groups' records say."""

import asyncio

import structlog

from ottla.broker.errors import ApiError
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.queues import OpenQueueRequest, OpenQueueResponse

from ...queue.share_states import Persister, SharePartitionKey
from ..hosted import GroupCoordinatorContext
from ..outcome import GroupResult
from .progress import StateChanges, StateInitialization

log = structlog.get_logger(__name__)

AT_ONCE = 1_000
"""The most partitions whose progress is stored or removed at a time."""
PAUSE_S = 0.5
"""Pause after a failure."""


class ShareStateInitializer:
    """Does what the records of share groups say, and repeats it until it is done.

    A further coordinator of the group continues after a crash. It begins with records that are committed, so that no
    group loses progress because of a decision that is lost itself.
    """

    def __init__(self, states: Persister) -> None:
        self.states = states
        self._running: dict[tuple[GroupCoordinatorContext, str], asyncio.Task[None]] = {}

    def begin(self, shard: GroupCoordinatorContext, group_id: str) -> "asyncio.Task[None]":
        """Work on a group, unless that has begun. The task ends when nothing is left to be done."""
        key = (shard, group_id)
        task = self._running.get(key)
        if task is None:
            task = self._running[key] = asyncio.create_task(self._work(shard, group_id), name=f"share-group-{group_id}")
            task.add_done_callback(lambda _: self._running.pop(key, None))
        return task

    async def wait(self, shard: GroupCoordinatorContext, group_id: str, timeout_s: float) -> bool:
        """Work on a group, and return whether that has ended in time."""
        done, _ = await asyncio.wait([self.begin(shard, group_id)], timeout=timeout_s)
        return bool(done)

    async def stop(self) -> None:
        """Stop working. Other coordinators continue."""
        tasks = list(self._running.values())
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _work(self, shard: GroupCoordinatorContext, group_id: str) -> None:
        done = StateChanges()
        while True:
            try:
                left = await _left(shard, group_id, done)
                if left == StateChanges():
                    return
                some = left.first(AT_ONCE)
                done = await self._carry_out(group_id, some)
                if done == some:
                    continue
            except ApiError as refused:
                done = StateChanges()
                log.warning("groups.progress_not_stored", group=group_id, problem=str(refused))
            except Exception:  # a bug; the group must still become usable when its cause has gone
                done = StateChanges()
                log.exception("groups.progress_failed", group=group_id)
            await asyncio.sleep(PAUSE_S)

    async def _carry_out(self, group_id: str, work: StateChanges) -> StateChanges:
        """Return what is done for certain. Raises ApiError if that is nothing."""
        makings = [self._make(group_id, each) for each in work.make]
        removals = [
            self.states.delete(SharePartitionKey(group_id, *partition), epoch) for partition, epoch in work.remove
        ]
        results = await asyncio.gather(*makings, *removals, return_exceptions=True)
        failures = [result for result in results if result is not None]
        for failure in failures:
            if not isinstance(failure, ApiError) or len(failures) == len(results):
                raise failure
        made, removed = results[: len(makings)], results[len(makings) :]
        return StateChanges(
            tuple(each for each, failure in zip(work.make, made, strict=True) if failure is None),
            tuple(each for each, failure in zip(work.remove, removed, strict=True) if failure is None),
        )

    async def _make(self, group_id: str, making: StateInitialization) -> None:
        key = SharePartitionKey(group_id, *making.partition)
        await self.states.initialize(key, making.state_epoch, making.start)


async def _left(shard: GroupCoordinatorContext, group_id: str, done: StateChanges) -> StateChanges:
    """Note what is done, and return what committed records still demand. Raises ApiError.

    Nothing is left for this broker if it is not the coordinator any more.
    """
    left: list[StateChanges] = []

    def decide(waiter: object) -> GroupResult:
        return shard.state.share.done(group_id, done, waiter, left)

    response = await shard.answer(OpenQueueRequest(group_id, ()), decide)
    assert isinstance(response, OpenQueueResponse)
    if response.error in (ErrorCode.NOT_COORDINATOR, ErrorCode.COORDINATOR_LOAD_IN_PROGRESS):
        return StateChanges()
    if response.error is not ErrorCode.NONE:
        raise ApiError(response.error, response.message)
    return left[0] if left else StateChanges()
