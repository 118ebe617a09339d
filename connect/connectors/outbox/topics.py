"""Finds the topics that a relay cannot write from their metadata, since a failing write may take until its timeout."""

import math
from collections.abc import Iterable

from ottla.client import Client, NotAuthorized, OttlaError
from ottla.client.spi.cluster import check_permission
from ottla.client.spi.origins import is_being_copied

from ...capture.retention import is_compacted

VALID_S = 5.0
"""A writable topic is checked again after this time."""


class RelayTopics:
    """The topics of a relay without transforms."""

    def __init__(self, client: Client) -> None:
        self._cluster = client.cluster
        self._writable: set[str] = set()
        self._until_s = -math.inf

    def forget(self) -> None:
        self._writable.clear()

    def needs_keys(self, topic: str) -> bool:
        return (known := self._cluster.known_topic(topic)) is not None and is_compacted(known.configs)

    async def obstacles(self, topics: Iterable[str], now_s: float) -> dict[str, str]:
        """Return the topics that cannot be written, with the causes. Missing ones are created if that is allowed."""
        if now_s >= self._until_s:
            self._writable, self._until_s = set(), now_s + VALID_S
        if not (unknown := set(topics) - self._writable):
            return {}
        try:
            await self._cluster.refresh(unknown, auto_create=True)
        except OttlaError:  # the producer waits for the cluster, and reports the error
            return {}
        found = {topic: cause for topic in unknown if (cause := await self._obstacle(topic))}
        self._writable |= unknown - found.keys()
        return found

    async def _obstacle(self, topic: str) -> str:
        known = self._cluster.known_topic(topic)
        if known is None or not known.topic_id:
            try:
                await check_permission(self._cluster, "write", "topic", topic)
            except NotAuthorized as error:
                return str(error)
            return (known.message if known else "") or f"there is no topic {topic}"
        if is_being_copied(known.configs):
            return "it is being mirrored or restored"
        for each in known.partitions:
            if each.leader is None:
                return f"its partition {each.partition} has no leader"
            if len(each.isr) < min(int(known.configs.get("min.insync.replicas", 1)), len(each.replicas)):
                return f"its partition {each.partition} has fewer in-sync replicas than min.insync.replicas"
        return ""
