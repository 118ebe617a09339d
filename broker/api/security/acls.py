"""Changes ACL entries through the quorum, and lists them."""

import msgspec

from ottla.broker.errors import ApiError
from ottla.protocol.admin import ConfigsAltered
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.security.acls import (
    AclEntry as ToldEntry,
    AclFilter as ToldFilter,
    CreateAclsRequest,
    DeleteAclsRequest,
    DeleteAclsResponse,
    ListAclsRequest,
    ListAclsResponse,
)
from ottla.raft.metadata.results import AclsDeleted
from ottla.raft.metadata.security.acl_decisions import why_illegal_entry
from ottla.raft.metadata.security.commands import FILTERS_AT_ONCE, CreateAcls, DeleteAcls
from ottla.raft.metadata.security.filters import AclFilter, selected
from ottla.raft.metadata.security.state import AclEntry, Security

from ..quorum_door import ControllerClient


async def create_acls(door: ControllerClient, request: CreateAclsRequest) -> ConfigsAltered:
    """Add all entries or none. Raises ApiError: INVALID_REQUEST, POLICY_VIOLATION ..."""
    _, index = await door.decide(CreateAcls(tuple(map(stored_entry, request.entries))), request.change_id)
    return ConfigsAltered(index)


async def delete_acls(door: ControllerClient, request: DeleteAclsRequest) -> DeleteAclsResponse:
    """Remove the selected entries, a limited number at a time. If this fails, some may be removed. Raises ApiError."""
    filters = tuple(map(stored_filter, request.filters))
    removed: set[AclEntry] = set()
    index = part = 0
    for start in range(0, len(filters), FILTERS_AT_ONCE):
        more = True
        while more:
            change_id = request.change_id and f"{request.change_id[:50]}-{part}"
            result, index = await door.decide(DeleteAcls(filters[start : start + FILTERS_AT_ONCE]), change_id)
            assert isinstance(result, AclsDeleted)
            removed.update(result.entries)
            more, part = result.more, part + 1
    return DeleteAclsResponse(index, tuple(map(told_entry, sorted(removed))))


def list_acls(security: Security, request: ListAclsRequest) -> ListAclsResponse:
    """Return the selected entries."""
    found = sorted(selected(security.acls, stored_filter(request.selected)))
    return ListAclsResponse(security.shown_mode, tuple(map(told_entry, found)))


def stored_entry(entry: ToldEntry) -> AclEntry:
    """Return the entry as the quorum stores it. Raises ApiError if the quorum would refuse it."""
    try:
        found = msgspec.convert(msgspec.structs.astuple(entry), AclEntry)
    except msgspec.ValidationError as error:
        raise ApiError(ErrorCode.INVALID_REQUEST, f"the ACL entry is not valid: {error}") from error
    if (why := why_illegal_entry(found)) is not None:
        raise ApiError(ErrorCode.INVALID_REQUEST, why)
    return found


def stored_filter(wanted: ToldFilter) -> AclFilter:
    """Return the filter as the quorum reads it. Raises ApiError."""
    try:
        return msgspec.convert(msgspec.structs.astuple(wanted), AclFilter)
    except msgspec.ValidationError as error:
        raise ApiError(ErrorCode.INVALID_REQUEST, f"the filter for ACL entries is not valid: {error}") from error


def told_entry(entry: AclEntry) -> ToldEntry:
    """Return the entry as clients see it."""
    return ToldEntry(*msgspec.structs.astuple(entry))
