"""Requests and responses of the streams protocol (KIP-1071), in which the coordinator assigns tasks of an application.

A topology consists of subtopologies, which are joined only by topics. A subtopology has one task for each partition of
its source topics.
"""

from typing import Annotated

import msgspec

from ottla.common.reasons import ErrorInfo

from .error_codes import ErrorCode
from .message import FEW, GroupId, InstanceId, Int32, MemberId, Message, Name, OfCluster, OfTopic, Text

Pairs = Annotated[tuple[tuple[Text, Text], ...], OfCluster]
"""Keys with their values."""


class TaskIds(Message):
    """Some tasks of one subtopology. A task's number is that of the partitions that it reads."""

    subtopology_id: Text
    partitions: Annotated[tuple[Int32, ...], OfTopic]


class StreamsTopic(Message):
    """A topic that the cluster creates for the application.

    ``partitions`` is 0 if it follows from the source topics. ``replication_factor`` is 0 or -1 for the default.
    """

    name: Name
    partitions: Int32 = 0
    replication_factor: Annotated[int, msgspec.Meta(ge=-1, le=2**15 - 1)] = 0
    configs: Pairs = ()


class CopartitionGroup(Message):
    """Topics that need equal partition counts, as indexes into the Subtopology's fields of the same names."""

    source_topics: Annotated[tuple[Int32, ...], OfCluster] = ()
    repartition_source_topics: Annotated[tuple[Int32, ...], OfCluster] = ()


class Subtopology(Message):
    """A part of the application, with the topics that it reads and writes.

    ``repartition_source_topics`` are its internal sources, and ``state_changelog_topics`` store its state.
    """

    subtopology_id: Text
    source_topics: Annotated[tuple[Name, ...], OfCluster] = ()
    repartition_sink_topics: Annotated[tuple[Name, ...], OfCluster] = ()
    repartition_source_topics: Annotated[tuple[StreamsTopic, ...], OfCluster] = ()
    state_changelog_topics: Annotated[tuple[StreamsTopic, ...], OfCluster] = ()
    copartition_groups: Annotated[tuple[CopartitionGroup, ...], OfCluster] = ()

    @property
    def sources(self) -> tuple[str, ...]:
        """All topics that the subtopology reads."""
        return (*self.source_topics, *(topic.name for topic in self.repartition_source_topics))

    @property
    def internal_topics(self) -> tuple[StreamsTopic, ...]:
        """The topics that the cluster creates for the subtopology."""
        return (*self.repartition_source_topics, *self.state_changelog_topics)


class Topology(Message):
    """An application's subtopologies. ``epoch`` is the version of the topology."""

    epoch: Int32
    subtopologies: Annotated[tuple[Subtopology, ...], OfCluster]


class Endpoint(Message):
    """The address at which an instance serves queries of its state."""

    host: Text
    port: Int32


class StreamsGroupHeartbeatRequest(Message, tag="streams_group_heartbeat"):
    """The heartbeat with which a member joins a streams group, reports the tasks that it owns, and leaves.

    ``member_epoch`` is 0 to join, -1 to leave, and -2 for a static member that will return. A field that is None is
    unchanged. A joining member must send ``topology`` and ``rebalance_timeout_ms``, and owns no tasks.

    All members of one process share a ``process_id``. ``endpoint_epoch`` is the one from the member's last response.
    ``shutdown_application`` asks all members of the group to stop.
    """

    group_id: GroupId
    member_id: MemberId
    member_epoch: Annotated[int, msgspec.Meta(ge=-2, le=2**31 - 1)]
    endpoint_epoch: int = -1
    instance_id: InstanceId | None = None
    rack_id: Text | None = None
    rebalance_timeout_ms: Int32 | None = None
    topology: Topology | None = None
    active_tasks: Annotated[tuple[TaskIds, ...], OfCluster] | None = None
    standby_tasks: Annotated[tuple[TaskIds, ...], OfCluster] | None = None
    warmup_tasks: Annotated[tuple[TaskIds, ...], OfCluster] | None = None
    process_id: Text | None = None
    user_endpoint: Endpoint | None = None
    client_tags: Pairs | None = None
    shutdown_application: bool = False
    client_id: Text = ""
    client_host: Text = ""


STALE_TOPOLOGY, MISSING_SOURCE_TOPICS, INCORRECTLY_PARTITIONED_TOPICS = 0, 1, 2
MISSING_INTERNAL_TOPICS, SHUTDOWN_APPLICATION, ASSIGNMENT_DELAYED = 3, 4, 5
"""Kafka's codes for the status of a group."""


class StreamsStatus(Message):
    """A condition of the group that all members are told, such as MISSING_SOURCE_TOPICS. ``detail`` is for logs."""

    code: int
    detail: str


class TopicNumbers(Message):
    """A topic's name and some of its partition numbers."""

    topic: str
    partitions: tuple[int, ...]


class EndpointPartitions(Message):
    """The partitions for which the instance at ``endpoint`` hosts active and standby tasks."""

    endpoint: Endpoint
    active: tuple[TopicNumbers, ...]
    standby: tuple[TopicNumbers, ...]


class StreamsGroupHeartbeatResponse(Message, tag="streams_group_heartbeat"):
    """Response to StreamsGroupHeartbeatRequest.

    The three kinds of tasks are all None if the assignment is unchanged. ``endpoints`` is None if the member's list
    is current. ``missing_topics`` are internal topics that the receiving node has to create.

    Errors: FENCED_MEMBER_EPOCH, UNKNOWN_MEMBER_ID (the member has lost all tasks and must join again at epoch 0),
    UNRELEASED_INSTANCE_ID, FENCED_INSTANCE_ID, INVALID_REQUEST, STREAMS_INVALID_TOPOLOGY, GROUP_MAX_SIZE_REACHED,
    GROUP_ID_NOT_FOUND (a group of another type has this name), UNSUPPORTED_VERSION (the cluster's level is too low),
    NOT_COORDINATOR and others.
    """

    error: ErrorCode
    member_id: str = ""
    member_epoch: int = 0
    heartbeat_interval_ms: int = 0
    status: tuple[StreamsStatus, ...] = ()
    active_tasks: tuple[TaskIds, ...] | None = None
    standby_tasks: tuple[TaskIds, ...] | None = None
    warmup_tasks: tuple[TaskIds, ...] | None = None
    endpoint_epoch: int = 0
    endpoints: tuple[EndpointPartitions, ...] | None = None
    message: str = ""
    missing_topics: tuple[StreamsTopic, ...] = ()
    info: ErrorInfo | None = None


class StreamsGroupDescribeRequest(Message, tag="streams_group_describe"):
    """Request the state of groups that use the streams protocol. Only their coordinator handles it."""

    group_ids: Annotated[tuple[GroupId, ...], FEW]


class StreamsAssignment(Message):
    """The tasks of one member."""

    active_tasks: tuple[TaskIds, ...] = ()
    standby_tasks: tuple[TaskIds, ...] = ()
    warmup_tasks: tuple[TaskIds, ...] = ()


class DescribedStreamsMember(Message):
    """The state of one member.

    ``assignment`` has its tasks, and ``target_assignment`` those it will have once other members have given up theirs.
    ``partitions`` are those that its active tasks read.
    """

    member_id: str
    member_epoch: int
    topology_epoch: int
    process_id: str
    assignment: StreamsAssignment
    target_assignment: StreamsAssignment
    instance_id: str | None = None
    rack_id: str | None = None
    client_id: str = ""
    client_host: str = ""
    user_endpoint: Endpoint | None = None
    client_tags: tuple[tuple[str, str], ...] = ()
    partitions: tuple[TopicNumbers, ...] = ()


class DescribedStreamsGroup(Message):
    """The state of one group: Empty, NotReady, Assigning, Reconciling or Stable.

    The state is NotReady while topics are missing or have wrong partition counts. In other states, ``topology`` has the
    number of partitions of each internal topic.
    """

    group_id: str
    error: ErrorCode
    state: str = ""
    group_epoch: int = 0
    assignment_epoch: int = 0
    topology: Topology | None = None
    members: tuple[DescribedStreamsMember, ...] = ()
    message: str = ""


class StreamsGroupDescribeResponse(Message, tag="streams_group_describe"):
    """The groups in the request's order. A name that is not a streams group's gets GROUP_ID_NOT_FOUND."""

    groups: tuple[DescribedStreamsGroup, ...]
