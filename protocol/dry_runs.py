"""Dry-run requests: a node validates a change and checks its permissions, but changes nothing.

Each has the fields and the response of its base class. Each is a separate message type, which a node of an earlier
release refuses. Such a node would ignore a new ``validate_only`` field, and make the change.
"""

from .admin import AlterPartitionReassignmentsRequest, DrainBrokerRequest, ElectLeadersRequest
from .message import Message, Name
from .offsets import DeleteRecordsRequest
from .schemas import SchemasRequest
from .security.requests import Operation, ResourceType

ALL = "*"
"""The name of all resources of a type."""


class ValidateReassignmentsRequest(AlterPartitionReassignmentsRequest, tag="validate_reassignments"):
    """Check which of these moves would be accepted."""


class ValidateElectionsRequest(ElectLeadersRequest, tag="validate_elections"):
    """Check which of these elections would succeed."""


class ValidateDrainRequest(DrainBrokerRequest, tag="validate_drain"):
    """Check whether a broker could be drained or undrained."""


class ValidateDeleteRecordsRequest(DeleteRecordsRequest, tag="validate_delete_records"):
    """Check whether these records could be deleted."""


class ValidateSchemasRequest(SchemasRequest, tag="validate_schemas"):
    """Request the registry's response to a change, without making it. Schemas with ids are checked as imports."""


class CheckPermissionRequest(Message, tag="check_permission"):
    """Check whether the caller has a permission. If not, the response is the usual authorization error.

    For topics, the name ``ALL`` ("*") requires the permission on every existing topic.
    """

    operation: Operation
    resource_type: ResourceType
    name: Name
    quietly: bool = False  # the client can do without the permission, so its absence is not audited


class PermissionGranted(Message, tag="permission_granted"):
    """Response to CheckPermissionRequest."""


ValidateRequest = (
    ValidateReassignmentsRequest
    | ValidateElectionsRequest
    | ValidateDrainRequest
    | ValidateDeleteRecordsRequest
    | ValidateSchemasRequest
)
