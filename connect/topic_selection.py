"""The topics that a sink reads: names, patterns such as ``public.*``, or Kafka Connect's ``topics.regex``."""

import logging
import re
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress

from ottla.client import Client, ConfigError, TopicNotFound
from ottla.client.capture.captured_tables import TABLES_TOPIC
from ottla.client.spi.cluster import matching
from ottla.client.spi.origins import is_being_undeleted
from ottla.common.owners import CONNECT, STREAMS, Described, has_role

from .tasks.dead_letters import dead_letter_topic
from .tasks.source.offset_store import OFFSETS

log = logging.getLogger("ottla.connect")

REGEX = "topics.regex"
RESERVED = re.compile(r"^dlq(?=\.)|^__|^_schemas$")
"""The names that Kafka reserves for dead letters and for the topics of brokers and registries.

A pattern selects such a topic only if it contains that part literally: ``dlq.*`` matches ``dlq.orders``, but ``*`` does
not.
"""


def is_pattern(topic: str) -> bool:
    """Whether an entry of a sink's ``topics`` setting contains a wildcard."""
    return "*" in topic or "?" in topic


class TopicSelection:
    """Selects a sink's topics by name or pattern. Patterns never match the topics listed in ``internal``."""

    def __init__(self, name: str, topics: Sequence[str], regex: str = "", internal: Collection[str] = ()) -> None:
        self._sink = name
        self._names = [topic for topic in topics if not is_pattern(topic)]
        self._patterns = {topic: _as_regex(topic) for topic in topics if is_pattern(topic)}
        self._patterns |= {regex: regex} if regex else {}
        self._internal = {*internal, OFFSETS, TABLES_TOPIC, dead_letter_topic(name)}
        self._logged: set[str] = set()
        try:
            for pattern in self._patterns.values():
                matching(pattern, ())
        except ValueError as error:
            raise ConfigError(f"{error}.") from None

    def missing(self, present: Collection[str]) -> list[str]:
        """Return the names and patterns for which there is no topic."""
        unmatched = [text for text, pattern in self._patterns.items() if not matching(pattern, present)]
        return [name for name in self._names if name not in present] + unmatched

    async def existing(self, client: Client, known: Collection[str] = ()) -> list[str]:
        """Return the selected topics that exist and are not in ``known``. Raises OttlaError."""
        present = []
        if names := [name for name in self._names if name not in known]:
            await client.cluster.refresh(names)
        for name in names:
            with suppress(TopicNotFound):
                await client.cluster.topic(name, timeout_s=0)
                present.append(name)
        if self._patterns:
            matches = self.matches({topic.name: topic for topic in await client.admin.list_topics()})
            if new := sorted(matches.difference(known, present)):
                await client.cluster.refresh(new)
                present += new
        cached = client.cluster.known_topic
        return [name for name in present if not ((topic := cached(name)) and is_being_undeleted(topic.configs))]

    def matches(self, topics: Mapping[str, Described]) -> set[str]:
        """Return the topics that the patterns select. Pass all topics, or internal ones may go unrecognized."""
        selected, excluded = set[str](), set[str]()
        for text, pattern in self._patterns.items():
            for topic in matching(pattern, topics):
                is_internal = topic in self._internal or has_role(topic, topics, CONNECT)
                is_meant = not is_internal and all(part in text for part in _reserved_parts(topic, topics))
                (selected if is_meant else excluded).add(topic)
        if new := excluded.difference(selected, self._names, self._logged):
            self._logged = self._logged.intersection(topics) | new
            log.info("%s leaves out internal and dead letter topics: %s.", self._sink, ", ".join(sorted(new)))
        return selected


def _reserved_parts(topic: str, topics: Mapping[str, Described]) -> list[str]:
    """Return the parts of its name that a pattern must spell out to select a topic, such as ``-changelog``."""
    return RESERVED.findall(topic) + [f"-{topic.rpartition('-')[2]}"] * has_role(topic, topics, STREAMS)


def _as_regex(pattern: str) -> str:
    if not re.fullmatch(r"[a-zA-Z0-9._*?-]+", pattern):
        hint = f"The wildcards are * and ?. Give a regular expression as {REGEX}."
        raise ConfigError(f"{pattern!r:.100} in topics can match no topic.", hint=hint)
    return pattern.replace(".", r"\.").replace("?", ".").replace("*", ".*")
