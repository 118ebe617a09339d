"""The state machine of a member of a KIP-848 consumer group. It does no I/O; consumer_membership.py drives it.

It corresponds to Kafka's ConsumerMembershipManager, with the state of its heartbeat requests.

    due_s -> heartbeat() -> the coordinator -> accept() -> next_step(): Revoke, Assign or Lose -> done()

The member is in one of these states:

- Joining (``epoch`` is None): it sends its whole subscription with epoch 0.
- Stable: it owns its target assignment. Heartbeats omit unchanged fields, except after an error or a lost response.
- Reconciling: the coordinator has sent another target. The member first revokes all partitions that are not in it, and
  reports that at once, so that the next owner need not wait. Then it starts its new partitions.
- Fenced, by FENCED_MEMBER_EPOCH or UNKNOWN_MEMBER_ID: it drops its partitions without a commit, and then joins again.
- Failed, by a fatal error: it drops its partitions in the same way, but never joins again.
- Left: its last heartbeat has epoch -1, or -2 if it is a static member.

Invariants: At most one heartbeat is outstanding, and a response to one from before the member was fenced is ignored.
Only one step runs at a time, and heartbeats continue meanwhile. A partition is reported as owned from the start of its
Assign until its Revoke is done, so the coordinator gives it to no other member in between.
"""

from collections.abc import Iterable
from dataclasses import dataclass

from ottla.log.model import TopicId, TopicIdPartition
from ottla.protocol.consumer_groups import (
    ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse,
    TopicPartitions,
)
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.message import JOIN_EPOCH, LEAVE_EPOCH, STATIC_LEAVE_EPOCH

from ..errors import OttlaError, error_for

PartitionSet = frozenset[TopicIdPartition]
NOTHING: PartitionSet = frozenset()

FENCING = frozenset({ErrorCode.FENCED_MEMBER_EPOCH, ErrorCode.UNKNOWN_MEMBER_ID})
"""Errors that mean that the group has removed this member. Its partitions are lost, and it joins again."""

UNRELEASED_S_MAX = 60.0
"""How long a static member waits for another member with its instance id to leave. That is longer than the session of a
killed member (45 s by default). If the other member is still there after it, it is alive."""


@dataclass(frozen=True, slots=True)
class Revoke:
    """An action: stop reading these partitions, and commit the offsets of their finished records."""

    partitions: PartitionSet


@dataclass(frozen=True, slots=True)
class Assign:
    """An action: start reading these partitions."""

    partitions: PartitionSet


@dataclass(frozen=True, slots=True)
class Lose:
    """An action: drop these partitions without committing, since the member no longer owns them."""

    partitions: PartitionSet


RebalanceStep = Revoke | Assign | Lose


@dataclass(frozen=True, slots=True)
class Subscription:
    """The settings that a member joins with. ``instance_id`` makes it a static member (KIP-345)."""

    group: str
    topics: tuple[str, ...]
    rebalance_timeout_ms: int
    instance_id: str | None = None
    rack: str | None = None
    assignor: str | None = None
    client_id: str = ""
    pattern: str | None = None


class MemberStateMachine:
    """A member of a KIP-848 group.

    ``epoch`` is its member epoch, or None while it is not in the group. ``failure`` is the fatal error after which it
    never joins again.

    Invariants: ``owned`` only grows when an Assign is done, and only shrinks when a Revoke or Lose is done. A heartbeat
    that reports the owned partitions includes those that are being started, which otherwise would count as released.
    After the member is fenced, it owns only partitions that it is about to lose.
    """

    def __init__(self, member_id: str, subscription: Subscription, now_s: float) -> None:
        self.member_id = member_id
        self.epoch: int | None = None
        self.owned = NOTHING
        self.failure: OttlaError | None = None
        self.due_s: float | None = now_s  # the time of the next heartbeat; None: wait for another event first
        self._subscription = subscription
        self._target = NOTHING
        self._incarnation = 0  # rises when the member is fenced; responses to earlier requests are ignored
        self._in_flight: int | None = None
        self._sends_all_fields = True
        self._owned_reported: PartitionSet | None = None
        self._step: RebalanceStep | None = None
        self._lost = False
        self._left = False
        self._introduced = False
        self._unreleased_since_s: float | None = None  # since when another member has this instance id

    @property
    def joined(self) -> bool:
        return self.epoch is not None

    # --- heartbeats --------------------------------------------------------------------------------------------------

    def heartbeat(self) -> ConsumerGroupHeartbeatRequest:
        """Return the heartbeat to send now. Report its outcome to ``accept`` or ``heartbeat_failed``."""
        assert self._in_flight is None
        assert not self._left
        self._in_flight = self._incarnation
        self._introduced = True
        self.due_s = None
        held = self._held()
        owned = None if self._owned_reported == held else _by_topic(held)
        if self.epoch is None:
            return self._introduction(JOIN_EPOCH, ())
        if self._sends_all_fields:
            request = self._introduction(self.epoch, _by_topic(held))
        else:
            request = ConsumerGroupHeartbeatRequest(
                group_id=self._subscription.group,
                member_id=self.member_id,
                member_epoch=self.epoch,
                instance_id=self._subscription.instance_id,
                topic_partitions=owned,
            )
        self._owned_reported = held
        self._sends_all_fields = False
        return request

    def _held(self) -> PartitionSet:
        return self.owned | self._step.partitions if isinstance(self._step, Assign) else self.owned

    def _introduction(self, epoch: int, owned: tuple[TopicPartitions, ...]) -> ConsumerGroupHeartbeatRequest:
        about = self._subscription
        return ConsumerGroupHeartbeatRequest(
            group_id=about.group,
            member_id=self.member_id,
            member_epoch=epoch,
            instance_id=about.instance_id,
            rack_id=about.rack,
            rebalance_timeout_ms=about.rebalance_timeout_ms,
            subscribed_topic_names=about.topics,
            subscribed_topic_regex=about.pattern,
            server_assignor=about.assignor,
            topic_partitions=owned,
            client_id=about.client_id,
        )

    def accept(self, response: ConsumerGroupHeartbeatResponse, now_s: float, pause_s: float) -> None:
        """Apply a heartbeat response. After a retriable error the next heartbeat is due in ``pause_s``."""
        sent_in, self._in_flight = self._in_flight, None
        if self._left or self.failure is not None or sent_in != self._incarnation:
            return
        if response.error is ErrorCode.NONE:
            self._accept(response, now_s)
        elif response.error in FENCING:
            self.fence()
        elif response.error.retriable or self._may_be_released(response.error, now_s):
            self._sends_all_fields = True
            self.due_s = now_s + pause_s
        else:
            self._fail(error_for(response.error, response.message, response.info))

    def _may_be_released(self, error: ErrorCode, now_s: float) -> bool:
        """Return whether to keep waiting until the other member with this instance id leaves."""
        if error is not ErrorCode.UNRELEASED_INSTANCE_ID:
            return False
        if self._unreleased_since_s is None:
            self._unreleased_since_s = now_s
        return now_s - self._unreleased_since_s < UNRELEASED_S_MAX

    def _accept(self, response: ConsumerGroupHeartbeatResponse, now_s: float) -> None:
        self._unreleased_since_s = None
        if response.member_id:
            self.member_id = response.member_id
        if self.epoch is None:
            self._sends_all_fields = False
            self._owned_reported = NOTHING
        self.epoch = response.member_epoch
        changed = self._step is None and self._owned_reported != self.owned
        self.due_s = now_s if changed else now_s + response.heartbeat_interval_ms / 1000
        if response.assignment is not None:
            self._target = frozenset(
                TopicIdPartition(topic.topic_id, number) for topic in response.assignment for number in topic.partitions
            )

    def heartbeat_failed(self, now_s: float, pause_s: float) -> None:
        """Handle a heartbeat without a usable response. The next one repeats the member's full state."""
        sent_in, self._in_flight = self._in_flight, None
        if not self._left and self.failure is None and sent_in == self._incarnation:
            self._sends_all_fields = True
            self.due_s = now_s + pause_s

    def heartbeat_soon(self, now_s: float) -> None:
        """Make a heartbeat due now, unless one is under way. Used when the member's epoch may be outdated."""
        if self.due_s is not None:
            self.due_s = min(self.due_s, now_s)

    def fence(self) -> None:
        """Handle the member's removal from the group. It joins again once its lost partitions are dropped."""
        self._incarnation += 1
        self._in_flight = None
        self.epoch = None
        self._target = NOTHING
        self._lost = True
        self._sends_all_fields = True
        self.due_s = None

    def leave(self) -> ConsumerGroupHeartbeatRequest | None:
        """Return the last heartbeat, to send after all partitions are released.

        The result is None if the member never sent a heartbeat. Any other member must leave, because even an unanswered
        heartbeat may have added it to the group.
        """
        self._left = True
        self.due_s = None
        if not self._introduced:
            return None
        instance_id = self._subscription.instance_id
        return ConsumerGroupHeartbeatRequest(
            group_id=self._subscription.group,
            member_id=self.member_id,
            member_epoch=LEAVE_EPOCH if instance_id is None else STATIC_LEAVE_EPOCH,
            instance_id=instance_id,
        )

    def _fail(self, error: OttlaError) -> None:
        self.fence()
        self.failure = error

    # --- partitions --------------------------------------------------------------------------------------------------

    def next_step(self) -> RebalanceStep | None:
        """Begin and return the next Revoke, Assign or Lose step. Returns None if a step is running or none is due."""
        if self._step is not None or self._left:
            return None
        if self._lost:
            self._step = Lose(self.owned)
        elif revoked := self.owned - self._target:
            self._step = Revoke(revoked)
        elif assigned := self._target - self.owned:
            self._step = Assign(assigned)
        return self._step

    def still_wanted(self, step: RebalanceStep) -> bool:
        """Return whether a running step is still valid. The target may change while a slow Assign runs."""
        if isinstance(step, Assign):
            return not self._left and not self._lost and step.partitions <= self._target
        return not self._left

    def done(self, step: RebalanceStep, partitions: Iterable[TopicIdPartition], now_s: float) -> None:
        """Record that a rebalance step has ended, and which ``partitions`` it actually revoked or assigned."""
        assert step is self._step
        self._step = None
        if isinstance(step, Lose):
            self.owned = NOTHING
            self._lost = False
            self._owned_reported = None
            self.due_s = now_s if self.failure is None and not self._left else None
        elif isinstance(step, Revoke):
            self.owned -= frozenset(partitions)
        else:
            self.owned |= frozenset(partitions)
        if self.epoch is not None and self.owned != self._owned_reported:
            self.heartbeat_soon(now_s)


def _by_topic(partitions: PartitionSet) -> tuple[TopicPartitions, ...]:
    topics: dict[TopicId, list[int]] = {}
    for topic_id, number in sorted(partitions):
        topics.setdefault(topic_id, []).append(number)
    return tuple(TopicPartitions(topic_id, tuple(numbers)) for topic_id, numbers in topics.items())
