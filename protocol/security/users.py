"""Requests that change and list users. No message has a password."""

from typing import Annotated, Any, Literal

import msgspec

from ..admin import ChangeId
from ..error_codes import ErrorCode
from ..message import Message

AT_ONCE = 250
"""Limit for the users or ACL entries in one request."""
Mode = Literal["open", "trial", "on"]
"""Whether the cluster checks permissions: no, only to report what it would refuse, or yes."""
Mechanism = Literal["SCRAM-SHA-256", "SCRAM-SHA-512"]
USER_NAME_MAX = 255
DECLARED_LENGTH_MAX = 64
UserName = Annotated[str, msgspec.Meta(min_length=1, max_length=USER_NAME_MAX)]


class ScramCredential(msgspec.Struct, array_like=True, frozen=True):
    """The values with which a server checks a password. They are never printed."""

    mechanism: Mechanism
    salt: bytes
    iterations: int
    stored_key: bytes
    server_key: bytes

    def __repr__(self) -> str:
        return f"ScramCredential({self.mechanism!r}, [hidden])"

    def __rich_repr__(self) -> list[tuple[str, Any]]:
        return [("mechanism", self.mechanism), ("keys", "[hidden]")]


class UserChange(Message):
    """A change to one user.

    ``known`` tells whether the user must exist already; None means that both is fine. Each credential replaces the one
    of its mechanism, and ``without`` names mechanisms whose credentials are removed. A user without any is removed.

    A node cannot tell the length of a password from its credentials. It refuses a short one only if the sender
    declares ``password_length``, up to ``DECLARED_LENGTH_MAX``.
    """

    name: UserName
    known: bool | None = None
    is_super: bool | None = None  # None: as before
    credentials: Annotated[tuple[ScramCredential, ...], msgspec.Meta(max_length=2)] = ()
    without: Annotated[tuple[Mechanism, ...], msgspec.Meta(max_length=2)] = ()
    password_length: int | None = None


class AlterUsersRequest(Message, tag="alter_users"):
    """Add or change users. Each change succeeds or fails by itself."""

    changes: Annotated[tuple[UserChange, ...], msgspec.Meta(max_length=AT_ONCE)]
    change_id: ChangeId = ""


class UserFailure(Message):
    """A user who was not changed, and the reason."""

    name: str
    error: ErrorCode
    message: str


class UsersAltered(Message, tag="users_altered"):
    """Response to AlterUsersRequest. A later request that names ``metadata_index`` sees the changes."""

    metadata_index: int
    failed: tuple[UserFailure, ...] = ()


class RemoveUserRequest(Message, tag="remove_user"):
    """Remove a user. ACL entries that name the user remain. The response is ConfigsAltered."""

    name: UserName
    change_id: ChangeId = ""


class ListUsersRequest(Message, tag="list_users"):
    """Ask for these users, or for all if ``names`` is None. Unknown ones are missing in the response."""

    names: Annotated[tuple[str, ...], msgspec.Meta(max_length=10_000)] | None = None


class UserDescription(msgspec.Struct, array_like=True, frozen=True):
    """A user. ``mechanisms`` has the SCRAM mechanisms for which there is a password, with their iterations."""

    name: str
    is_super: bool
    mechanisms: tuple[tuple[Mechanism, int], ...]


class ListUsersResponse(Message, tag="list_users"):
    """The users, sorted by name."""

    mode: Mode
    users: tuple[UserDescription, ...]
