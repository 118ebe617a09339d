"""Requests and responses to find, list, describe and delete groups."""

from typing import Annotated

from ottla.log.model import BrokerId

from .consumer_groups import TopicPartitions
from .error_codes import ErrorCode
from .message import FEW, GroupId, Message
from .progress import Progress, ProgressCoverage, ProgressQuery


class FindCoordinatorRequest(Message, tag="find_coordinator"):
    """Request the coordinators of groups (KIP-699: many at once). Any broker handles it.

    If ``transactions`` is true, the ids are transactional ids.
    """

    group_ids: Annotated[tuple[GroupId, ...], FEW]
    transactions: bool = False


class Coordinator(Message):
    """The coordinator of one group. Errors: COORDINATOR_NOT_AVAILABLE (none at present), INVALID_GROUP_ID."""

    group_id: str
    error: ErrorCode
    node_id: BrokerId | None = None
    host: str = ""
    port: int = 0
    message: str = ""


class FindCoordinatorResponse(Message, tag="find_coordinator"):
    """The coordinator of each id in a FindCoordinatorRequest, in the request's order."""

    coordinators: tuple[Coordinator, ...]


class ConsumerGroupDescribeRequest(Message, tag="consumer_group_describe"):
    """Request the state of groups that use the consumer protocol. Only their coordinator handles it."""

    group_ids: Annotated[tuple[GroupId, ...], FEW]


class DescribedConsumer(Message):
    """The state of one member.

    ``assignment`` has the partitions it owns, and ``target_assignment`` those it will own once other members have
    revoked theirs. ``member_type`` is ``consumer``, or ``classic`` if the member uses the classic protocol.
    """

    member_id: str
    member_epoch: int
    instance_id: str | None = None
    rack_id: str | None = None
    client_id: str = ""
    subscribed_topic_names: tuple[str, ...] = ()
    assignment: tuple[TopicPartitions, ...] = ()
    target_assignment: tuple[TopicPartitions, ...] = ()
    subscribed_topic_regex: str | None = None
    member_type: str = "consumer"
    client_host: str = ""


class DescribedConsumerGroup(Message):
    """The description of one consumer group. ``state`` is Empty, Assigning, Reconciling or Stable.

    ``group_epoch`` rises when members, subscriptions or topics change. ``assignment_epoch`` is the group epoch for
    which the target assignment was computed.
    """

    group_id: str
    error: ErrorCode
    state: str = ""
    group_epoch: int = 0
    assignment_epoch: int = 0
    assignor: str = ""
    members: tuple[DescribedConsumer, ...] = ()
    message: str = ""


class ConsumerGroupDescribeResponse(Message, tag="consumer_group_describe"):
    """The groups in the request's order. A name that is not a consumer group gets the error GROUP_ID_NOT_FOUND."""

    groups: tuple[DescribedConsumerGroup, ...]


DORMANT_STATE = "Dormant"
"""The state of a group with dormant offsets. Such groups are listed only if this is the one requested state."""


class ListGroupsRequest(Message, tag="list_groups"):
    """Request the groups that the receiving broker coordinates. An empty filter matches all groups.

    For all groups of a cluster, query every broker. With ``progress``, it returns the progress instead of the groups.
    """

    states: Annotated[tuple[str, ...], FEW] = ()
    types: Annotated[tuple[str, ...], FEW] = ()
    progress: ProgressQuery | None = None


class ListedGroup(Message):
    """One group. ``group_type`` is ``classic``, ``consumer``, ``share`` or ``streams``.

    ``state`` has Kafka's names: Empty, PreparingRebalance, CompletingRebalance, Stable, Assigning, Reconciling,
    NotReady.
    """

    group_id: str
    protocol_type: str
    state: str
    group_type: str
    members: int = 0


class ListGroupsResponse(Message, tag="list_groups"):
    """Response to ListGroupsRequest.

    COORDINATOR_LOAD_IN_PROGRESS: the broker is still loading some groups; the response has the others.
    """

    error: ErrorCode
    groups: tuple[ListedGroup, ...] = ()
    leaderless: tuple[tuple[int, BrokerId], ...] = ()  # partitions of __consumer_offsets, each with its first replica
    progress: tuple[Progress, ...] = ()
    coverage: ProgressCoverage | None = None


class DescribeGroupsRequest(Message, tag="describe_groups"):
    """Request the state of groups that use the classic protocol. Only their coordinator handles it."""

    group_ids: Annotated[tuple[GroupId, ...], FEW]


class DescribedMember(Message):
    """The state of one member. ``metadata`` and ``assignment`` are in the assignor's format."""

    member_id: str
    group_instance_id: str | None = None
    client_id: str = ""
    metadata: bytes = b""
    assignment: bytes = b""
    client_host: str = ""


class DescribedGroup(Message):
    """The state of one group. ``protocol_data`` is the name of the chosen assignor."""

    group_id: str
    error: ErrorCode
    state: str = ""
    protocol_type: str = ""
    protocol_data: str = ""
    members: tuple[DescribedMember, ...] = ()
    generation_id: int = 0
    message: str = ""


class DescribeGroupsResponse(Message, tag="describe_groups"):
    """The groups in the request's order. A name that is not a classic group gets GROUP_ID_NOT_FOUND (KIP-1043)."""

    groups: tuple[DescribedGroup, ...]


class DeleteGroupsRequest(Message, tag="delete_groups"):
    """Delete groups and their committed offsets. Only their coordinator handles it.

    ``validate_only`` returns the same response without deleting anything.
    """

    group_ids: Annotated[tuple[GroupId, ...], FEW]
    validate_only: bool = False


class DeletedGroup(Message):
    """The result of deleting one group. Typical errors are NON_EMPTY_GROUP and GROUP_ID_NOT_FOUND."""

    group_id: str
    error: ErrorCode
    message: str = ""


class DeleteGroupsResponse(Message, tag="delete_groups"):
    """The result of DeleteGroupsRequest for each group, in the request's order."""

    groups: tuple[DeletedGroup, ...]
