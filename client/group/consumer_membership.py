"""Membership in a group of the consumer protocol (KIP-848)."""

import asyncio
import contextlib
import math
from collections.abc import Callable, Coroutine
from typing import Any

from ottla.common.randomness import new_id
from ottla.common.tasks import cancel_and_wait, wait_at_most
from ottla.log.model import TopicId, TopicIdPartition, TopicPartition
from ottla.protocol.consumer_groups import ConsumerGroupHeartbeatResponse
from ottla.protocol.error_codes import ErrorCode

from ..cluster.backoff import backoff_s
from ..cluster.coordinator import GroupCoordinatorClient
from ..cluster.tasks import CallbackFailed
from ..consume.subscribed import Subscribed
from ..errors import OttlaError
from . import silent_members
from .commits import MemberIdentity
from .consumer_member import Assign, Lose, MemberStateMachine, PartitionSet, RebalanceStep, Revoke, Subscription
from .membership import PartitionNames, RebalanceListener, as_ottla_error

HEARTBEAT_TIMEOUT_S = 5.0
LEAVE_TIMEOUT_S = 2.0
JUST_JOINED_S = 1.0
"""Far less than a session, so the partitions of the join cannot have gone to another member."""


class ConsumerMembership:
    """The Membership of a consumer in a KIP-848 group.

    One background task sends heartbeats, another starts and stops partitions through ``reader``.
    """

    def __init__(
        self,
        coordinator: GroupCoordinatorClient,
        subscription: Subscription,
        subscribed: Subscribed,
        reader: RebalanceListener,
    ) -> None:
        self._subscribed = subscribed
        self._coordinator = coordinator
        self._cluster = coordinator.cluster
        self._subscription = subscription
        self._reader = reader
        self._member = MemberStateMachine(new_id(self._cluster.rng), subscription, self._cluster.clock.monotonic())
        self._first_sent_s = -math.inf  # of the first heartbeat, until a second one is sent
        self._names: dict[TopicId, str] = {}
        self._wakeup = asyncio.Event()  # wakes the heartbeats
        self._work = asyncio.Event()  # wakes the task for partitions
        self._tasks: list[asyncio.Task[None]] = []

    @property
    def owned(self) -> PartitionNames:
        return self._keys(self._member.owned)

    def identity(self) -> MemberIdentity:
        member, instance_id = self._member, self._subscription.instance_id
        # A static member can lose its partitions at any time, to a process with the same instance id.
        is_new = instance_id is None and self._cluster.clock.monotonic() - self._first_sent_s < JUST_JOINED_S
        return MemberIdentity(member.member_id, member.epoch, instance_id, has_just_joined=is_new)

    def start(self) -> None:
        for work, name in ((self._beat, "heartbeats"), (self._reconcile, "partitions")):
            self._tasks.append(asyncio.create_task(self._guarded(work), name=f"ottla-group-{name}"))

    def heartbeat_soon(self) -> None:
        self._member.heartbeat_soon(self._cluster.clock.monotonic())
        self._wakeup.set()

    async def stop(self) -> None:
        """Stop the background tasks. The member stays in the group until its session ends."""
        tasks, self._tasks = self._tasks, []
        await cancel_and_wait(*tasks)

    async def leave(self) -> None:
        """Send the heartbeat that leaves the group. Errors are ignored, since the session will expire anyway."""
        request = self._member.leave()
        if request is not None:
            with contextlib.suppress(OttlaError, TimeoutError):
                async with asyncio.timeout(LEAVE_TIMEOUT_S):
                    await self._coordinator.retry_forever(
                        request, ConsumerGroupHeartbeatResponse, timeout_s=LEAVE_TIMEOUT_S
                    )

    async def _guarded(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        try:
            await work()
        except CallbackFailed as error:
            self._reader.end(error)
            await self._reader.give_up()
            await self.leave()
        except Exception as error:  # also after a bug the reader must not wait for ever
            self._reader.end(as_ottla_error(error))

    # --- heartbeats --------------------------------------------------------------------------------------------------

    async def _beat(self) -> None:
        member, clock = self._member, self._cluster.clock
        attempt, is_answered = 0, False
        while member.failure is None:
            if member.due_s is None or member.due_s > clock.monotonic():
                await self._wait(member.due_s)
                continue
            pause_s = backoff_s(attempt, self._cluster.rng)
            self._first_sent_s = -math.inf if attempt or is_answered else clock.monotonic()
            attempt += 1
            try:
                response = await self._coordinator.ask(
                    member.heartbeat(), ConsumerGroupHeartbeatResponse, timeout_s=HEARTBEAT_TIMEOUT_S
                )
            except OttlaError as error:
                if not error.retriable:
                    raise
                member.heartbeat_failed(clock.monotonic(), pause_s)
                continue
            member.accept(response, clock.monotonic(), pause_s)
            if not is_answered and response.error in (ErrorCode.NONE, ErrorCode.UNRELEASED_INSTANCE_ID):
                is_answered = True
                self._tasks.append(asyncio.create_task(self._explain_wait(response), name="ottla-group-wait"))
            attempt = attempt if response.error else 0
            self._work.set()
        self._reader.end(member.failure)

    async def _explain_wait(self, first: ConsumerGroupHeartbeatResponse) -> None:
        """Warn, a few seconds after joining, if an unresponsive member still holds partitions or this instance id."""
        await asyncio.sleep(max(silent_members.SILENCE_S, 2 * first.heartbeat_interval_ms / 1000))
        topics = [self._cluster.known_topic(name) for name in self._subscribed.topics]
        has_all = 0 < len(self._member.owned) == sum(len(topic.partitions) for topic in topics if topic is not None)
        if not has_all and self._member.failure is None:
            epoch = first.member_epoch if self._member.joined else None
            await silent_members.warn_of_silent_members(self._coordinator, self._subscription, epoch)

    async def _wait(self, until_s: float | None) -> None:
        self._wakeup.clear()
        timeout_s = None if until_s is None else max(0.0, until_s - self._cluster.clock.monotonic())
        await wait_at_most(timeout_s, self._wakeup.wait())

    # --- partitions --------------------------------------------------------------------------------------------------

    async def _reconcile(self) -> None:
        while True:
            step = self._member.next_step()
            if step is None:
                self._work.clear()
                await self._work.wait()
                continue
            partitions = await self._carry_out(step)
            self._member.done(step, partitions, self._cluster.clock.monotonic())
            self._wakeup.set()

    async def _carry_out(self, step: RebalanceStep) -> PartitionSet:
        match step:
            case Revoke(partitions):
                await self._reader.revoke(self._keys(partitions))
            case Lose(partitions):
                await self._reader.lose(self._keys(partitions))
            case Assign(partitions):
                return await self._assign(step, partitions)
        return step.partitions

    async def _assign(self, step: Assign, partitions: PartitionSet) -> PartitionSet:
        """Start the partitions whose topic names and committed offsets are available. Returns the started ones.

        It retries until at least one has started or the target assignment has changed.
        """
        attempt = 0
        while self._member.still_wanted(step):
            named = await self._named(partitions)
            begun = await self._reader.assign(frozenset(named))
            if begun:
                return frozenset(named[key] for key in begun)
            await asyncio.sleep(backoff_s(attempt, self._cluster.rng))
            attempt += 1
        return frozenset()

    async def _named(self, partitions: PartitionSet) -> dict[TopicPartition, TopicIdPartition]:
        if any(target.topic_id not in self._names for target in partitions):
            names = {self._cluster.topic_name(target.topic_id) for target in partitions}
            if not names.issubset(self._subscribed.topics):
                with contextlib.suppress(OttlaError):
                    await self._subscribed.refresh_matches()
            needed = {target.topic_id for target in self._member.owned | partitions}
            self._names = {topic_id: name for topic_id, name in self._names.items() if topic_id in needed}
            for name in self._subscribed.topics:
                known = self._cluster.known_topic(name)
                if known is not None and known.topic_id is not None:
                    self._names[known.topic_id] = name
        return {
            TopicPartition(self._names[target.topic_id], target.partition): target
            for target in sorted(partitions)
            if target.topic_id in self._names
        }

    def _keys(self, partitions: PartitionSet) -> PartitionNames:
        return frozenset(TopicPartition(self._names[target.topic_id], target.partition) for target in partitions)
