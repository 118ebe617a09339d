"""The REST API's JSON bodies for users, ACLs, tokens, quotas and the security mode. Field names match the CLI's."""

from typing import Annotated, Literal

import msgspec

from .documents import Unanswered, Warned

YEARS_100_S = 100 * 365 * 86_400
PasswordText = Annotated[str, msgspec.Meta(min_length=1, max_length=1_024)]
Lifetime = Annotated[float, msgspec.Meta(gt=0, le=YEARS_100_S)]


# --- The mode ---------------------------------------------------------------------------------------------------------


class SecurityState(msgspec.Struct, kw_only=True):
    """The security mode. ``without_tls`` has connected clients on other machines that use plain text."""

    mode: str
    super_users: list[str]
    users: int
    tokens: int
    without_tls: list[str]


class Mode(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """The new mode. ``force`` sets "on" even if clients that are served now would be refused.

    With ``plain_text``, mode "on" also serves clients on other machines that do not use TLS.
    """

    mode: Literal["open", "trial", "on"]
    plain_text: bool = False
    force: bool = False


class RefusedClient(msgspec.Struct, kw_only=True):
    """A client that mode "on" would refuse. ``remedy`` has the commands that let it in."""

    user: str
    client: str | None
    host: str | None
    last: str
    lacks: str
    remedy: str


class RefusalList(msgspec.Struct, kw_only=True):
    """The clients that mode "on" would refuse. ``left_out`` counts the requests of clients that are not listed."""

    refusals: list[RefusedClient]
    left_out: int
    unanswered: list[Unanswered]


# --- Users ------------------------------------------------------------------------------------------------------------


class UserRow(msgspec.Struct, kw_only=True):
    """A user. A super user may do everything."""

    user: str
    is_super: bool = msgspec.field(name="super")
    mechanisms: list[str]


class UserList(msgspec.Struct):
    """A page of the users."""

    users: list[UserRow]
    total: int
    next: str | None


class NewUser(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """A user to add."""

    user: str
    password: PasswordText
    is_super: bool = msgspec.field(name="super", default=False)


class UserChanges(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """Changes of a user. A field that is null stays as it is. A password ends its tokens, unless ``keep_tokens``."""

    password: PasswordText | None = None
    is_super: bool | None = msgspec.field(name="super", default=None)
    keep_tokens: bool = False


class TokenRow(msgspec.Struct, kw_only=True):
    """A token. ``token`` is its id, and not the text with which one logs in."""

    token: str
    user: str
    expires: str


class TokenList(msgspec.Struct):
    """A page of the tokens."""

    tokens: list[TokenRow]
    total: int
    next: str | None


class NewToken(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """A token to create for a user. It expires after 90 days, unless another time is given."""

    user: str
    expires_s: Lifetime = 90 * 86_400.0


class NewSecret(msgspec.Struct):
    """The text with which a program logs in: ``Authorization: Bearer SECRET``. It is shown only now.

    ``token`` is the id with which the token is listed and removed.
    """

    secret: str
    token: str


# --- Permissions ------------------------------------------------------------------------------------------------------


class AclRow(msgspec.Struct, kw_only=True):
    """An entry of the access control lists."""

    principal: str
    permission: str
    operation: str
    resource: str
    host: str


class AclList(msgspec.Struct):
    """A page of the entries."""

    acls: list[AclRow]
    total: int
    next: str | None


class NewAcls(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """Permissions for a user. ``operations`` is "produce", "consume" or "manage", or a list of single operations.

    Single operations, such as "read,describe", need resources such as "topic:orders". ``deny`` denies them instead.
    """

    user: str
    operations: str
    resources: list[str] = []
    groups: list[str] = []
    host: str = "*"
    deny: bool = False


class Entries(Warned):
    """The entries that were added, or removed."""

    acls: list[AclRow]


class AclDecision(msgspec.Struct):
    """Whether a user may do something, and the deciding ``entry``: null for a super user or no match."""

    allowed: bool
    entry: AclRow | None


# --- Quotas -----------------------------------------------------------------------------------------------------------


class QuotaRow(msgspec.Struct, kw_only=True):
    """The limits per node of a user, a client id, both, or an IP address. "*" stands for the default.

    ``produce`` and ``consume`` are bytes per second, ``requests`` percent of a CPU core, ``mutations`` partitions per
    second, and ``connections`` new connections per second.
    """

    user: str | None
    client: str | None
    ip: str | None
    produce: float | None
    consume: float | None
    requests: float | None
    mutations: float | None
    connections: float | None


class QuotaList(msgspec.Struct):
    """A page of the quotas."""

    quotas: list[QuotaRow]
    total: int
    next: str | None


class QuotaLimits(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """Limits to set. Null removes one, and those that are not named stay."""

    user: str | None = None
    client: str | None = None
    ip: str | None = None
    produce: float | msgspec.UnsetType | None = msgspec.UNSET
    consume: float | msgspec.UnsetType | None = msgspec.UNSET
    requests: float | msgspec.UnsetType | None = msgspec.UNSET
    mutations: float | msgspec.UnsetType | None = msgspec.UNSET
    connections: float | msgspec.UnsetType | None = msgspec.UNSET
