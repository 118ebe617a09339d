"""Requests and responses about users, tokens, ACLs, quotas and the security mode."""

from typing import Annotated, Any, Literal

import msgspec

from ..admin import ChangeId
from ..error_codes import ErrorCode
from ..message import Message, Name

# --- users ------------------------------------------------------------------------------------------------------------
# Requests that change and list users. No message has a password.

AT_ONCE = 250
"""Limit for the users or ACL entries in one request."""
Mode = Literal["open", "trial", "on"]
"""Whether the cluster checks permissions: no, only to report what it would refuse, or yes."""
Mechanism = Literal["SCRAM-SHA-256", "SCRAM-SHA-512"]
USER_NAME_MAX = 255
DECLARED_LENGTH_MAX = 64
UserName = Annotated[str, msgspec.Meta(min_length=1, max_length=USER_NAME_MAX)]


class ScramCredential(msgspec.Struct, array_like=True, frozen=True):
    """The salt and keys with which a server verifies a SCRAM login. ``repr`` hides them."""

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

    The user must exist if ``known`` is True, and must not if it is False. Each credential replaces the one of its
    mechanism, and ``without`` names mechanisms whose credentials are removed. A user left with none is removed.

    A node cannot tell the length of a password from its credentials. It refuses a short password only if the sender
    declares ``password_length``, which senders cap at ``DECLARED_LENGTH_MAX``.

    With ``old_password`` "keep", the present password stays valid until "drop", and the credentials must use its salts.
    Such a change is alone in its request. Any other new password ends the user's tokens, unless ``keeps_tokens``.

    Restores and mirrors give the ``user_id`` that the user has in the other cluster.
    """

    name: UserName
    known: bool | None = None
    is_super: bool | None = None  # None: as before
    credentials: Annotated[tuple[ScramCredential, ...], msgspec.Meta(max_length=2)] = ()
    without: Annotated[tuple[Mechanism, ...], msgspec.Meta(max_length=2)] = ()
    password_length: int | None = None
    old_password: Literal["keep", "drop"] | None = None
    keeps_tokens: bool = False
    user_id: Annotated[int, msgspec.Meta(ge=0)] | None = None


class AlterUsersRequest(Message, tag="alter_users"):
    """Add or change users. Each change succeeds or fails by itself."""

    changes: Annotated[tuple[UserChange, ...], msgspec.Meta(max_length=AT_ONCE)]
    change_id: ChangeId = ""
    by_mirror: bool = False  # a standby cluster lets only its mirror change what that has copied


class UserFailure(Message):
    """A user who was not changed, and the reason."""

    name: str
    error: ErrorCode
    message: str


class UsersAltered(Message, tag="users_altered"):
    """Response to AlterUsersRequest. A node has the changes once its metadata has reached ``metadata_index``."""

    metadata_index: int
    failed: tuple[UserFailure, ...] = ()


class RemoveUserRequest(Message, tag="remove_user"):
    """Remove a user, with its tokens, permissions and quotas. The response is ConfigsAltered."""

    name: UserName
    change_id: ChangeId = ""
    by_mirror: bool = False


class ListUsersRequest(Message, tag="list_users"):
    """Request the users with these ``names``, or all if that is None. Unknown ones are missing in the response."""

    names: Annotated[tuple[str, ...], msgspec.Meta(max_length=10_000)] | None = None
    salts_of: UserName | None = None


class UserDescription(msgspec.Struct, array_like=True, frozen=True):
    """A user. ``mechanisms`` has the SCRAM mechanisms for which there is a password, with their iterations."""

    name: str
    is_super: bool
    mechanisms: tuple[tuple[Mechanism, int], ...]


class ListUsersResponse(Message, tag="list_users"):
    """The users, sorted by name.

    ``salts`` has the SCRAM mechanisms, salts and iterations of the user ``salts_of``. They are no secret: SCRAM sends
    them before a login. ``salts`` is None without ``salts_of``, or if the cluster cannot keep old passwords.
    """

    mode: Mode
    users: tuple[UserDescription, ...]
    with_old_password: tuple[str, ...] = ()
    salts: tuple[tuple[Mechanism, bytes, int], ...] | None = None
    user_id: int = 0  # of ``salts_of``


# --- acls -------------------------------------------------------------------------------------------------------------
# Requests that change, list and try the access control lists (ACLs). The fields are those of Kafka's AclBinding.
# The metadata stores these values too, so a new one needs a feature level.

ResourceType = Literal["topic", "group", "cluster", "transactional-id", "delegation-token", "user"]
PatternType = Literal["literal", "prefixed"]
Operation = Literal[
    "all",
    "read",
    "write",
    "create",
    "delete",
    "alter",
    "describe",
    "cluster-action",
    "describe-configs",
    "alter-configs",
    "idempotent-write",
    "create-tokens",
    "describe-tokens",
    "two-phase-commit",
]
Permission = Literal["allow", "deny"]
CLUSTER = "kafka-cluster"
"""The only name of a resource of type ``cluster``."""
RESOURCE_NAME_MAX, PRINCIPAL_MAX = 1024, 512
"""Limits of the nodes for the characters in an entry."""


class AclEntry(msgspec.Struct, array_like=True, frozen=True, order=True):
    """An ACL entry: it allows or denies an operation to a principal at a host, on the resources that match ``name``."""

    resource_type: ResourceType
    name: Name  # the literal name "*" stands for all
    pattern_type: PatternType
    principal: Name  # such as User:alice; User:* is everybody
    host: Name  # IP address of a client, a network in CIDR notation, or "*"
    operation: Operation
    permission: Permission


class AclFilter(msgspec.Struct, array_like=True, frozen=True):
    """A filter for ACL entries. A field that is None matches any value.

    With the pattern type ``match``, the filter selects all entries that apply to the resource ``name``.
    """

    resource_type: ResourceType | None = None
    name: Name | None = None
    pattern_type: PatternType | Literal["match"] | None = None
    principal: Name | None = None
    host: Name | None = None
    operation: Operation | None = None
    permission: Permission | None = None


class CreateAclsRequest(Message, tag="create_acls"):
    """Add ACL entries atomically. Entries that already exist are ignored. The response is ConfigsAltered."""

    entries: Annotated[tuple[AclEntry, ...], msgspec.Meta(max_length=AT_ONCE)]
    change_id: ChangeId = ""


class DeleteAclsRequest(Message, tag="delete_acls"):
    """Remove the ACL entries that match any of the filters."""

    filters: Annotated[tuple[AclFilter, ...], msgspec.Meta(max_length=AT_ONCE)]
    change_id: ChangeId = ""
    by_mirror: bool = False


class DeleteAclsResponse(Message, tag="delete_acls"):
    """The entries that were removed."""

    metadata_index: int
    entries: tuple[AclEntry, ...]


class ListAclsRequest(Message, tag="list_acls"):
    """Request the ACL entries that match the filter ``selected``."""

    selected: AclFilter = AclFilter()


class ListAclsResponse(Message, tag="list_acls"):
    """The matching ACL entries, sorted, and the cluster's security mode."""

    mode: Mode
    entries: tuple[AclEntry, ...]


class CheckAclRequest(Message, tag="check_acl"):
    """Check whether the ACLs allow an operation."""

    principal: Name
    host: Name
    operation: Operation
    resource_type: ResourceType
    name: Name


class CheckAclResponse(Message, tag="check_acl"):
    """Whether the operation is allowed, and the deciding ACL ``entry``: None for a super user or if none applies."""

    allowed: bool
    entry: AclEntry | None


# --- logins -----------------------------------------------------------------------------------------------------------
# Requests about the cluster's mode, and about tokens with which programs log in. No message has a token.

TokenDigest = Annotated[bytes, msgspec.Meta(min_length=32, max_length=32)]
"""SHA-256 of a token's 32 bytes."""


def token_id_of(digest: bytes) -> str:
    """Return the id by which people list and remove a token."""
    return digest.hex()[:12]


class SetModeRequest(Message, tag="set_security_mode"):
    """Set whether the cluster checks logins and permissions. The response is ConfigsAltered.

    In mode ``on``, clients on other machines need TLS, unless ``plain_text`` is true.
    """

    mode: Mode
    change_id: ChangeId = ""
    plain_text: bool = False


class AddTokenRequest(Message, tag="add_token"):
    """Let programs log in as a user with a token, until it expires. The response is ConfigsAltered."""

    digest: TokenDigest
    user: UserName
    expires_at_ms: Annotated[int, msgspec.Meta(ge=0, le=2**62)]
    change_id: ChangeId = ""


class RemoveTokensRequest(Message, tag="remove_tokens"):
    """Remove tokens. Unknown ones are no error. The response is ConfigsAltered."""

    digests: Annotated[tuple[TokenDigest, ...], msgspec.Meta(max_length=AT_ONCE)]
    change_id: ChangeId = ""
    by_mirror: bool = False


class ListTokensRequest(Message, tag="list_tokens"):
    """Request all tokens."""


class TokenDescription(msgspec.Struct, array_like=True, frozen=True, order=True):
    """A login token's user, expiry in ms since 1970, and SHA-256 ``digest``. The token itself is not included."""

    user: str
    expires_at_ms: int
    digest: bytes

    @property
    def token_id(self) -> str:
        """The short id by which users list and remove the token."""
        return token_id_of(self.digest)


class ListTokensResponse(Message, tag="list_tokens"):
    """The tokens, sorted by user and expiry."""

    tokens: tuple[TokenDescription, ...]


# --- quotas -----------------------------------------------------------------------------------------------------------
# Requests that change and list quotas, which each node applies by itself.

ANY = ""
"""The name that stands for each user, client id or address without a quota of its own."""
QuotaEntityField = Annotated[tuple[tuple[Name, Name], ...], msgspec.Meta(max_length=3)]
"""The entity to which a quota applies: pairs of ``user``, ``client-id`` or ``ip`` and a name."""


class QuotaChange(Message):
    """A change to one entity's quotas. ``limits`` has the values by Kafka's quota names; None removes a quota."""

    entity: QuotaEntityField
    limits: Annotated[dict[Name, float | None], msgspec.Meta(max_length=8)]


class AlterQuotasRequest(Message, tag="alter_quotas"):
    """Change quotas. Each entity succeeds or fails by itself."""

    changes: Annotated[tuple[QuotaChange, ...], msgspec.Meta(max_length=AT_ONCE)]
    change_id: ChangeId = ""
    validate_only: bool = False
    by_mirror: bool = False


class QuotaFailure(Message):
    """An entity whose quotas were not changed, by its index in the request, and the reason."""

    number: int
    error: ErrorCode
    message: str


class QuotasAltered(Message, tag="alter_quotas"):
    """Response to AlterQuotasRequest. A node has the changes once its metadata has reached ``metadata_index``."""

    metadata_index: int
    failed: tuple[QuotaFailure, ...] = ()


class ListQuotasRequest(Message, tag="list_quotas"):
    """Request all quotas."""


class QuotaDescription(msgspec.Struct, array_like=True, frozen=True):
    """The quotas of one entity."""

    entity: tuple[tuple[str, str], ...]
    limits: dict[str, float]


class ListQuotasResponse(Message, tag="list_quotas"):
    """All quotas, sorted by entity."""

    quotas: tuple[QuotaDescription, ...]


# --- trial ------------------------------------------------------------------------------------------------------------
# Requests about the clients that a cluster in mode ``trial`` would refuse in mode ``on``.

LOG_IN = "log-in"
"""The operation of a client that has not logged in."""


class Refusal(msgspec.Struct, array_like=True, frozen=True, order=True):
    """A permission that a client lacks.

    ``program`` is the name that the client reports. ``host`` is its IP address, and may be empty if no ACL names a
    host. ``count`` requests needed the permission, the last one at ``last_ms``, in milliseconds since 1970.
    """

    principal: str
    program: str
    host: str
    operation: str  # log-in: the client has not logged in
    resource_type: str
    name: str
    count: int
    last_ms: int


class ListRefusalsRequest(Message, tag="list_refusals"):
    """List the requests that a node would have refused in security mode ``on``. ``forget`` clears its list first."""

    forget: bool = False


class ListRefusalsResponse(Message, tag="list_refusals"):
    """The requests that the node would have refused. ``left_out`` counts further ones that it did not record."""

    refusals: tuple[Refusal, ...]
    left_out: int = 0


# --- requests ---------------------------------------------------------------------------------------------------------

SecurityRequest = (
    AlterUsersRequest
    | RemoveUserRequest
    | ListUsersRequest
    | CreateAclsRequest
    | DeleteAclsRequest
    | ListAclsRequest
    | CheckAclRequest
    | SetModeRequest
    | AddTokenRequest
    | RemoveTokensRequest
    | ListTokensRequest
    | ListRefusalsRequest
    | AlterQuotasRequest
    | ListQuotasRequest
)
SecurityResponse = (
    UsersAltered
    | ListUsersResponse
    | DeleteAclsResponse
    | ListAclsResponse
    | CheckAclResponse
    | ListTokensResponse
    | ListRefusalsResponse
    | QuotasAltered
    | ListQuotasResponse
)
