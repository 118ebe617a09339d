"""A member of the classic protocol, which behaves like a client and sends one request at a time."""

import itertools
from dataclasses import dataclass, field

from ottla.broker.coordinator.group.classic_state import ClassicGroup, ClassicGroupState
from ottla.client.group.assignors import ASSIGNORS
from ottla.log.model import TopicIdPartition, TopicPartition
from ottla.protocol.classic_groups import (
    HeartbeatRequest,
    JoinGroupRequest,
    JoinGroupResponse,
    JoinProtocol,
    LeaveGroupRequest,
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

from .worlds import GROUP, World

SERIAL = itertools.count()
"""Numbers that distinguish successive processes with the same name."""
OUT, JOINING, JOINED, SYNCING, GIVEN, IN = "out", "joining", "joined", "syncing", "given", "in"


@dataclass
class ClassicReader:
    """``owned`` are the partitions that it reads, and ``given`` those of the last assignment, which it adopts next."""

    world: World
    name: str
    assignor: str = "cooperative-sticky"
    topics: tuple[str, ...] = ("t",)
    instance_id: str | None = None
    member_id: str = ""
    generation: int = -1
    owned: frozenset[TopicPartition] = frozenset()
    given: frozenset[TopicPartition] = frozenset()
    phase: str = OUT
    waiter: object = None
    joined: JoinGroupResponse | None = None
    attempts: int = 0
    serial: int = field(default_factory=SERIAL.__next__)

    @property
    def cooperative(self) -> bool:
        return ASSIGNORS[self.assignor].cooperative

    @property
    def works_on(self) -> frozenset[TopicIdPartition]:
        found = ((self.world.topics.get(topic), n) for topic, n in self.owned)
        return frozenset(TopicIdPartition(topic[0], n) for topic, n in found if topic is not None)

    def may_commit(self) -> bool:
        """Return whether the coordinator would accept a commit of this member now."""
        group = self.world.shard.groups.get(GROUP)
        member = None if group is None else group.members.get(self.member_id)
        if member is None:
            return False
        if isinstance(group, ClassicGroup):
            return self.generation == group.generation and group.state is not ClassicGroupState.COMPLETING
        return member.classic and member.current.epoch == self.generation

    def step(self, *, lost: bool = False) -> object:
        """Do the next step of the protocol. With ``lost``, the answer never comes."""
        match self.phase:
            case "out":
                return self._join(lost)
            case "joined":
                return self._sync(lost)
            case "joining" | "syncing":
                return self._take(self.world.responses.get(self.waiter))
            case "given":
                return self._apply()
        response = self.world.ask(HeartbeatRequest(GROUP, self.generation, self.member_id, self.instance_id))
        return response if lost else self._check(response if isinstance(response, ErrorCode) else response.error)

    def _ask(self, request, phase: str, lost: bool):
        self.attempts += 1
        self.waiter = f"{self.name}:{self.serial}:{self.attempts}"
        response = self.world.ask(request, self.waiter)
        if lost:
            self.phase = OUT
            return response
        self.phase = phase
        return self._take(response)

    def _join(self, lost: bool):
        if not self.cooperative:
            self.owned = frozenset()
        changes = encode_subscription(MemberSubscription(self.topics, self.owned, max(0, self.generation)))
        protocols = (JoinProtocol(self.assignor, changes),)
        request = JoinGroupRequest(
            GROUP, 10_000, 20_000, self.member_id, self.instance_id, "consumer", protocols, client_id=self.name
        )
        return self._ask(request, JOINING, lost)

    def _sync(self, lost: bool):
        joined = self.joined
        assignments: tuple[MemberAssignment, ...] = ()
        if joined.leader == self.member_id and not joined.skip_assignment:
            members = {m.member_id: decode_subscription(m.metadata, m.group_instance_id) for m in joined.members}
            counts = {name: count for name, (_, count) in self.world.topics.items()}
            wanted = {topic for member in members.values() for topic in member.topics}
            given = ASSIGNORS[self.assignor].assign(members, {t: n for t, n in counts.items() if t in wanted})
            assignments = tuple(
                MemberAssignment(member, encode_assignment(given.get(member, frozenset()))) for member in members
            )
        request = SyncGroupRequest(
            GROUP,
            joined.generation_id,
            self.member_id,
            self.instance_id,
            joined.protocol_type,
            joined.protocol_name,
            assignments,
        )
        return self._ask(request, SYNCING, lost)

    def _take(self, response):
        if response is None:
            return None
        error = response if isinstance(response, ErrorCode) else response.error
        if error is ErrorCode.MEMBER_ID_REQUIRED:
            self.member_id, self.phase = response.member_id, OUT
        elif error is not ErrorCode.NONE:
            self._check(error)
        elif isinstance(response, JoinGroupResponse):
            self.member_id, self.generation = response.member_id, response.generation_id
            self.joined, self.phase = response, JOINED
        elif isinstance(response, SyncGroupResponse):
            self.given, self.phase = decode_assignment(response.assignment), GIVEN
        return response

    def _apply(self) -> None:
        """Adopt the assignment. If partitions were released, a cooperative member joins again to report it."""
        moved = self.owned - self.given
        self.owned = self.given
        self.phase = OUT if moved and self.cooperative else IN

    def _check(self, error: ErrorCode) -> ErrorCode:
        if error is ErrorCode.NONE:
            return error
        self.phase = OUT
        if error is not ErrorCode.REBALANCE_IN_PROGRESS:
            self.owned, self.generation = frozenset(), -1
            if error is not ErrorCode.ILLEGAL_GENERATION:
                self.member_id = ""
        return error

    def coordinator_is_gone(self) -> None:
        """Join again if an answer of the lost coordinator was missing."""
        if self.phase in (JOINING, SYNCING):
            self.phase = OUT

    def leave(self) -> None:
        """Release all partitions, and then leave."""
        self.owned = frozenset()
        self.world.ask(LeaveGroupRequest(GROUP, (LeavingMember(self.member_id, self.instance_id),)))
        self.phase, self.member_id, self.generation = OUT, "", -1
