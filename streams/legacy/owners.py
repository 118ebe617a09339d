"""Decides whether a topic without a recorded owner is an application's, by what earlier releases have left."""

from collections.abc import Mapping

from ottla.common.legacy import has_streams_settings
from ottla.common.owners import OWNER, Described, Owner, owner_of
from ottla.common.streams_topics import CHANGELOG_SUFFIX

from ..registry.entries import SUFFIX
from ..registry.reader import WorkerRegistry


def is_own(topic: str, owner: Owner, topics: Mapping[str, Described], registry: WorkerRegistry) -> bool:
    """Return whether there is evidence that ``owner`` has created a topic. ``registry`` is that application's."""
    app, presumed = owner.name, owner_of(topic, topics)
    if owner.role == "registry":
        return presumed == owner or bool(registry.program or registry.entries or registry.stores)
    stored = {f"{app}-{store}{CHANGELOG_SUFFIX}" for store in registry.stores}
    stored |= {f"{app}-{name}" for name in registry.lineage}
    stored |= {each for subtopology in registry.program for each in subtopology.topics}
    if not has_streams_settings(topics[topic].configs):  # only 0.1.0 or an operator has created it so
        return topic in stored and app + SUFFIX in topics and OWNER not in topics[app + SUFFIX].configs
    # A worker that may not write the registry has stored no topology.
    return topic in stored or presumed is None or (presumed == owner and not _has_namesake(app, topics))


def _has_namesake(app: str, topics: Mapping[str, Described]) -> bool:
    """Return whether an application with a shorter name, as `shop` is for `shop-eu`, may have unclaimed topics."""
    shorter = (app[:end] for end, letter in enumerate(app) if letter == "-")
    return any(owner_of(name + SUFFIX, topics) and OWNER not in topics[name + SUFFIX].configs for name in shorter)
