"""Finds the events of nodes, the quorum and partitions.

The quorum's leader reports what the metadata shows, so each such event is recorded once. All nodes follow the state,
since any may lead next. What happens to a node itself, or while there is no leader, each node reports on its own.
"""

import asyncio
from collections.abc import Callable, Sequence
from itertools import islice
from typing import Protocol

from ottla.common.clock import Clock
from ottla.log.model import BrokerId
from ottla.protocol.health import Outlier
from ottla.protocol.history import Event, EventKind
from ottla.raft.metadata.image import Broker, MetadataImage
from ottla.raft.metadata.state_machine import MetadataStateMachine

from ..peers.controller_channel import LinkLost
from ..peers.coordinator_messages import ProbeRequest
from ..peers.node_streams import SendToBroker
from .copies import members_of
from .timeline import TOPICS_MAX, Timeline, listed

PROBE_S = 2.0
STALL_S = 2.0
"""A longer delay of the event loop is an event."""
EXAMINED_MAX = 2_000
"""Of more offline partitions, only these name their topics and nodes."""
LIFECYCLE: tuple[EventKind, ...] = ("node_started", "node_stopped", "node_failed")


class QuorumView(Protocol):
    """What this node knows of the metadata quorum."""

    @property
    def is_leader(self) -> bool: ...
    @property
    def leader_id(self) -> int | None: ...
    @property
    def term(self) -> int: ...


def _partitions(count: int) -> str:
    return f"{count:,} partition{'s have' if count != 1 else ' has'}"


class ClusterEvents:
    """Adds the events of the cluster to a node's timeline. It does nothing before ``begin``."""

    def __init__(
        self,
        local: BrokerId,
        timeline: Timeline,
        clock: Clock,
        machine: MetadataStateMachine,
        quorum: QuorumView,
        outliers: Callable[[], Sequence[Outlier]],
        send: SendToBroker,
    ) -> None:
        self._local, self._timeline, self._clock, self._machine = local, timeline, clock, machine
        self._quorum, self._outliers, self._send = quorum, outliers, send
        self._has_begun = self._is_disk_full = self._has_reported_loss = False
        self._term = 0
        self._leaderless_ms: int | None = None  # since when this node knows no leader of the quorum
        self._offline, self._offline_topics = 0, dict[str, None]()  # as last reported
        self._offline_changed_ms: int | None = None
        self._known_outliers: dict[BrokerId, str] = {}

    @property
    def has_quorum(self) -> bool:
        return self._quorum.leader_id is not None

    def _of_node(self, kind: EventKind, node: int, text: str, time_ms: int | None = None) -> None:
        self._timeline.add(kind, f"node:{node}", f"n{node} {text}", key=f"{kind} {node}", time_ms=time_ms)

    # --- this node ---------------------------------------------------------------------------------------------------

    def begin(self) -> None:
        """Note that the node has caught up, so that further changes of the metadata are news."""
        self._has_begun, self._offline = True, len(self._machine.replicas.leaderless)
        self._offline_topics = self._offline_now()[0]
        if not self._quorum.is_leader or len(self._machine.image.brokers) == 1:
            self._term = self._quorum.term

    def started(self, version: str, time_ms: int, last: Event | None, recorded_until_ms: int) -> None:
        """Report the start. ``last`` is the node's last report of a start or an end, which a crash has left out."""
        if last.kind == "node_started" if last else recorded_until_ms:  # the start may be more than a week ago
            text = "ended without a shutdown: it crashed, was killed or lost power."
            self._of_node("node_failed", self._local, text, max(recorded_until_ms, last.time_ms + 1 if last else 0))
        self._of_node("node_started", self._local, f"started, with version {version}.", time_ms)

    def stopped(self, error: BaseException | None) -> None:
        if error is None:
            self._of_node("node_stopped", self._local, "was shut down.")
        else:
            self._of_node("node_failed", self._local, f"stopped after an error: {str(error) or type(error).__name__}")

    def stalled(self, seconds: float) -> None:
        if seconds >= STALL_S:
            text = f"did not run for at least {seconds:,.0f} s: it was paused, or lacked CPU or memory."
            self._of_node("node_stalled", self._local, text, self._clock.now_ms() - int(1000 * seconds))

    def directory_failed(self, path: object, error: object) -> None:
        self._of_node("disk_failed", self._local, f"has lost its log directory {path}: {error}")

    def disk_measured(self, *, is_full: bool) -> None:
        if is_full and not self._is_disk_full:
            self._of_node("disk_full", self._local, "has a full disk, and refuses records for the partitions on it.")
        elif self._is_disk_full and not is_full:
            self._of_node("disk_recovered", self._local, "has free disk space again.")
        self._is_disk_full = is_full

    # --- the metadata ------------------------------------------------------------------------------------------------

    def follow(self, before: MetadataImage, image: MetadataImage) -> None:
        """Note a new image of the metadata."""
        if not self._has_begun:
            return
        if self._offline_changed_ms is None and len(self._machine.replicas.leaderless) != self._offline:
            self._offline_changed_ms = self._clock.now_ms()
        self._note_leader()
        if image.brokers is not before.brokers and self._quorum.is_leader:
            for number, broker in image.brokers.items():
                if (old := before.brokers.get(number)) is not None and old != broker:
                    self._broker_changed(old, broker)

    def _broker_changed(self, old: Broker, new: Broker) -> None:
        node, is_same_run = new.broker_id, old.incarnation_id == new.incarnation_id
        if is_same_run and new.fenced and not (old.fenced or old.draining or new.draining):
            self._of_node("node_failed", node, "failed: it stopped sending heartbeats, and was fenced.")
        elif is_same_run and old.fenced and not (new.fenced or old.never_served):
            self._of_node("node_returned", node, "sends heartbeats again, without a restart.")
        if new.degradation is not None and old.degradation is None:
            state = "cannot join" if new.is_unreached else "was demoted"
            self._of_node("node_demoted", node, f"{state}: {new.degradation.evidence}.")
        elif old.degradation is not None and new.degradation is None:
            self._of_node("node_recovered", node, "is no longer demoted.")

    async def check(self) -> None:
        """Report what has changed since the last sample."""
        self._check_partitions()
        self._check_outliers()
        self._note_leader()
        if self._quorum.leader_id is not None:
            return
        if self._leaderless_ms is None:  # an ordinary election is over by the next sample
            self._leaderless_ms = self._clock.now_ms()
        elif not self._has_reported_loss:
            self._has_reported_loss, since_ms = True, self._leaderless_ms
            silent = await self._silent_nodes()
            cause = f", and cannot reach {listed(f'n{node}' for node in silent)}" if silent else ""
            text = f"n{self._local} knows no leader of the metadata quorum{cause}."
            self._timeline.add("quorum_lost", "cluster", text, key="quorum_lost", time_ms=since_ms)

    def _note_leader(self) -> None:
        leader, term = self._quorum.leader_id, self._quorum.term
        if leader is not None:
            if self._has_reported_loss or (term != self._term and self._quorum.is_leader):
                text = f"n{leader} leads the metadata quorum, in term {term}."
                self._timeline.add("quorum_leader", "cluster", text, key=f"quorum_leader {term}")
            self._term, self._leaderless_ms, self._has_reported_loss = term, None, False

    async def _silent_nodes(self) -> list[BrokerId]:
        async def is_silent(node: BrokerId) -> bool:
            try:
                async with asyncio.timeout(PROBE_S):
                    await self._send(node, ProbeRequest())
            except LinkLost, TimeoutError:
                return True
            return False

        nodes = [each.broker_id for each in members_of(self._machine.image)]
        return [node for node, it in zip(nodes, await asyncio.gather(*map(is_silent, nodes)), strict=True) if it]

    def _check_outliers(self) -> None:
        found = {each.node: each for each in self._outliers()}
        if self._quorum.is_leader:
            for node, outlier in found.items():
                if node not in self._known_outliers and not outlier.is_degraded:
                    self._of_node("node_outlier", node, outlier.describe().removeprefix(f"n{node} "))
            for node, state in self._known_outliers.items():
                if node not in found and state == "outlier":
                    self._of_node("node_recovered", node, "is no longer an outlier.")
        self._known_outliers = {node: "degraded" if it.is_degraded else "outlier" for node, it in found.items()}

    def _offline_now(self) -> tuple[dict[str, None], list[BrokerId]]:
        """Return the topics with partitions that have no leader, and the nodes of their replicas."""
        image, topics, nodes = self._machine.image, dict[str, None](), set[BrokerId]()
        for topic_id, number in islice(self._machine.replicas.leaderless, EXAMINED_MAX):
            if (topic := image.topic_by_id(topic_id)) is not None:
                topics[topic.name] = None
                nodes.update(topic.partitions[number].replicas)
        return topics, sorted(nodes)

    def _check_partitions(self) -> None:
        count, before = len(self._machine.replicas.leaderless), self._offline
        time_ms, self._offline_changed_ms, self._offline = self._offline_changed_ms, None, count
        if count == before:
            return
        topics, nodes = self._offline_now()
        back, self._offline_topics = [name for name in self._offline_topics if name not in topics], topics
        if not self._quorum.is_leader:
            return
        kind: EventKind
        if count > before:
            kind, named = "partitions_offline", list(topics)
            text = f"{_partitions(count)} no leader, in {listed(named)}. Replicas: {listed(f'n{it}' for it in nodes)}."
        else:
            kind, named = "partitions_online", back
            text = f"{_partitions(before - count)} a leader again{f', and {count:,} still none' if count else ''}."
        self._timeline.add(kind, "cluster", text, topics=named[:TOPICS_MAX], key=f"{kind} {count}", time_ms=time_ms)
