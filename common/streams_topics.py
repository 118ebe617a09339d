"""Recognizes the internal topics of Streams applications by their names."""

from collections.abc import Collection

REPARTITION_SUFFIX, CHANGELOG_SUFFIX, REGISTRY_SUFFIX = "-repartition", "-changelog", "-roster"
REGISTRY_MESSAGE_BYTES = 16 << 20
"""The ``max.message.bytes`` of a worker registry."""
WATERMARK_HEADER = "ottla.streams.time"
"""The first header of a watermark record in a repartition topic. Even an idle application writes them each second."""
POSITIONS_PREFIX = "ottla.streams 1 "
"""The beginning of an offset's metadata that has the positions of an application's stores."""
POSITIONS_CHARS_MAX = 4_096
"""Coordinators accept positions of this length even if ``offset.metadata.max.bytes`` is lower."""


def application_of(topic: str, topics: Collection[str]) -> str | None:
    """Return the application that has ``topic`` as a repartition topic, changelog or worker registry, or None.

    A user's own topic may have the same suffix. So an application is recognized only if ``topics``, the existing
    topics, include its registry and one of its repartition topics or changelogs.
    """
    if topic.endswith(REGISTRY_SUFFIX):
        name = topic.removesuffix(REGISTRY_SUFFIX)
        own = (each for each in topics if each.startswith(f"{name}-"))
        return name if any(each.endswith((REPARTITION_SUFFIX, CHANGELOG_SUFFIX)) for each in own) else None
    if not topic.endswith((REPARTITION_SUFFIX, CHANGELOG_SUFFIX)):
        return None
    name = topic
    while name := name.rpartition("-")[0]:
        if name + REGISTRY_SUFFIX in topics:
            return name
    return None
