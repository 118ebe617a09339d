"""The kinds of permissions in request_table.py. A denial fails the whole request or single elements of it.

Only security mode ``on`` enforces this. Produce, Fetch and Metadata check their topics in their own code, since they
have hand-written codecs.
"""

from collections.abc import Mapping
from typing import Literal, NamedTuple

from ottla.broker.security.authorizer import CheckedByHandler, Filtered, NoPermission
from ottla.protocol.error_codes import ErrorCode
from ottla.raft.metadata.image import Operation, ResourceType

ERRORS: Mapping[ResourceType, ErrorCode] = {
    "topic": ErrorCode.TOPIC_AUTHORIZATION_FAILED,
    "group": ErrorCode.GROUP_AUTHORIZATION_FAILED,
    "cluster": ErrorCode.CLUSTER_AUTHORIZATION_FAILED,
    "transactional-id": ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
}
"""The error of a client that lacks a permission for a resource of this type."""


class PerRequest(NamedTuple):
    """An ACL rule that is checked once for a request. A denial fails the whole request.

    ``field`` is the request's field with the resource's name, or "" for the cluster. In a list, all must be allowed.
    """

    operation: Operation
    resource: ResourceType
    field: str = ""


class PerElement(NamedTuple):
    """An ACL rule that is checked for each element of a request's array. Only the denied elements get an error.

    ``request_array`` and ``response_array`` are the names of that array in the request and the response. ``field`` is
    the element's field that names the resource. With ``or_cluster``, the same permission on the cluster is enough.
    """

    operation: Operation
    resource: ResourceType | Literal["config"]  # config: the type is in the element
    request_array: str
    response_array: str
    field: str = "name"
    or_cluster: bool = False


KafkaPermission = PerRequest | PerElement | Filtered | CheckedByHandler | NoPermission
