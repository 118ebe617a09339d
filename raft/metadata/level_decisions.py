"""Decisions about the cluster's level, and about nodes that are gone for good."""

from collections.abc import Iterable

from ottla.log.model import BrokerId

from .commands import OpenLevel, RetireNode, SetLevel
from .decision import Decision, DecisionContext, refuse
from .events import BrokerRetired, LevelOpened, LevelSet
from .image import MetadataImage
from .results import Done


def set_level(context: DecisionContext, body: SetLevel) -> Decision:
    """Raise the cluster's level by one, and retire the nodes that never come back.

    The controller proposes this only when all other members know the level.
    """
    image = context.image
    if body.level == image.feature_level:
        return Decision((), Done())
    if body.level != image.feature_level + 1:
        return refuse("INVALID_REQUEST", f"the cluster is at level {image.feature_level}; levels rise one at a time")
    retired = sorted(set(body.retired) & set(image.brokers))
    if (why := _why_needed(image, retired)) is not None:
        return refuse("INVALID_REQUEST", why)
    return Decision([LevelSet(body.level), *(_retired(image, broker) for broker in retired)], Done())


def open_level(context: DecisionContext, body: OpenLevel) -> Decision:
    """Note that all members are sealed. From now on commands of this level are proposed, whoever is silent."""
    image = context.image
    if body.level != image.feature_level:
        return refuse("INVALID_REQUEST", f"the cluster is at level {image.feature_level}")
    return Decision([] if image.open_level == body.level else [LevelOpened(body.level)], Done())


def retire_node(context: DecisionContext, body: RetireNode) -> Decision:
    """Remove a node that has no replicas from the metadata. Its data directory cannot register again."""
    image = context.image
    if body.broker_id not in image.brokers:
        return Decision((), Done())
    if (why := _why_needed(image, [body.broker_id])) is not None:
        return refuse("INVALID_REQUEST", why)
    return Decision([_retired(image, body.broker_id)], Done())


def _retired(image: MetadataImage, broker: BrokerId) -> BrokerRetired:
    return BrokerRetired(broker, image.brokers[broker].directory_id)


def _why_needed(image: MetadataImage, brokers: Iterable[BrokerId]) -> str | None:
    """Return why one of these nodes cannot be retired yet, or None."""
    needed = {
        replica for topic in image.topics.values() for partition in topic.partitions for replica in partition.replicas
    }
    for broker in brokers:
        if broker in needed:
            return f"node {broker} still has replicas; move them to other nodes first"
        if not image.brokers[broker].fenced:
            return f"node {broker} runs; stop it first"
    return None
