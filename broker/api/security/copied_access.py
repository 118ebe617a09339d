"""Refuses the changes of users, permissions, tokens and quotas that a standby cluster's mirror would overwrite."""

from collections.abc import Awaitable, Callable, Iterator

import msgspec

from ottla.common.errors import OttlaError
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.mirror_state import MirrorState
from ottla.protocol.security.requests import (
    AlterQuotasRequest,
    AlterUsersRequest,
    DeleteAclsRequest,
    RemoveTokensRequest,
    RemoveUserRequest,
)
from ottla.raft.metadata.feature_levels import REVOCATION_LEVEL, level_to_use
from ottla.raft.metadata.image import AclFilter, MetadataImage, Security, selected

from ...errors import ApiError

Change = AlterUsersRequest | RemoveUserRequest | DeleteAclsRequest | RemoveTokensRequest | AlterQuotasRequest
"""The requests that can alter or remove what a mirror has copied. It leaves additions as they are."""
ReadMirror = Callable[[str], Awaitable[MirrorState]]


async def refuse_if_copied(request: Change, image: MetadataImage, read_mirror: ReadMirror) -> None:
    """Raise ApiError if this cluster is a standby cluster, and its mirror would undo the change."""
    # The requests of the previous release's mirrors lack ``by_mirror``.
    if request.by_mirror or image.site.role != "standby" or level_to_use(image) < REVOCATION_LEVEL:
        return
    try:
        state = await read_mirror(image.site.mirror)
    except OttlaError as error:
        raise ApiError(
            ErrorCode.REQUEST_TIMED_OUT, f"the state of this standby cluster's mirror is unknown: {error}"
        ) from error
    if not state.promoted and (what := next(_copied(request, image.security, state), None)):
        primary = ",".join(image.site.peer_servers)
        reason = (
            f"this standby cluster copies {what} from its primary, so the mirror would undo the change; "
            f"make it at {primary}"
        )
        raise ApiError(ErrorCode.POLICY_VIOLATION, reason)


def _copied(request: Change, security: Security, state: MirrorState) -> Iterator[str]:
    match request:
        case AlterUsersRequest(changes=users):
            yield from (f"the user {each.name}" for each in users if each.name in state.users)
        case RemoveUserRequest(name=name) if name in state.users:
            yield f"the user {name}"
        case RemoveTokensRequest(digests=digests) if not state.tokens.isdisjoint(digests):
            yield "this token"
        case AlterQuotasRequest(changes=quotas):
            yield from ("this quota" for each in quotas if tuple(sorted(each.entity)) in state.quotas)
        case DeleteAclsRequest(filters=filters):
            copied = {msgspec.structs.astuple(each) for each in state.acls}
            for wanted in filters:
                for entry in selected(security.acls, AclFilter(*msgspec.structs.astuple(wanted))):
                    if msgspec.structs.astuple(entry) in copied:
                        yield f"the permissions of {entry.principal}"
