"""Decides whether a node that serves clients is isolated, and whether it is settled (``/health/settled``).

A node is *isolated* if no controller has accepted its heartbeats for two session timeouts. If the other nodes have a
majority, they have fenced it and elected other leaders. The node cannot tell this from a quorum that is down, so it
keeps serving reads, but reports that it is not ready. A node is also isolated if its metadata is stale.

A node is *settled* if an operator who has just started it may stop the next one:

- It is not isolated, fenced or degraded, and the quorum has a leader.
- Each of its replicas has been in sync since the node was last unfenced, and since that replica was last offline.
- The brokers that it has replaced at the same address have neither replicas nor a vote any more.
- The quorum is not about to make it a voter. If it is a voter, it has the quorum's log.
- If it is new and the cluster has three machines or more, the internal topics no longer have just one replica.

This check is also Kubernetes' readiness probe, so no single event may make all nodes fail it while the cluster works.
That is why the check ignores other nodes that are down, repairs that copy onto this node, and followers that only lag.
"""

import math
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping

from ottla.common.clock import Clock
from ottla.common.messages import counted
from ottla.log.model import BrokerId, TopicIdPartition
from ottla.protocol.nodes import Unsettled
from ottla.raft.consensus.voter_set import VoterSet
from ottla.raft.controller.balance_planner import BalancePolicy
from ottla.raft.controller.maintenance import awaiting_replicas
from ottla.raft.controller.voter_manager import expected_step
from ottla.raft.membership.quorum_role import QuorumRole
from ottla.raft.metadata.image import ANY_REPLICA, Broker, MetadataImage, Partition, Topic
from ottla.raft.metadata.image_changes import changed_partitions, changed_topics, replaced_topics
from ottla.raft.metadata.state_machine import MetadataStateMachine

ISOLATED_SESSIONS = 2
FOUNDED_S = 3.0
"""For this long, a new cluster may still turn out to be a second one. The members of an original cluster query a silent
member every second, also during the election that its loss may cause."""
WAIT = "Wait, and stop no other node meanwhile."
NO_LEADER = (
    "There is no leader to copy from. Start the other nodes, "
    'or see "A partition has no leader" in docs/troubleshooting.md.'
)
NO_CONTROLLER = "Check its network, and that a majority of the voters runs."


class IsrCatchUp:
    """The replicas of a node that must still join their ISRs. A replica that joined is not added again if it lags."""

    def __init__(self, local: BrokerId) -> None:
        self._local = local
        self._waiting: dict[str, set[int]] = {}  # partitions by topic name, never empty

    def begin(self, partitions: Iterable[tuple[Topic, Iterable[int]]]) -> None:
        """Start to track this node's out-of-sync replicas among the given (topic, partition numbers) pairs."""
        for topic, numbers in partitions:
            self.add(topic, numbers)

    def add(self, topic: Topic, numbers: Iterable[int]) -> None:
        if behind := {number for number in numbers if self._is_behind(topic, number)}:
            self._waiting.setdefault(topic.name, set()).update(behind)

    def follow(self, before: Mapping[str, Topic], now: Mapping[str, Topic]) -> None:
        """Apply a metadata change: stop waiting for replicas that have joined their ISR or left this node."""
        if not self._waiting:
            return
        for name in replaced_topics(before, now):
            self._waiting.pop(name, None)
        for topic in changed_topics(before, now):
            if (numbers := self._waiting.get(topic.name)) is not None:
                changed = numbers.intersection(changed_partitions(before[topic.name], topic))
                numbers -= {number for number in changed if not self._is_behind(topic, number)}
                if not numbers:
                    del self._waiting[topic.name]

    def _is_behind(self, topic: Topic, number: int) -> bool:
        partition = topic.partitions[number]
        return self._local in partition.replicas and self._local not in partition.isr

    @property
    def missing(self) -> str | None:
        """A message about this node's replicas that have yet to join their ISR, or None if there are none."""
        if not self._waiting:
            return None
        count = sum(map(len, self._waiting.values()))
        name, numbers = next(iter(self._waiting.items()))
        if count == 1:
            return f"its replica of {name}-{min(numbers)} is not in sync yet"
        return f"{count:,} of its replicas are not in sync yet, such as {name}-{min(numbers)}"

    def has_leaders(self, image: MetadataImage) -> bool:
        """Return whether any replica that must still join its ISR has a leader with which it can catch up."""
        return any(
            image.topics[name].partitions[number].leader is not None
            for name, numbers in self._waiting.items()
            for number in numbers
        )


def predecessors(image: MetadataImage, own: Broker) -> list[Broker]:
    """Return the brokers that ``own`` has replaced at the same host and port. They need not be fenced yet."""
    return [
        other
        for number, other in sorted(image.brokers.items())
        if number != own.broker_id and (other.host, other.port) == (own.host, own.port)
        if number in image.successors
    ]


def _awaits_election(image: MetadataImage, state: Partition) -> bool:
    """Return whether a recovered quorum is about to elect one of the partition's running replicas."""
    return state.last_known_leader == ANY_REPLICA and any(image.brokers[each].active for each in state.replicas)


class Readiness:
    """The readiness of one node. ``accepted_at_s`` returns when a controller last accepted its heartbeat."""

    def __init__(
        self,
        local: BrokerId,
        machine: MetadataStateMachine,
        quorum: QuorumRole,
        clock: Clock,
        accepted_at_s: Callable[[], float],
        session_s: float,
        grown_topics: Collection[str],
        has_stale_metadata: Callable[[], bool] = lambda: False,
    ) -> None:
        self._local = local
        self._machine = machine
        self._quorum = quorum
        self._clock = clock
        self._accepted_at_s = accepted_at_s
        self._isolated_after_s = ISOLATED_SESSIONS * session_s
        self._has_stale_metadata = has_stale_metadata
        self._grown_topics = grown_topics
        self._replicas = IsrCatchUp(local)
        self._ready_at_s: float | None = None
        self._founded_until_s = -math.inf
        # The absent members that a new node at a new address may be meant to replace, as a rebuilt machine is.
        self._absent: list[Broker] = []

    def begin(self, *, is_sole_founder: bool) -> None:
        """Start tracking whether the newly ready node is settled. A sole founder has founded its cluster alone."""
        image, self._ready_at_s = self._machine.image, self._clock.monotonic()
        self._replicas.begin(self._machine.replicas.partitions_of(self._local))
        own = image.brokers[self._local]
        is_first_run = not own.disk_epochs
        if is_first_run and is_sole_founder:
            self._founded_until_s = self._ready_at_s + FOUNDED_S
        if is_first_run and not predecessors(image, own):
            self._absent = [each for _, each in sorted(image.brokers.items()) if each.fenced]

    def follow(self, before: MetadataImage, image: MetadataImage, offline: Iterable[TopicIdPartition]) -> None:
        """Update from a new image what keeps this node unsettled. ``offline`` are the replicas it cannot serve."""
        if self._ready_at_s is None:
            return
        self._replicas.follow(before.topics, image.topics)
        was, own = before.brokers.get(self._local), image.brokers.get(self._local)
        if was is not None and own is not None and was.fenced_index != own.fenced_index:
            self._replicas.begin(self._machine.replicas.partitions_of(self._local))
        for topic_id, number in offline:
            if (topic := image.topic_by_id(topic_id)) is not None:
                self._replicas.add(topic, [number])
        self._absent = [
            each
            for each in self._absent
            if (now := image.brokers.get(each.broker_id)) is not None and now.fenced
            if each.broker_id not in image.successors
        ]

    @property
    def is_isolated(self) -> bool:
        """Whether no controller has accepted this node's heartbeats for long, or it gets no metadata any more."""
        if self._ready_at_s is None:
            return False
        if self._has_stale_metadata():
            return True
        return self._clock.monotonic() - max(self._ready_at_s, self._accepted_at_s()) > self._isolated_after_s

    @property
    def founding_s(self) -> float:
        """The seconds until a node that has just founded a cluster alone can be settled.

        If the node belongs to an older cluster and has lost its disk, that cluster's members can contact it during this
        time; see second_cluster.py.
        """
        return max(0.0, self._founded_until_s - self._clock.monotonic())

    def unsettled(self) -> Unsettled | None:
        """Return why a rolling restart must not move on from this node yet, or None. Call once the node is ready."""
        return next(self._reasons(self._machine.image), None)

    def absent_members(self) -> list[BrokerId]:
        """Return the fenced nodes that have replicas or a vote. This node can be settled in spite of them."""
        voters, replicas = self._quorum.voters, self._machine.replicas.load.replicas
        brokers = sorted(self._machine.image.brokers.items())
        return [number for number, each in brokers if each.fenced and (replicas[number] or number in voters)]

    def _reasons(self, image: MetadataImage) -> Iterator[Unsettled]:
        own = image.brokers.get(self._local)
        if own is None or own.fenced or self.is_isolated or self._quorum.leader_id is None:
            yield Unsettled("it has no contact with a controller", NO_CONTROLLER)
            return
        if own.degradation is not None:
            yield Unsettled(f"it is degraded, because {own.degradation.evidence}", f"{WAIT} See: ottla doctor")
        replaced = predecessors(image, own)
        for other in replaced:
            yield from self._replicas_of_predecessor(image, other)
        if (missing := self._replicas.missing) is not None:
            remedy = f"{WAIT} If this lasts: ottla doctor" if self._replicas.has_leaders(image) else NO_LEADER
            yield Unsettled(missing, remedy)
        yield from self._votes(image, replaced)
        for name, leader in () if own.disk_epochs else awaiting_replicas(image, self._grown_topics):
            if leader != self._local:
                yield Unsettled(f"only n{leader} has {name} so far", f"{WAIT} To see the progress: ottla status")
        for other in self._absent:
            if self._held_by(other.broker_id)[0]:
                number = other.broker_id
                yield Unsettled(
                    f"it is new, and n{number} is down and still has replicas",
                    f"Start n{number}. If this node replaces it: ottla node replace {number} --by {self._local}",
                )

    def _held_by(self, broker: BrokerId) -> tuple[int, list[str]]:
        """Return how many of a broker's partitions have a leader or soon will, and the names of the leaderless ones."""
        total = self._machine.replicas.load.replicas[broker]
        leaderless = [
            f"{topic.name}-{number}"
            for topic, numbers in self._machine.replicas.partitions_of(broker)
            for number in numbers
            if (state := topic.partitions[number]).leader is None and not _awaits_election(self._machine.image, state)
        ]
        return total - len(leaderless), leaderless

    def _replicas_of_predecessor(self, image: MetadataImage, other: Broker) -> Iterator[Unsettled]:
        number = other.broker_id
        count, leaderless = self._held_by(number)
        if count:
            is_on = BalancePolicy.of(image).mode != "off"
            command = f"ottla node replace {number} --by {self._local}"
            remedy = f"They move only on request: {command}"
            if is_on and other.drained:
                remedy = f"n{number} is drained, so no move starts by itself: ottla node undrain {number}"
            elif is_on:
                remedy = f"{WAIT} If ottla status shows that none of them moves: {command}"
            yield Unsettled(f"it must still take over {counted(count, 'replica')} of n{number}", remedy)
        if leaderless:
            more = f" and {len(leaderless) - 1:,} more" if len(leaderless) > 1 else ""
            yield Unsettled(
                f"it cannot take over {leaderless[0]}{more} from n{number}, because there is no leader to copy from",
                f"Check that the disk of n{number} is mounted, and that all other nodes run. "
                f"If that disk is lost: ottla node decommission {number}",
            )

    def _votes(self, image: MetadataImage, replaced: list[Broker]) -> Iterator[Unsettled]:
        voters: VoterSet = self._quorum.position.voters.voters  # the committed ones
        for other in replaced:
            if other.broker_id in voters:
                yield Unsettled(f"no node has taken over the vote of n{other.broker_id} yet", WAIT)
        if self._local in voters:
            if not self._quorum.takes_part:
                yield Unsettled("it does not vote until it has the quorum's log again", WAIT)
        else:
            step = expected_step(image, voters, self._quorum.leader_id or 0)
            if step.voters is not None and (self._local in step.learners or (replaced and step.learners)):
                yield Unsettled("the quorum is about to get another voter", WAIT)
