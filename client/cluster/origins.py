"""Decides whether an offset that was stored for a topic is valid in a copy of it: a restore or a promoted mirror.

Such a copy has a new id and the offsets of its origin. In each partition, the two have the same committed records below
the fork offset. From there on, the copy lacks the origin's records, or has others at their offsets. So a reader that
has not passed the fork offset in the origin continues at its offset in the copy. One that has passed it cannot.

With the fork offset 100, a sink at offset 90 continues at 90. One at 120 has written 20 offsets that the copy reuses.
"""

import asyncio
from collections.abc import Mapping

from ottla.log.model import TopicId
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.mirrors import MIRROR_WRITER, DescribeOriginsRequest, OriginsDescribed, TopicOrigin
from ottla.protocol.requests import ErrorResponse
from ottla.protocol.trash import UndeleteMark

from ..errors import ConfigError, error_for
from .metadata import Cluster

RESTORE_BACKUP = "restore.backup"
PAUSE_S, LAG_S = 0.1, 5.0
"""A topic id that a node does not know yet is retried every PAUSE_S for LAG_S, since its metadata may lag."""


def continues(origin: TopicOrigin | None, topic_id: str, partition: int, offset: int) -> bool:
    """Whether an offset stored for the topic ``topic_id`` is valid in a restored or mirrored topic with ``origin``."""
    return origin is not None and origin.topic_id == topic_id and offset <= origin.fork(partition)


def is_being_copied(configs: Mapping[str, str]) -> bool:
    """Whether a topic with these configs is being mirrored or restored, so that producers cannot write to it."""
    return bool(configs.get(MIRROR_WRITER) or configs.get(RESTORE_BACKUP))


def is_being_undeleted(configs: Mapping[str, str]) -> bool:
    """Whether a topic with these configs is being undeleted, so that it cannot be read either."""
    return UndeleteMark.of(configs) is not None


async def origin_of(cluster: Cluster, topic_id: str) -> TopicOrigin | None:
    """Return the topic from which a topic was restored or mirrored, or None. Needs the permission to describe it."""
    return (await _described(cluster, topic_id)).origins[0]


async def final_origin(cluster: Cluster, topic: str, topic_id: str) -> TopicOrigin | None:
    """Return the topic from which this one was restored or mirrored, or None.

    Raises ConfigError while the topic is being mirrored or restored, because its origin may still change.
    """
    configs = (await cluster.current_topic(topic)).configs  # first, because a copy ends after its origin is stored
    described = await _described(cluster, topic_id)
    if is_being_copied(configs) and not is_being_undeleted(configs):  # nobody reads that one, so it is a successor
        state, end = ("mirrored", "its promotion") if configs.get(MIRROR_WRITER) else ("being restored", "the restore")
        raise ConfigError(
            f"the destination has offsets of another topic than {topic}, which is {state}.",
            hint=f"Start the sink again after {end}.",
        )
    return described.origins[0]


async def _described(cluster: Cluster, topic_id: str) -> OriginsDescribed:
    until_s = cluster.clock.monotonic() + LAG_S
    while True:
        response = (await cluster.ask_any(DescribeOriginsRequest((TopicId(topic_id),)))).response
        if isinstance(response, OriginsDescribed):
            return response
        assert isinstance(response, ErrorResponse)
        if response.error is not ErrorCode.UNKNOWN_TOPIC_ID or cluster.clock.monotonic() > until_s:
            raise error_for(response.error, response.message)
        await asyncio.sleep(PAUSE_S)
