"""Looks up where a restored, undeleted or mirrored topic came from. protocol/ancestry.py has the theory."""

import asyncio
from collections.abc import Mapping

from ottla.log.model import TopicId
from ottla.protocol.ancestry import Ancestry
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.mirrors import MIRROR_WRITER, DescribeOriginsRequest, OriginsDescribed, TopicOrigin
from ottla.protocol.requests import ErrorResponse
from ottla.protocol.trash import UndeleteMark

from ..errors import ConfigError, error_for
from .metadata import Cluster

RESTORE_BACKUP = "restore.backup"
PAUSE_S, LAG_S = 0.1, 5.0
"""A topic id that a node does not know yet is retried every PAUSE_S for LAG_S, since its metadata may lag."""


def is_being_copied(configs: Mapping[str, str]) -> bool:
    """Whether a topic with these configs is being mirrored or restored, so that producers cannot write to it."""
    return bool(configs.get(MIRROR_WRITER) or configs.get(RESTORE_BACKUP))


def is_being_undeleted(configs: Mapping[str, str]) -> bool:
    """Whether a topic with these configs is being undeleted, so that it cannot be read either."""
    return UndeleteMark.of(configs) is not None


async def origin_of(cluster: Cluster, topic_id: str) -> TopicOrigin | None:
    """Return the topic from which a topic was restored or mirrored, or None. Needs the permission to describe it."""
    return (await describe_origin(cluster, topic_id)).origins[0]


async def fetch_ancestry(cluster: Cluster, topic_id: str) -> Ancestry:
    """Return the timelines of a topic. Needs the permission to describe it."""
    return (await describe_origin(cluster, topic_id)).ancestry(topic_id)


async def check_is_final(cluster: Cluster, topic: str) -> None:
    """Raise ConfigError while a topic is being mirrored or restored, because its ancestry may still change."""
    configs = (await cluster.current_topic(topic)).configs
    if is_being_copied(configs) and not is_being_undeleted(configs):  # nobody reads that one, so it is a successor
        state, end = ("mirrored", "its promotion") if configs.get(MIRROR_WRITER) else ("being restored", "the restore")
        raise ConfigError(
            f"the destination has offsets of another topic than {topic}, which is {state}.",
            hint=f"Start the sink again after {end}.",
        )


async def describe_origin(cluster: Cluster, topic_id: str) -> OriginsDescribed:
    """Return the ancestor and the growths of a topic. Raises OttlaError."""
    until_s = cluster.clock.monotonic() + LAG_S
    while True:
        response = (await cluster.ask_any(DescribeOriginsRequest((TopicId(topic_id),)))).response
        if isinstance(response, OriginsDescribed):
            return response
        assert isinstance(response, ErrorResponse)
        if response.error is not ErrorCode.UNKNOWN_TOPIC_ID or cluster.clock.monotonic() > until_s:
            raise error_for(response.error, response.message, response.info)
        await asyncio.sleep(PAUSE_S)
