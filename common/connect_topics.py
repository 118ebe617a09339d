"""The names of the topics in which connectors keep their state."""

from collections.abc import Collection

OFFSETS_TOPIC, TABLES_TOPIC = "connect-offsets", "connect-tables"
"""All connectors share these topics, so a permission on them covers the state of every team's connectors."""
OWN_OFFSETS_PREFIX = f"{OFFSETS_TOPIC}."


def own_offsets_topic(connector: str) -> str:
    """Return a connector's own offsets topic, for when its user has no access to the shared ``connect-offsets``."""
    return OWN_OFFSETS_PREFIX + connector


def worker_groups(topics: Collection[str]) -> list[str]:
    """Return the names of the worker groups that have both ``NAME-work`` and ``NAME-configs`` among ``topics``."""
    names = (name.removesuffix("-work") for name in topics if name.endswith("-work"))
    return sorted(name for name in names if f"{name}-configs" in topics)
