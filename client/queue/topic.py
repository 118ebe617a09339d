"""A topic whose records are jobs."""

from typing import NamedTuple

from ottla.log.model import TopicId
from ottla.protocol.error_codes import ErrorCode

from ..cluster.metadata import Cluster
from ..errors import TopicNotFound


class QueueTopic(NamedTuple):
    """The name and the id. A topic that is deleted and created again has another id, and other jobs."""

    name: str
    topic_id: TopicId

    def deleted(self, cluster: Cluster) -> TopicNotFound | None:
        """Return an error if the topic does not exist any more. Refresh the cluster's metadata before."""
        known = cluster.known_topic(self.name)
        if known is not None and known.topic_id in (None, self.topic_id):
            return None
        code = ErrorCode.UNKNOWN_TOPIC_ID.stable_code
        return TopicNotFound(f"the topic {self.name} was deleted, and its jobs with it.", code=code)
