"""Finds the owner of a topic, and records that of a topic which an earlier release or a producer has created."""

import logging
from contextlib import suppress

from ottla.common import legacy
from ottla.common.owners import OWNER, Owner, owner_of
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.metadata import MetadataRequest, MetadataResponse, TopicMetadata

from ..cluster.metadata import Cluster
from ..cluster.origins import is_being_copied
from ..errors import ConfigError, OttlaError
from .configs import alter_configs
from .requests import ask

log = logging.getLogger("ottla.client")


def is_refused_config(error: OttlaError) -> bool:
    """Return whether the nodes have refused a config. Before feature level 7, they refuse ``owner``."""
    return error.code == ErrorCode.INVALID_CONFIG.stable_code


async def with_evidence(cluster: Cluster, name: str) -> dict[str, TopicMetadata]:
    """Return a topic by its name, with any others that ``owner_of`` needs. Raises OttlaError, such as TopicNotFound."""
    topic = await cluster.current_topic(name)
    if OWNER in topic.configs or not legacy.may_have_owner(name):
        return {name: topic}
    request = MetadataRequest(None, allow_auto_create=False, min_metadata_index=cluster.metadata_index)
    return {each.name: each for each in (await ask(cluster, request, MetadataResponse)).topics}


async def needed_by(cluster: Cluster, name: str) -> list[str]:
    """Return a warning for the deletion of a topic if it has an owner. An unknown owner raises no error."""
    with suppress(OttlaError):
        if owner := owner_of(name, await with_evidence(cluster, name)):
            return [f"Warning: {name} is the {owner.role} topic of {owner.title}, which needs it."]
    return []


async def claim(cluster: Cluster, topic: TopicMetadata, owner: Owner) -> bool:
    """Record the owner of a topic that has none, and return whether it has one now.

    The caller has evidence that the topic is its own. If the cluster's feature level or the caller's permissions do not
    allow the change, the topic works as before, and the caller's next start tries again.
    """
    if OWNER in topic.configs or is_being_copied(topic.configs):  # it gets its ancestor's configs
        return OWNER in topic.configs
    try:
        await alter_configs(cluster, topic=topic.name, broker=None, changes=owner.config, validate_only=False)
    except OttlaError as error:
        log.debug("The owner of %s is not recorded yet: %s", topic.name, error)
        return False
    return True


def foreign_topic(name: str, present: Owner | None, wanted: Owner, remedy: str) -> ConfigError:
    """Return the error for a program whose topic exists, but has another owner. None stands for the user."""
    problem = f"{wanted.title} needs {name} as its {wanted.role} topic, but"
    if present is not None:
        return ConfigError(f"{problem} that is the {present.role} topic of {present.title}.", hint=remedy)
    hand_over = f"If the topic was created for this purpose: ottla topic set {name} {OWNER}={wanted}"
    return ConfigError(f"{problem} a user's topic has that name.", hint=f"{remedy} {hand_over}")
