"""The base class of all requests and responses, and the limits of their fields."""

from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Annotated

import msgspec

INT32_MAX = 2**31 - 1
Int32 = Annotated[int, msgspec.Meta(ge=0, le=INT32_MAX)]
"""A count, size, wait or partition number. A frame with a negative one is refused."""
FetchOffset = Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)]
Name = Annotated[str, msgspec.Meta(max_length=1024)]


class Message(msgspec.Struct, array_like=True):
    """Base class of every request and response, and of every struct inside them."""


# --- lists ------------------------------------------------------------------------------------------------------------
# A list in a request has one of these bounds. Either its sender splits it, or no legal cluster can fill it.

MAX_REQUEST_PARTITIONS = 10_000
"""The most partitions or topics in a request that its sender can split."""
Many = msgspec.Meta(max_length=MAX_REQUEST_PARTITIONS)
PIECE = min(1_000, MAX_REQUEST_PARTITIONS)
"""The most partitions or topics that the SDK puts into one request, so that a node handles it in a short step."""
TOPIC_PARTITIONS_MAX = 10_000
"""The most partitions of a topic."""
OfTopic = msgspec.Meta(max_length=TOPIC_PARTITIONS_MAX)
CLUSTER_PARTITIONS_MAX = 250_000
"""The most partitions of a cluster, and so the most topics."""
OfCluster = msgspec.Meta(max_length=CLUSTER_PARTITIONS_MAX)
"""The bound of a list that cannot be split, such as a subscription, or that comes from a Kafka client."""


def pieces[T](elements: Iterable[T], size: int) -> Iterator[tuple[T, ...]]:
    """Yield ``elements`` in tuples of at most ``size``, so that a long list can be sent in several requests."""
    rest = iter(elements)
    while piece := tuple(islice(rest, size)):
        yield piece


# --- group fields -----------------------------------------------------------------------------------------------------
# Field types of group requests with their limits, and the member epochs with a special meaning.

GROUP_ID_BYTES_MAX = 2**15 - 1
"""The longest group id that Kafka's protocol and its format of committed offsets can hold."""

GroupId = Annotated[str, msgspec.Meta(max_length=GROUP_ID_BYTES_MAX)]
"""A group's name. An empty one, or one above GROUP_ID_BYTES_MAX bytes, is refused with INVALID_GROUP_ID."""
MemberId = Annotated[str, msgspec.Meta(max_length=300)]
InstanceId = Annotated[str, msgspec.Meta(min_length=1, max_length=249)]
"""A static member's name (KIP-345). It outlives the process, so a restart needs no rebalance."""
Text = Annotated[str, msgspec.Meta(max_length=4096)]
GROUP_SIZE_MAX = 1_000_000
"""The largest value of the settings that limit the members of a group."""
MAX_MEMBERS = msgspec.Meta(max_length=GROUP_SIZE_MAX)
FEW_MAX = 100
FEW = msgspec.Meta(max_length=FEW_MAX)
OpaqueBytes = bytes
"""A member's subscription or assignment in the classic protocol. Only members read it, and only the frame limits it."""

JOIN_EPOCH = 0
"""Member epoch of a first heartbeat, and of a fenced member that joins again (KIP-848)."""
LEAVE_EPOCH = -1
"""Member epoch of the last heartbeat of a member that leaves for good."""
STATIC_LEAVE_EPOCH = -2
"""Member epoch of the last heartbeat of a static member that will return. Its partitions are kept for one session."""
AUDIT_TOPIC, SCHEMA_TOPIC = "__audit", "__schemas"
INTERNAL_TOPICS = frozenset(
    {AUDIT_TOPIC, "__consumer_offsets", SCHEMA_TOPIC, "__share_group_state", "__transaction_state"}
)
"""Topics that only the cluster itself writes. Clients may read them, but not write, create or delete them."""
CLASSIC, CONSUMER, SHARE, STREAMS = "classic", "consumer", "share", "streams"
"""The types of groups, with the names that ListGroups uses."""
