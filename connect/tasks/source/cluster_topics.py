"""Looks up the identity and history of the topics that a source writes."""

from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import Protocol

from ottla.client import Client, NotAuthorized
from ottla.client.spi.origins import TopicOrigin, epoch_ends, is_being_copied, origin_of

from ...capture.registry import partition_ends
from ...capture.retention import is_compacted
from .decision import TopicState


class TopicLookup(Protocol):
    """The topics of a cluster."""

    async def states(self, names: Collection[str], *, refreshes: bool = True) -> dict[str, TopicState]:
        """Return the states of topics, except of those that cannot be described, or are being restored or mirrored."""

    async def ends(self, name: str) -> tuple[int, ...]:
        """Return the end offsets of a topic's partitions, or () if the user may not see them."""

    async def epoch_ends(self, topic_id: str, epochs: Mapping[int, int]) -> Mapping[int, int]:
        """Return where a leader epoch ends in each of these partitions, if the user may see that."""


class ClusterTopics:
    """The ``TopicLookup`` of one run of a task."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._origins: dict[str, TopicOrigin | None] = {}  # by topic id; one changes only while its topic is copied

    async def states(self, names: Collection[str], *, refreshes: bool = True) -> dict[str, TopicState]:
        cluster, states = self._client.cluster, {}
        if names and refreshes:
            await cluster.refresh(names)
        for name, known in [(name, cluster.known_topic(name)) for name in names]:
            if known is None or known.error.name == "UNKNOWN_TOPIC_OR_PARTITION":
                states[name] = TopicState()
            elif is_being_copied(known.configs):
                self._origins.pop(known.topic_id or "", None)
            elif topic_id := known.topic_id:
                if topic_id not in self._origins:
                    self._origins[topic_id] = await origin_of(cluster, topic_id)
                # A response to the source's producer may have brought a newer epoch than the topic's metadata has.
                leaders = ((cluster.leader(topic_id, each.partition), each) for each in known.partitions)
                epochs = tuple(leader.epoch if leader else each.leader_epoch for leader, each in leaders)
                origin = self._origins[topic_id]
                states[name] = TopicState(topic_id, len(epochs), origin, is_compacted(known.configs), epochs)
        return states

    async def ends(self, name: str) -> tuple[int, ...]:
        with suppress(NotAuthorized):
            return await partition_ends(self._client, name)
        return ()

    async def epoch_ends(self, topic_id: str, epochs: Mapping[int, int]) -> Mapping[int, int]:
        with suppress(NotAuthorized):
            return await epoch_ends(self._client.cluster, topic_id, epochs)
        return {}
