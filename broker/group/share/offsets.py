"""Decides on the requests that show, change and remove how far a share group is. No I/O."""

from ottla.log.model import Offset, TopicId, TopicPartitionKey
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.share_groups import (
    AlterShareOffsetsRequest,
    AlterShareOffsetsResponse,
    DeleteShareOffsetsRequest,
    DeleteShareOffsetsResponse,
    DescribeShareOffsetsRequest,
    ShareOffset,
    ShareTopicDeleted,
)

from ...queue.share_states import ShareStartPosition
from ..outcome import FindTopic, GroupLimits
from .progress import begin, remove, seek
from .state import ShareGroupDecision, ShareGroupState


def places(
    group: ShareGroupState, request: DescribeShareOffsetsRequest, find_topic: FindTopic
) -> dict[TopicPartitionKey, TopicId | None]:
    """Return the partitions that a request asks about, and their topics' ids. None: there is no such partition."""
    if request.partitions is None:
        return {
            (topic.name, number): topic_id
            for topic_id, topic in sorted(group.progress.items(), key=lambda each: each[1].name)
            for number in sorted(topic.made)
        }
    found: dict[TopicPartitionKey, TopicId | None] = {}
    for each in request.partitions:
        topic_id, count = find_topic(each.topic) or (None, 0)
        found[each.topic, each.partition] = topic_id if each.partition < count else None
    return found


def alter(
    decision: ShareGroupDecision,
    request: AlterShareOffsetsRequest,
    find_topic: FindTopic,
    limits: GroupLimits,
    now_ms: int,
) -> AlterShareOffsetsResponse:
    """Let the group begin anew where the request says.

    In a topic that is new for the group, the other partitions begin where the group is set to begin.
    """
    results: list[ShareOffset] = []
    starts: dict[TopicId, dict[int, ShareStartPosition]] = {}
    for each in request.partitions:
        topic_id, count = find_topic(each.topic) or (None, 0)
        error = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        if topic_id is not None and each.partition < count:
            start = each.start if isinstance(each.start, str) else Offset(each.start)
            starts.setdefault(topic_id, {})[each.partition] = start
            error = ErrorCode.NONE
        results.append(ShareOffset(each.topic, each.partition, error))
    names = sorted({each.topic for each in results if each.error is ErrorCode.NONE})
    begin(decision, names, find_topic, limits.share_start, now_ms)
    for topic_id, of_topic in sorted(starts.items()):
        seek(decision, topic_id, of_topic)
    return AlterShareOffsetsResponse(ErrorCode.NONE, tuple(results))


def delete(
    decision: ShareGroupDecision, request: DeleteShareOffsetsRequest, find_topic: FindTopic
) -> DeleteShareOffsetsResponse:
    """Remove the group's progress in the topics of the request."""
    results, gone = [], set()
    for name in request.topics:
        topic_id = (find_topic(name) or (None,))[0]
        known = topic_id in decision.group.progress
        gone |= {topic_id} if topic_id is not None and known else set()
        results.append(ShareTopicDeleted(name, ErrorCode.NONE if known else ErrorCode.UNKNOWN_TOPIC_OR_PARTITION))
    remove(decision, sorted(gone))
    return DeleteShareOffsetsResponse(ErrorCode.NONE, tuple(results))
