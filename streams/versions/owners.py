"""Tells the internal topics of an application from topics of users and other applications that have the same names.

The store `eu-totals` of `shop` and the store `totals` of `shop-eu` both need the topic `shop-eu-totals-changelog`.
"""

from collections.abc import Iterable, Mapping

from ottla.client import Client, ConfigError
from ottla.client.spi.owners import TopicMetadata, claim, foreign_topic
from ottla.common.owners import OWNER, STREAMS, Owner, owner_of, recorded_owner
from ottla.common.streams_topics import REPARTITION_SUFFIX

from ..legacy.owners import is_own
from ..registry.entries import SUFFIX
from ..registry.reader import WorkerRegistry


def wanted_owner(app: str, topic: str) -> Owner:
    """Return the owner that the application records for one of its internal topics."""
    role = "registry" if topic == app + SUFFIX else "repartition" if topic.endswith(REPARTITION_SUFFIX) else "changelog"
    return Owner(STREAMS, app, role)


def name_taken(app: str, topic: str, present: Owner | None) -> ConfigError:
    """Return the error for an internal topic that has another owner."""
    what = "the application" if topic == app + SUFFIX else "the application or the step"
    return foreign_topic(topic, present, wanted_owner(app, topic), f"Give {what} another name.")


class Ownership:
    """Which of the cluster's ``topics`` an application owns. They were listed before its ``registry`` was read."""

    def __init__(self, app: str, topics: Mapping[str, TopicMetadata], registry: WorkerRegistry) -> None:
        self._app, self._topics, self._registry = app, topics, registry

    def is_foreign(self, topic: str) -> bool:
        """Return whether the name of one of the application's internal topics is taken by another owner's topic."""
        if (present := self._topics.get(topic)) is None:
            return False
        owner = wanted_owner(self._app, topic)
        if OWNER in present.configs:
            return recorded_owner(present.configs) != owner
        return not is_own(topic, owner, self._topics, self._registry)

    def refusal(self, topic: str) -> ConfigError:
        """Return the error for a topic that ``is_foreign``."""
        present = owner_of(topic, self._topics)
        return name_taken(self._app, topic, None if present == wanted_owner(self._app, topic) else present)

    async def claim(self, client: Client, internal: Iterable[str]) -> None:
        """Record the owner of those topics that lack one. The registry is last, as it has the evidence until then."""
        for topic in (*internal, self._app + SUFFIX):
            is_due = topic in self._topics and not self.is_foreign(topic)
            if is_due and not await claim(client.cluster, self._topics[topic], wanted_owner(self._app, topic)):
                return
