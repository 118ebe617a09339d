"""Counts what clients write to a topic on this broker, and read from it."""

from collections.abc import Mapping

from ottla.common.owners import STREAMS, Described, has_role
from ottla.protocol.message import INTERNAL_TOPICS

Growth = tuple[int, int, int]


def is_user_topic(topic: str, topics: Mapping[str, Described]) -> bool:
    """Return False for the cluster's and Streams' internal topics, which have traffic even if no user writes."""
    return topic not in INTERNAL_TOPICS and not has_role(topic, topics, STREAMS)


class TopicStats:
    """The traffic counters of one topic since the broker started. A read of two partitions counts as two reads.

    ``before`` has the byte and message counts at the last sample of the history.
    """

    __slots__ = (
        "batches",
        "before",
        "bytes_in",
        "bytes_out",
        "messages_in",
        "reads",
        "refused_batches",
        "refused_reads",
    )

    def __init__(self) -> None:
        self.bytes_in = 0
        self.messages_in = 0
        self.batches = 0
        self.refused_batches = 0
        self.bytes_out = 0
        self.reads = 0
        self.refused_reads = 0
        self.before: Growth = (0, 0, 0)
