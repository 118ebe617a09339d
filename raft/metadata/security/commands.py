"""Commands that change users, ACLs, tokens, quotas and the security mode, from feature level 2 on.

See ../commands.py for the rules of all commands.
"""

from typing import Annotated

import msgspec

from ..image import AclEntry, AclFilter, Credential, Mechanism, Mode, QuotaChange, TokenDigest, UserName

ADMIN = "admin"
"""The super user with which a secured cluster begins."""
AT_ONCE = 250
"""Most users, ACL entries, tokens or quotas that one command changes. Even the longest then fit a control frame."""
FILTERS_AT_ONCE = 10
"""Limit for the filters of one command. Each may have to scan all entries."""


class UserChange(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A change to one user. With ``known`` True the user must exist, with False it must not; None accepts both."""

    name: UserName
    known: bool | None = None
    is_super: bool | None = None  # None: as before, and False for a new user
    credentials: Annotated[
        tuple[Credential, ...], msgspec.Meta(max_length=2)
    ] = ()  # each replaces that of its mechanism
    without: Annotated[
        tuple[Mechanism, ...], msgspec.Meta(max_length=2)
    ] = ()  # mechanisms whose credentials are removed


class AlterUsers(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag="AlterUsers/1"):
    """Add or change users. Each change succeeds or fails independently."""

    changes: Annotated[tuple[UserChange, ...], msgspec.Meta(max_length=AT_ONCE)]


class UserChange2(UserChange, frozen=True, forbid_unknown_fields=True):
    """A change to one user. One that is copied from another cluster keeps its ``user_id``; others get a new one."""

    keeps_tokens: bool = False
    user_id: Annotated[int, msgspec.Meta(ge=0)] | None = None


class AlterUsers2(AlterUsers, frozen=True, forbid_unknown_fields=True, tag="AlterUsers/2"):
    """Add or change users. In version 2, a removal is as RemoveUser2.

    A replaced password ends its user's tokens. It is refused unless it replaces that of each mechanism.
    """

    changes: Annotated[tuple[UserChange2, ...], msgspec.Meta(max_length=AT_ONCE)]


class RotatePassword(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag="RotatePassword/1"):
    """Set a new password and keep the old one valid. Empty ``credentials`` revoke the old one. Needs feature level 5.

    Both passwords have the same salt, because a SCRAM server sends it before it knows which one the client has.
    """

    name: UserName
    credentials: Annotated[tuple[Credential, ...], msgspec.Meta(max_length=2)] = ()


class RemoveUser(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag="RemoveUser/1"):
    """Remove a user and all of the user's tokens. ACL entries that name the user remain."""

    name: UserName


class RemoveUser2(RemoveUser, frozen=True, forbid_unknown_fields=True, tag="RemoveUser/2"):
    """Remove a user with its tokens, its quotas and the ACL entries that allow it something. One super user stays."""


class CreateAcls(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag="CreateAcls/1"):
    """Add entries to the ACLs, all of them or none. Existing ones are no error."""

    entries: Annotated[tuple[AclEntry, ...], msgspec.Meta(max_length=AT_ONCE)]


class DeleteAcls(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag="DeleteAcls/1"):
    """Remove up to AT_ONCE ACL entries that match any of the filters. The result shows whether more match."""

    filters: Annotated[tuple[AclFilter, ...], msgspec.Meta(max_length=FILTERS_AT_ONCE)]


class AddToken(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag="AddToken/1"):
    """Add a token with which a program logs in as a user. This also removes all expired tokens."""

    digest: TokenDigest
    user: UserName
    expires_at_ms: Annotated[int, msgspec.Meta(ge=0, le=2**62)]


class RemoveTokens(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag="RemoveTokens/1"):
    """Remove tokens. Unknown ones are no error."""

    digests: Annotated[tuple[TokenDigest, ...], msgspec.Meta(max_length=AT_ONCE)]


class SetMode(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag="SetMode/1"):
    """Set whether the cluster checks logins and permissions."""

    mode: Mode


class AlterQuotas(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag="AlterQuotas/1"):
    """Change quotas. Each change succeeds or fails independently."""

    changes: Annotated[tuple[QuotaChange, ...], msgspec.Meta(max_length=AT_ONCE)]


SecurityCommand = (
    AlterUsers | RemoveUser | CreateAcls | DeleteAcls | AddToken | RemoveTokens | SetMode | AlterQuotas | RotatePassword
)
SecurityCommand2 = AlterUsers2 | RemoveUser2
