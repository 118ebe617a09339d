"""Summarizes the metadata of all topics, so that the rules need not look at each partition for each diagnosis."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from ottla.protocol.message import INTERNAL_TOPICS
from ottla.raft.metadata.image import DEFAULT_REPLICATION_FACTOR, Partition, Topic, rules_of

from .findings import NAMES_MAX

Nodes = tuple[int, ...]


@dataclass(slots=True)
class Partitions:
    """A number of partitions, and the first of their names. Those of internal topics come last."""

    count: int = 0
    names: list[str] = field(default_factory=list)

    def add(self, count: int, *names: str) -> None:
        self.count += count
        self.names = sorted((*self.names, *names), key=lambda name: (name.startswith("_"), name))[:NAMES_MAX]

    def have(self) -> str:
        """Return the names as the beginning of a sentence: ``a-0, a-1 and 7 more have``."""
        more = f" and {self.count - len(self.names):,} more" if self.count > len(self.names) else ""
        return f"{', '.join(self.names)}{more} {'has' if self.count == 1 else 'have'}"


@dataclass(slots=True)
class TopicSummary:
    """The names of the topics and partitions in unusual states. ``defaults`` are the cluster's settings."""

    defaults: Mapping[str, str]
    partitions: int = 0
    under_replicated: int = 0
    # Partitions without a leader, by their replicas.
    leaderless: defaultdict[Nodes, Partitions] = field(default_factory=lambda: defaultdict(Partitions))
    # Partitions with fewer in-sync replicas than min.insync.replicas, by the missing nodes followed by the leader.
    starved: defaultdict[Nodes, Partitions] = field(default_factory=lambda: defaultdict(Partitions))
    # The other partitions with replicas that are not in sync, in the same way.
    behind: defaultdict[Nodes, Partitions] = field(default_factory=lambda: defaultdict(Partitions))
    holders: set[int] = field(default_factory=set)  # the nodes with replicas
    rebuilt: set[int] = field(default_factory=set)  # the nodes whose replicas others are rebuilding
    displaced: Counter[int] = field(default_factory=Counter)  # by preferred replica, the partitions that others lead
    few_replicas: defaultdict[int, list[str]] = field(default_factory=lambda: defaultdict(list))  # topics, by replicas
    growing: set[str] = field(default_factory=set)  # those of them that the cluster can give three replicas
    # Topics with three replicas that acknowledge what one of them has, by whether they are mirrored.
    alone: defaultdict[bool, list[str]] = field(default_factory=lambda: defaultdict(list))

    def add(self, topics: Iterable[Topic]) -> None:
        for topic in topics:
            for number, partition in enumerate(topic.partitions):
                self._add_partition(topic, number, partition)
            self._add_topic(topic)

    def _add_partition(self, topic: Topic, number: int, state: Partition) -> None:
        self.partitions += 1
        self.under_replicated += state.under_replicated
        self.holders.update(state.replicas)
        if state.move == "repair":
            self.rebuilt.update(state.removing)
        if state.leader is None:
            self.leaderless[state.replicas].add(1, f"{topic.name}-{number}")
            return
        if state.leader != state.replicas[0]:
            self.displaced[state.replicas[0]] += 1
        if len(state.isr) < len(state.replicas) and (missing := state.out_of_sync):
            is_starved = len(state.isr) < rules_of(state, topic.configs, self.defaults).minimum
            (self.starved if is_starved else self.behind)[*missing, state.leader].add(1, f"{topic.name}-{number}")

    def _add_topic(self, topic: Topic) -> None:
        short = [each for each in topic.partitions if len(each.target) < DEFAULT_REPLICATION_FACTOR]
        if short:
            self.few_replicas[min(len(each.target) for each in short)].append(topic.name)
            if topic.name in INTERNAL_TOPICS or all(each.gains_replicas and not each.pinned for each in short):
                self.growing.add(topic.name)
        elif not (first := topic.partitions[0]).adding and rules_of(first, topic.configs, self.defaults).minimum == 1:
            self.alone[bool(topic.mirror_writer)].append(topic.name)
