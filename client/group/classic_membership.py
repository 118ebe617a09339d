"""Membership in a group of the classic protocol: JoinGroup, SyncGroup and heartbeats (KIP-62, KIP-429)."""

import asyncio
import contextlib
import inspect
import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from typing import Any, TypeVar

from ottla.common.tasks import cancel_and_wait, wait_at_most
from ottla.protocol.classic_groups import (
    HeartbeatRequest,
    HeartbeatResponse,
    JoinGroupRequest,
    JoinGroupResponse,
    JoinProtocol,
    LeaveGroupRequest,
    LeaveGroupResponse,
    LeavingMember,
    MemberAssignment,
    SyncGroupRequest,
    SyncGroupResponse,
)
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.subscriptions import (
    MemberSubscription,
    decode_assignment,
    decode_subscription,
    encode_assignment,
    encode_subscription,
)

from ..cluster.backoff import backoff_s
from ..cluster.coordinator import GroupCoordinatorClient
from ..cluster.metadata import NOT_FOUND_TIMEOUT_S
from ..cluster.tasks import CallbackFailed, failed
from ..consume.fetch_exchange import METADATA_AGE_S
from ..consume.subscribed import Subscribed
from ..errors import OttlaError, error_for
from .assignors import Assignment, Assignor
from .commits import MemberIdentity
from .membership import PartitionNames, RebalanceListener, as_ottla_error
from .silent_members import warn_of_slow_join

PROTOCOL_TYPE = "consumer"
HEARTBEAT_TIMEOUT_S = 5.0
LEAVE_TIMEOUT_S = 2.0
WAIT_MARGIN_S = 5.0
HEARTBEATS_PER_SESSION = 15
HEARTBEAT_S_MAX = 1.0
"""The longest heartbeat interval. Heartbeats are how a member learns of a rebalance (decision 0015)."""
EXPECTANT_HEARTBEAT_S = 0.1
EXPECTANT_S = 5.0
"""After a member has requested a rebalance, a second one follows when the others have revoked its future partitions.

It sends more frequent heartbeats for this long, since those partitions have no owner until it joins again.
"""
NOTHING: PartitionNames = frozenset()

_REJOIN_ERRORS = frozenset({ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.ILLEGAL_GENERATION})

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class ClassicSubscription:
    """The settings that a classic member joins with, apart from its topics.

    ``assignors`` are in order of preference. If all are cooperative, the member keeps its partitions during rebalances.
    """

    group: str
    session_timeout_ms: int
    rebalance_timeout_ms: int
    assignors: tuple[Assignor, ...]
    instance_id: str | None = None
    client_id: str = ""

    @property
    def cooperative(self) -> bool:
        return all(assignor.cooperative for assignor in self.assignors)


class _Rejoin(Exception):
    """The member must join again. ``lost`` is true if the group removed it, so its partitions are lost."""

    def __init__(self, *, lost: bool = False) -> None:
        super().__init__()
        self.lost = lost


class ClassicMembership:
    """The Membership of a consumer in a classic group. It runs in one background task."""

    def __init__(
        self,
        coordinator: GroupCoordinatorClient,
        subscription: ClassicSubscription,
        subscribed: Subscribed,
        reader: RebalanceListener,
    ) -> None:
        self._coordinator = coordinator
        self._cluster = coordinator.cluster
        self._about = subscription
        self._subscribed = subscribed
        self._checked_s = -METADATA_AGE_S
        self._reader = reader
        self._member_id = ""
        self._generation: int | None = None
        self._is_joining = False
        self._owned: PartitionNames = NOTHING
        self._beginning: PartitionNames = NOTHING
        self._owned_in: int | None = None  # the generation that assigned ``_owned``
        self._expects_until_s = -math.inf  # when it stops to expect partitions
        self._wakeup = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    @property
    def owned(self) -> PartitionNames:
        return self._owned | self._beginning if self._beginning else self._owned  # ``on_assigned`` may commit

    def identity(self) -> MemberIdentity:
        return MemberIdentity(
            self._member_id,
            self._generation,
            self._about.instance_id,
            names_itself_in_fetch=False,
            is_joining=self._is_joining,
        )

    def start(self) -> None:
        self._task = asyncio.create_task(self._guarded(), name="ottla-group-classic")

    def heartbeat_soon(self) -> None:
        self._wakeup.set()

    async def stop(self) -> None:
        """Stop the background task. The member stays in the group until its session ends."""
        task, self._task = self._task, None
        await cancel_and_wait(task)

    async def leave(self) -> None:
        """Send LeaveGroup, ignoring errors. A static member sends it only if an assignor's ``leaves()`` is true."""
        is_static = self._about.instance_id is not None
        if not self._member_id or (is_static and not self._assignor_flag("leaves")):
            return
        request = LeaveGroupRequest(self._about.group, (LeavingMember(self._member_id, self._about.instance_id),))
        with contextlib.suppress(OttlaError, TimeoutError):
            async with asyncio.timeout(LEAVE_TIMEOUT_S):
                await self._coordinator.retry_forever(request, LeaveGroupResponse, timeout_s=LEAVE_TIMEOUT_S)

    async def _guarded(self) -> None:
        try:
            while True:
                await self._one_generation()
        except CallbackFailed as error:
            self._reader.end(error)
            await self._give_up()
        except Exception as error:  # a fatal error of the coordinator, or a bug
            self._generation = None
            self._reader.end(as_ottla_error(error))

    async def _give_up(self) -> None:
        """Give up the partitions and leave the group, after a callback or assignor failed.

        If the assignor failed, the whole group is waiting for its result, so the member leaves first.
        """
        if self._generation is None:
            await self.leave()
        with contextlib.suppress(_Rejoin, OttlaError):
            await self._beside_heartbeats(self._reader.give_up())
        if self._generation is not None:
            await self.leave()
        self._generation = None

    async def _one_generation(self) -> None:
        """Join the group and stay in it until the next rebalance."""
        try:
            if not self._about.cooperative:
                await self._beside_heartbeats(self._revoke(self._owned))
            assigned = await self._join_and_sync()
            moved = self._owned - assigned
            await self._beside_heartbeats(self._take(assigned))
            if moved and self._about.cooperative:
                return  # join again, so that the revoked partitions can be assigned to others
            await self._heartbeats()
        except _Rejoin as rejoin:
            if rejoin.lost:
                await self._lose()

    # --- partitions --------------------------------------------------------------------------------------------------

    async def _revoke(self, keys: PartitionNames) -> None:
        if keys:
            await self._reader.revoke(keys)
            self._owned -= keys

    async def _take(self, assigned: PartitionNames) -> None:
        await self._revoke(self._owned - assigned)
        if gone := self._reader.outlived(self._owned):
            await self._reader.lose(gone)
            self._owned -= gone
        self._owned_in = self._generation
        attempt, began_s = 0, self._cluster.clock.monotonic()
        while missing := assigned - self._owned:
            self._beginning = missing
            begun = await self._reader.assign(missing)
            self._expects_until_s = -math.inf
            self._owned |= begun
            self._beginning = NOTHING
            if not begun:
                await asyncio.sleep(backoff_s(attempt, self._cluster.rng))
                await self._verify_membership()
                attempt += 1
                with contextlib.suppress(OttlaError):
                    await self._subscribed.refresh_matches()
                    if self._cluster.clock.monotonic() - began_s > NOT_FOUND_TIMEOUT_S:
                        # Partitions of a deleted topic never start, and a rebalance would wait for this member.
                        assigned = frozenset(key for key in assigned if self._cluster.known_topic(key.topic))

    async def _lose(self) -> None:
        keys = self._owned | self._beginning
        self._owned, self._beginning, self._generation, self._owned_in = NOTHING, NOTHING, None, None
        if keys:
            await self._reader.lose(keys)

    # --- heartbeats --------------------------------------------------------------------------------------------------

    async def _beside_heartbeats(self, work: Awaitable[None]) -> None:
        """Do ``work``, which may wait for the user's handler, and send heartbeats meanwhile.

        A rebalance waits until the work is done. If the group removes the member, the work is cancelled.
        """
        working = asyncio.ensure_future(work)
        if self._generation is None:
            return await working
        beating = asyncio.create_task(self._heartbeats(through_rebalances=True))
        try:
            await asyncio.wait([working, beating], return_when=asyncio.FIRST_COMPLETED)
            if beating.done():
                beating.result()
            working.result()
        finally:
            await cancel_and_wait(working, beating)

    async def _heartbeats(self, *, through_rebalances: bool = False) -> None:
        """Send heartbeats until the member must join again, and then raise _Rejoin. Fatal errors raise OttlaError."""
        default_s = min(HEARTBEAT_S_MAX, self._about.session_timeout_ms / 1000 / HEARTBEATS_PER_SESSION)
        while True:
            self._wakeup.clear()
            is_expectant = self._cluster.clock.monotonic() < self._expects_until_s
            await wait_at_most(
                min(default_s, EXPECTANT_HEARTBEAT_S) if is_expectant else default_s, self._wakeup.wait()
            )
            response = await self._beat()
            if response.error is ErrorCode.REBALANCE_IN_PROGRESS and through_rebalances:
                continue
            self._check(response.error, response.message)
            if through_rebalances:
                continue
            if self._assignor_flag("wants_rebalance"):
                self._expects_until_s = self._cluster.clock.monotonic() + EXPECTANT_S
                raise _Rejoin
            if await self._topics_changed():
                raise _Rejoin

    async def _beat(self) -> HeartbeatResponse:
        assert self._generation is not None
        request = HeartbeatRequest(self._about.group, self._generation, self._member_id, self._about.instance_id)
        return await self._coordinator.retry_forever(request, HeartbeatResponse, timeout_s=HEARTBEAT_TIMEOUT_S)

    async def _verify_membership(self) -> None:
        """Send one heartbeat, and raise _Rejoin if the group has removed this member."""
        response = await self._beat()
        if response.error is not ErrorCode.REBALANCE_IN_PROGRESS:
            self._check(response.error, response.message)

    def _assignor_flag(self, method: str) -> bool:
        return any(getattr(assignor, method, bool)() for assignor in self._about.assignors)

    async def _topics_changed(self) -> bool:
        """Return whether subscribed topics or partition counts have changed. Checks at most every METADATA_AGE_S."""
        now_s = self._cluster.clock.monotonic()
        if now_s - self._checked_s < METADATA_AGE_S:
            return False
        self._checked_s = now_s
        try:
            return await self._subscribed.refresh_matches()
        except OttlaError:
            return False  # the next check will notice the change

    # --- joining -----------------------------------------------------------------------------------------------------

    async def _join_and_sync(self) -> PartitionNames:
        self._is_joining = True
        try:
            joined = await (self._join() if self._member_id else self._join_as_new_member())
        finally:
            self._is_joining = False
        self._check(joined.error, joined.message)
        assert joined.generation_id is not None
        self._member_id, self._generation = joined.member_id, joined.generation_id
        assignments: tuple[MemberAssignment, ...] = ()
        if joined.leader == joined.member_id and not joined.skip_assignment:
            assignments = await self._assign(joined)
        request = SyncGroupRequest(
            self._about.group,
            joined.generation_id,
            self._member_id,
            self._about.instance_id,
            joined.protocol_type,
            joined.protocol_name,
            assignments,
        )
        sent_s = self._cluster.clock.monotonic()
        synced = await self._send_rebalance_request(request, SyncGroupResponse)
        self._check(synced.error, synced.message)
        half_a_session_s = self._about.session_timeout_ms / 1000 / 2
        if self._cluster.clock.monotonic() - sent_s > half_a_session_s:
            # If the process was suspended meanwhile, the response may be older than its session.
            response = await self._beat()
            self._check(response.error, response.message)
        try:
            return decode_assignment(synced.assignment)
        except ValueError as error:
            raise OttlaError(
                f"the leader's assignment cannot be read: {error}.", code="OTTLA-BAD-ASSIGNMENT"
            ) from error

    async def _join_as_new_member(self) -> JoinGroupResponse:
        about = self._about
        warning = asyncio.create_task(warn_of_slow_join(self._coordinator, about.group, about.session_timeout_ms))
        try:
            return await self._join()
        finally:
            warning.cancel()

    async def _join(self) -> JoinGroupResponse:
        while (joined := await self._send_join()).error is ErrorCode.MEMBER_ID_REQUIRED:  # KIP-394
            self._member_id = joined.member_id
        return joined

    async def _send_join(self) -> JoinGroupResponse:
        about = self._about
        if self._subscribed.pattern is not None:
            with contextlib.suppress(OttlaError):
                await self._subscribed.refresh_matches()
        self._subscribed.note()
        subscription = MemberSubscription(self._subscribed.topics, self._owned, self._owned_in)
        request = JoinGroupRequest(
            group_id=about.group,
            session_timeout_ms=about.session_timeout_ms,
            rebalance_timeout_ms=about.rebalance_timeout_ms,
            member_id=self._member_id,
            group_instance_id=about.instance_id,
            protocol_type=PROTOCOL_TYPE,
            protocols=tuple(
                JoinProtocol(assignor.name, _with_data(subscription, assignor)) for assignor in about.assignors
            ),
            client_id=about.client_id,
        )
        return await self._send_rebalance_request(request, JoinGroupResponse)

    async def _send_rebalance_request(self, request: JoinGroupRequest | SyncGroupRequest, response_type: type[T]) -> T:
        timeout_s = self._about.rebalance_timeout_ms / 1000 + WAIT_MARGIN_S
        return await self._coordinator.retry_forever(request, response_type, timeout_s=timeout_s)

    async def _assign(self, joined: JoinGroupResponse) -> tuple[MemberAssignment, ...]:
        """Assign partitions to all members, because this member is the group's leader."""
        assignor = next(one for one in self._about.assignors if one.name == joined.protocol_name)
        members: dict[str, MemberSubscription] = {}
        for member in joined.members:
            try:
                members[member.member_id] = decode_subscription(member.metadata, member.group_instance_id)
            except ValueError:  # not a consumer, so it gets no partitions
                members[member.member_id] = MemberSubscription(())
        partitions = await self._count({topic for member in members.values() for topic in member.topics})
        self._subscribed.note()
        try:
            response: Any = assignor.assign(members, partitions)
            assignment: Assignment = await response if inspect.isawaitable(response) else response
            return tuple(MemberAssignment(name, encode_assignment(assignment.get(name, NOTHING))) for name in members)
        except Exception as error:  # also if the result is not an assignment
            self._generation = None
            raise failed(f"the assignor {assignor.name}", error) from error

    async def _count(self, topics: set[str]) -> dict[str, int]:
        with contextlib.suppress(OttlaError):
            await self._cluster.refresh(topics)
        found = ((topic, self._cluster.known_topic(topic)) for topic in topics)
        return {topic: len(known.partitions) for topic, known in found if known is not None and known.topic_id}

    # --- responses ----------------------------------------------------------------------------------------------------

    def _check(self, error: ErrorCode, message: str) -> None:
        if error is ErrorCode.NONE:
            return
        if error is ErrorCode.REBALANCE_IN_PROGRESS:
            raise _Rejoin
        if error in _REJOIN_ERRORS:
            if error is ErrorCode.UNKNOWN_MEMBER_ID:
                self._member_id = ""
            raise _Rejoin(lost=True)
        raise error_for(error, message)


def _with_data(subscription: MemberSubscription, assignor: Assignor) -> bytes:
    user_data: Callable[[], bytes] | None = getattr(assignor, "user_data", None)
    return encode_subscription(subscription if user_data is None else replace(subscription, user_data=user_data()))
