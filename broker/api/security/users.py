"""Changes users through the quorum, and lists them."""

import msgspec

from ottla.broker.errors import ApiError
from ottla.protocol.admin import ConfigsAltered
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.security.users import (
    AlterUsersRequest,
    ListUsersRequest,
    ListUsersResponse,
    RemoveUserRequest,
    ScramCredential,
    UserDescription,
    UserFailure,
    UsersAltered,
)
from ottla.raft.metadata.results import UsersAltered as QuorumUsersAltered
from ottla.raft.metadata.security.commands import AlterUsers, RemoveUser, UserChange
from ottla.raft.metadata.security.state import Credential, Security, User

from ..quorum_door import ControllerClient


async def alter_users(door: ControllerClient, request: AlterUsersRequest, password_length_min: int) -> UsersAltered:
    """Add or change users. Raises ApiError if a password is too short, or the quorum cannot decide."""
    for change in request.changes:
        if change.password_length is not None and change.password_length < password_length_min:
            why = f"a new password needs at least {password_length_min} characters (password.length.min)"
            raise ApiError(ErrorCode.UNACCEPTABLE_CREDENTIAL, why)
    changes = tuple(
        UserChange(
            change.name,
            change.known,
            change.is_super,
            tuple(map(_stored_credential, change.credentials)),
            change.without,
        )
        for change in request.changes
    )
    result, index = await door.decide(AlterUsers(changes), request.change_id)
    assert isinstance(result, QuorumUsersAltered)
    failed = (UserFailure(each.name, ErrorCode.named(each.code), each.message) for each in result.failed)
    return UsersAltered(index, tuple(failed))


def _stored_credential(credential: ScramCredential) -> Credential:
    """Return the credential as the quorum stores it. Raises ApiError, without the value that is wrong."""
    try:
        return msgspec.convert(msgspec.structs.asdict(credential), Credential)
    except msgspec.ValidationError as error:
        raise ApiError(ErrorCode.UNACCEPTABLE_CREDENTIAL, f"the credential is not valid: {error}") from None


async def remove_user(door: ControllerClient, request: RemoveUserRequest) -> ConfigsAltered:
    """Remove a user. Raises ApiError: RESOURCE_NOT_FOUND ..."""
    _, index = await door.decide(RemoveUser(request.name), request.change_id)
    return ConfigsAltered(index)


def list_users(security: Security, request: ListUsersRequest) -> ListUsersResponse:
    """Return users without their credentials."""
    names = security.users.keys() if request.names is None else security.users.keys() & set(request.names)
    return ListUsersResponse(
        security.shown_mode,
        tuple(_summary(name, security.users[name]) for name in sorted(names)),
    )


def _summary(name: str, user: User) -> UserDescription:
    mechanisms = tuple((credential.mechanism, credential.iterations) for credential in user.credentials)
    return UserDescription(name, user.is_super, mechanisms)
