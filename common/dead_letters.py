"""The names of dead-letter topics, and of the groups that record their retries.

Connect, Streams and queues record their retries as a group's committed offsets in the dead-letter topic.
"""

from collections.abc import Mapping

TOPIC_CONFIG, PER_TOPIC_CONFIG = "errors.deadletterqueue.topic.name", "errors.deadletterqueue.per.topic.enable"
"""The configs of a share group that say where its dead letters go."""
PER_TOPIC = "dlq.*"
"""Stands for ``PER_TOPIC_CONFIG`` where a user names a dead-letter topic."""
_SUFFIX = "-retried"
_TOPIC_NAME_MAX = 249
CONNECT_HEADER = "__connect.errors."
STREAMS_HEADERS = ("__streams.errors.", "ottla.streams.")
"""The prefixes of the headers that describe why a record failed. Those with underscores are Kafka's."""
STREAMS_GRACE_HEADER = "ottla.streams.grace"
"""The header of a late record's dead letter with the grace period that would have included it, in milliseconds."""
STREAMS_MOVER_HEADER = "ottla.streams.moved.by"
"""The header of a late record's dead letter with the earlier record of its input partition that had moved the watermark
past it, as TOPIC:PARTITION:OFFSET. A record that was in order in its partition has none."""


def grace_text(grace_ms: int) -> str:
    """Return a grace period as a program writes it, such as ``"3m"``, rounded up."""
    unit, size_ms = next((it for it in (("h", 3_600_000), ("m", 60_000)) if grace_ms > 2 * it[1]), ("s", 1_000))
    return f'"{-(-grace_ms // size_ms)}{unit}"'


def queue_topic(topic: str) -> str:
    """Return the default dead-letter topic for the jobs of a topic."""
    return f"dlq.{topic}"[:_TOPIC_NAME_MAX]


def configured_topic(group_configs: Mapping[str, str], topic: str) -> str:
    """Return a group's dead-letter topic for the failed jobs of ``topic``, or "" if the group drops such jobs."""
    return queue_topic(topic) if group_configs.get(PER_TOPIC_CONFIG) == "true" else group_configs.get(TOPIC_CONFIG, "")


def application_topic(name: str) -> str:
    """Return the dead-letter topic of a Streams application."""
    return f"dlq.streams-{name}"


def connector_topic(name: str) -> str:
    """Return the dead-letter topic of a connector."""
    return f"dlq.connect-{name}"


def retry_group(owner: str) -> str:
    """Return the group whose committed offsets mark how far the dead letters of ``owner`` have been retried."""
    return owner + _SUFFIX


def queue_retry_group(topic: str, group: str) -> str:
    """Return the ``retry_group`` of a queue. Its name includes the topic, as queues can share a dead-letter topic."""
    return retry_group(f"{group}:{topic}")


def records_retries(group: str, topic: str) -> bool:
    """Return whether ``group`` tracks which dead letters in ``topic`` were retried. Its offsets must not expire."""
    return group.endswith(_SUFFIX) and topic.startswith("dlq.")
