"""Administration of users, tokens, ACLs, quotas and the security mode."""

import hashlib
import math
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

import msgspec

from ottla.common.durations import Duration, seconds_of
from ottla.common.randomness import new_id
from ottla.protocol.admin import ConfigEntry, ConfigsAltered
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.message import pieces
from ottla.protocol.security.hosts import host_error
from ottla.protocol.security.requests import (
    ANY,
    AT_ONCE,
    DECLARED_LENGTH_MAX,
    USER_NAME_MAX,
    AclEntry,
    AclFilter,
    AddTokenRequest,
    AlterQuotasRequest,
    AlterUsersRequest,
    CheckAclRequest,
    CheckAclResponse,
    CreateAclsRequest,
    DeleteAclsRequest,
    DeleteAclsResponse,
    ListAclsRequest,
    ListAclsResponse,
    ListQuotasRequest,
    ListQuotasResponse,
    ListTokensRequest,
    ListTokensResponse,
    ListUsersRequest,
    ListUsersResponse,
    Mechanism,
    Mode,
    QuotaChange,
    QuotaDescription,
    QuotasAltered,
    RemoveTokensRequest,
    RemoveUserRequest,
    ScramCredential,
    SetModeRequest,
    TokenDescription,
    UserChange,
    UserDescription,
    UsersAltered,
    token_id_of,
)
from ottla.protocol.security.scram import MECHANISMS, SALT_BYTES, credential_for

from ..cluster.metadata import Cluster
from ..consume.options import check_name
from ..errors import ConfigError, NotAuthorized, RequestFailed, error_for
from .acl_texts import check_topics, entries_for, operation_of, principal_of, resource_of
from .refusals import RefusalList, list_refusals
from .requests import ask, change, wait_for_live_brokers

# --- quotas -----------------------------------------------------------------------------------------------------------
# Quotas by their short names: ``produce``, ``consume``, ``requests``, ``mutations`` and ``connections``.

NAMES = {
    "produce": "producer_byte_rate",
    "consume": "consumer_byte_rate",
    "requests": "request_percentage",
    "mutations": "controller_mutation_rate",
    "connections": "connection_creation_rate",
}
"""Kafka's name of each quota."""
_SHORT = {name: short for short, name in NAMES.items()}
EACH = "*"
"""Stands for each user, client id or address that has no quota of its own."""


class Quota(NamedTuple):
    """The quotas for a user, a client id, both, or an IP address. The name ``*`` stands for the default quota.

    ``limits`` has bytes a second for ``produce`` and ``consume``, per cent of a CPU core for ``requests``, partitions a
    second for ``mutations``, and ``connections`` a second.
    """

    user: str | None
    client: str | None
    ip: str | None
    limits: dict[str, float]


def quota_of(found: QuotaDescription) -> Quota:
    """Convert a node's description of quotas to a Quota, with short names in place of Kafka's."""
    names = {kind: EACH if name == ANY else name for kind, name in found.entity}
    limits = {_SHORT.get(name, name): limit for name, limit in found.limits.items()}
    return Quota(names.get("user"), names.get("client-id"), names.get("ip"), limits)


def change_of(
    cluster: Cluster, limits: Mapping[str, float | None], user: str | None, client: str | None, ip: str | None
) -> AlterQuotasRequest:
    """Build the AlterQuotas request that sets ``limits`` for a user, client id or IP address. Raises ConfigError."""
    given = {"user": user, "client-id": client, "ip": ip}
    entity = tuple((kind, ANY if name == EACH else name) for kind, name in sorted(given.items()) if name is not None)
    if any(name == "" for name in given.values()):
        raise ConfigError("the name of the user, client or address is empty.", hint="Use * for each one.")
    if not entity or (ip is not None and len(entity) > 1):
        raise ConfigError("a quota is for a user, a client id, both, or an IP address.")
    named: dict[str, float | None] = {}
    for name, limit in limits.items():
        if name not in NAMES and name not in _SHORT:
            raise ConfigError(f"there is no quota {name!r}.", hint=f"Use {', '.join(NAMES)}.")
        if limit is not None and not 0 < limit < math.inf:
            raise ConfigError(f"the quota {name} is {limit:g}.", hint="Use a number above 0, or remove the quota.")
        named[NAMES.get(name, name)] = None if limit is None else float(limit)
    return AlterQuotasRequest((QuotaChange(entity, named),), new_id(cluster.rng))


# --- security admin ---------------------------------------------------------------------------------------------------

MODE_S = 60.0
"""Timeout of a change of the mode, for which all nodes may have to get certificates."""
TOKEN_BYTES = 32


class AclDecision(NamedTuple):
    """Whether the ACLs allow an operation.

    ``entry`` is the entry that decides. It is None for super users, who may do everything, and if no entry applies.
    """

    allowed: bool
    entry: AclEntry | None


def id_of_token(token: str) -> str:
    """Return the id of a token that ``add_token`` has created."""
    return token_id_of(hashlib.sha256(urlsafe_b64decode(token + "=")).digest())


async def users_with_old_password(cluster: Cluster) -> tuple[str, ...]:
    """Return the users whose old password is still valid. Raises RequestFailed."""
    return (await ask(cluster, ListUsersRequest(), ListUsersResponse)).with_old_password


async def id_of_user(cluster: Cluster, name: str) -> int:
    """Return the id that the certificates of a user must have. Raises RequestFailed if there is no such user."""
    found = await ask(cluster, ListUsersRequest((), _user(name)), ListUsersResponse)
    if not found.salts:
        raise error_for(ErrorCode.RESOURCE_NOT_FOUND, f"there is no user {name}")
    return found.user_id


async def unknown_user_warning(admin: "SecurityAdmin", principal: str) -> str | None:
    """Return a warning if ACL entries name a user that the cluster lacks, as far as this client may know that."""
    kind, _, name = principal.partition(":")
    if kind != "User" or name in ("*", "ANONYMOUS"):
        return None
    try:
        if any(user.name == name for user in await admin.list_users()):
            return None
    except NotAuthorized:
        return None
    return describe_unknown_user(name)


def describe_unknown_user(name: str) -> str:
    """Return the warning about ACL entries for a user who does not exist."""
    return (
        f"there is no user {name}. The entries apply to a later user of that name, and to such logins by your own CA "
        "or an identity provider."
    )


async def names_without_user(admin: "SecurityAdmin") -> list[str]:
    """Return the names that ACL entries allow something, although no user has them. Empty without a permission."""
    try:
        entries, users = await admin.list_acls(), await admin.list_users()
    except NotAuthorized:
        return []
    return without_user(entries, {user.name for user in users})


def without_user(entries: Iterable[Any], users: Iterable[str]) -> list[str]:
    """Return the names, other than ``users``, that these ACL entries allow something."""
    named = {each.principal[5:] for each in entries if each.permission == "allow" and each.principal[:5] == "User:"}
    return sorted(named - {*users, "*", "ANONYMOUS"})


def has_other_logins(settings: Iterable[ConfigEntry]) -> bool:
    """Return whether a node lets in names that are no users: those of an identity provider, or of the operator's CA."""
    return any(each.name in ("oauth.issuer", "tls.ca") and each.source != "default" for each in settings)


class SecurityAdmin:
    """The part of ``Admin`` for users and permissions."""

    _cluster: Cluster

    async def security_mode(self) -> Mode:
        """Return the cluster's security mode: "open", "trial" or "on". Only mode "on" enforces permissions."""
        return (await ask(self._cluster, ListUsersRequest(()), ListUsersResponse)).mode

    # --- users -------------------------------------------------------------------------------------------------------

    async def add_user(self, name: str, password: str, *, is_super: bool = False, check_length: bool = False) -> None:
        """Add a user. A super user may do everything.

        The password stays in this process: the cluster gets keys that can only check it. Raises RequestFailed with
        DUPLICATE_RESOURCE if the user exists. With ``check_length``, it raises RequestFailed with
        UNACCEPTABLE_CREDENTIAL if the password is shorter than the nodes' ``password.length.min``.
        """
        length = _length(password, check_length)
        user, credentials = _user(name), self._credentials(password)
        await self._alter_user(
            UserChange(user, known=False, is_super=is_super, credentials=credentials, password_length=length)
        )

    async def change_user(
        self,
        name: str,
        *,
        password: str | None = None,
        is_super: bool | None = None,
        check_length: bool = False,
        keep_tokens: bool = False,
    ) -> None:
        """Change a user's password, or whether it is a super user. An argument of None leaves that unchanged.

        A new password ends the user's tokens, unless ``keep_tokens``. Users who have logged in with their password may
        change it without a permission. ``check_length`` is as in ``add_user``. Raises RequestFailed: RESOURCE_NOT_FOUND
        if there is no such user, and POLICY_VIOLATION if no super user would remain.
        """
        credentials = () if password is None else self._credentials(password)
        user, length = _user(name), _length(password, check_length)
        await self._alter_user(
            UserChange(
                user,
                known=True,
                is_super=is_super,
                credentials=credentials,
                password_length=length,
                keeps_tokens=keep_tokens,
            )
        )

    async def add_password(self, name: str, password: str, *, check_length: bool = False) -> None:
        """Give a user a new password, and keep the old one valid until ``drop_old_password``. No connection ends.

        ``check_length`` is as in ``add_user``. Raises RequestFailed: RESOURCE_NOT_FOUND if there is no such user,
        and INVALID_REQUEST if it has two passwords already.
        """
        if not password:
            raise ConfigError("the password is empty.")
        salts = await self._salts(name)
        credentials = tuple(credential_for(mechanism, password, salt, count) for mechanism, salt, count in salts)
        length = _length(password, check_length)
        await self._alter_user(
            UserChange(name, known=True, credentials=credentials, password_length=length, old_password="keep")
        )

    async def drop_old_password(self, name: str) -> None:
        """Revoke the old password that ``add_password`` has kept, if any, and close the connections that used it.

        Raises RequestFailed with RESOURCE_NOT_FOUND, as ``add_password`` does.
        """
        await self._salts(name)
        await self._alter_user(UserChange(name, known=True, old_password="drop"))

    async def _salts(self, name: str) -> tuple[tuple[Mechanism, bytes, int], ...]:
        salts = (await ask(self._cluster, ListUsersRequest((), _user(name)), ListUsersResponse)).salts
        if not salts:
            raise error_for(ErrorCode.RESOURCE_NOT_FOUND, f"there is no user {name}")
        return salts

    async def remove_user(self, name: str) -> None:
        """Remove a user, and end its permissions, quotas, tokens, certificates and connections. Denials remain.

        Raises RequestFailed: RESOURCE_NOT_FOUND if there is no such user, and POLICY_VIOLATION for the only super user.
        """
        await change(self._cluster, RemoveUserRequest(_user(name), new_id(self._cluster.rng)), ConfigsAltered)

    async def list_users(self) -> tuple[UserDescription, ...]:
        """List all users, sorted by name. Raises RequestFailed."""
        return (await ask(self._cluster, ListUsersRequest(), ListUsersResponse)).users

    async def _alter_user(self, wanted: UserChange) -> None:
        altered = await change(self._cluster, AlterUsersRequest((wanted,), new_id(self._cluster.rng)), UsersAltered)
        for failure in altered.failed:
            raise error_for(failure.error, failure.message)

    def _credentials(self, password: str) -> tuple[ScramCredential, ...]:
        if not password:
            raise ConfigError("the password is empty.")
        rng = self._cluster.rng
        return tuple(credential_for(mechanism, password, rng.token_bytes(SALT_BYTES)) for mechanism in MECHANISMS)

    # --- logins ------------------------------------------------------------------------------------------------------

    async def set_security_mode(self, mode: Mode, *, plain_text: bool = False) -> None:
        """Set the cluster's security mode, which decides whether it requires logins and enforces permissions.

        In mode "on" it serves only clients that log in, and only as far as they have the permissions. In mode "open" it
        serves everybody. Mode "trial" also serves everybody, but records what mode "on" would refuse.

        In mode "on", clients on other machines need TLS, unless ``plain_text`` is allowed. The call waits up to 3 s
        until all live nodes have applied the mode, and for "trial" up to 15 s until they accept TLS.

        Raises RequestFailed for "trial" and "on" if the nodes do not prove a secret to each other. Mode "on" also needs
        a super user and, without ``plain_text``, nodes that can accept TLS.
        """
        request = SetModeRequest(mode, new_id(self._cluster.rng), plain_text)
        # A second attempt could fail because the first one has succeeded, and the client must log in now.
        await change(self._cluster, request, ConfigsAltered, timeout_s=MODE_S, attempt_s=MODE_S)
        # A node that ends this client's connection because of the new mode has applied it too.
        await wait_for_live_brokers(self._cluster)

    async def list_refusals(self, *, forget: bool = False) -> RefusalList:
        """List the requests that the nodes have served in security mode "trial", but would refuse in mode "on".

        With ``forget``, the nodes first clear their lists, so the result is empty. Raises ConnectFailed.
        """
        return await list_refusals(self._cluster, forget=forget)

    async def add_token(self, user: str, *, expires_s: Duration) -> str:
        """Return a new token, with which programs can log in as a user for ``expires_s`` seconds.

        The token cannot be retrieved later. Raises RequestFailed with RESOURCE_NOT_FOUND if there is no such user.
        """
        rng, now_ms = self._cluster.rng, self._cluster.clock.now_ms()
        raw = rng.token_bytes(TOKEN_BYTES)
        until_ms = now_ms + int(seconds_of("expires_s", expires_s) * 1000)
        request = AddTokenRequest(hashlib.sha256(raw).digest(), _user(user), until_ms, new_id(rng))
        await change(self._cluster, request, ConfigsAltered)
        return urlsafe_b64encode(raw).decode().rstrip("=")

    async def list_tokens(self) -> tuple[TokenDescription, ...]:
        """List the tokens that the caller may see, sorted by user. Raises RequestFailed."""
        return (await ask(self._cluster, ListTokensRequest(), ListTokensResponse)).tokens

    async def remove_token(self, token_id: str) -> None:
        """Remove a token. ``list_tokens`` returns the ids. Raises RequestFailed."""
        found = tuple(token.digest for token in await self.list_tokens() if token.token_id == token_id)
        if not found:
            raise RequestFailed(ErrorCode.RESOURCE_NOT_FOUND, f"there is no token {token_id}")
        await change(self._cluster, RemoveTokensRequest(found, new_id(self._cluster.rng)), ConfigsAltered)

    # --- quotas ------------------------------------------------------------------------------------------------------

    async def set_quota(
        self,
        limits: Mapping[str, float | None],
        *,
        user: str | None = None,
        client: str | None = None,
        ip: str | None = None,
    ) -> None:
        """Limit what a user, a client id, both, or an IP address may use of each node. None removes a limit.

        See ``Quota`` for the names and units of the ``limits``, such as ``{"produce": 10e6}``. Other limits stay
        unchanged. "*" as ``user``, ``client`` or ``ip`` sets the default quota. Raises ConfigError, RequestFailed.
        """
        altered = await change(self._cluster, change_of(self._cluster, limits, user, client, ip), QuotasAltered)
        for failure in altered.failed:
            raise error_for(failure.error, failure.message)

    async def list_quotas(self) -> tuple[Quota, ...]:
        """List all quotas. Raises RequestFailed."""
        return tuple(map(quota_of, (await ask(self._cluster, ListQuotasRequest(), ListQuotasResponse)).quotas))

    # --- permissions -------------------------------------------------------------------------------------------------

    async def grant(
        self,
        who: str,
        operations: str,
        resources: str | Iterable[str] = (),
        *,
        groups: str | Iterable[str] = (),
        host: str = "*",
        deny: bool = False,
    ) -> tuple[AclEntry, ...]:
        """Allow or deny operations to a user, and return the ACL entries. It is no error if they exist already.

        If ``operations`` is "produce", "consume" or "manage", ``resources`` names topics and ``groups`` names groups.
        Single operations, such as "read,describe", apply to resources such as "topic:orders" or "cluster". A name that
        ends with a star is a prefix. With "team", ``resources`` are prefixes such as "pay.*": the user may do
        everything with the topics, groups, transactional ids, subjects, applications and connectors that match.

        ``who`` is a user's name, or "*" for everybody. ``host`` is the IP address or the
        network, such as "10.0.0.0/8", of the clients to which this applies.

        Raises ConfigError, RequestFailed.
        """
        entries = entries_for(who, operations, _texts(resources), _texts(groups), host, "deny" if deny else "allow")
        check_topics(entries)
        # The node refuses an empty host, with RequestFailed.
        if host and (reason := host_error(host)) is not None:
            raise ConfigError(f"{reason}.")
        for some in pieces(entries, AT_ONCE):
            await change(self._cluster, CreateAclsRequest(some, new_id(self._cluster.rng)), ConfigsAltered)
        return entries

    async def revoke(
        self,
        who: str,
        operations: str | None = None,
        resources: str | Iterable[str] = (),
        *,
        groups: str | Iterable[str] = (),
        host: str = "*",
        deny: bool = False,
    ) -> tuple[AclEntry, ...]:
        """Remove the ACL entries that ``grant`` has created with the same arguments, and return those that existed.

        Without ``operations``, all entries for this user are removed. Raises ConfigError, RequestFailed.
        """
        if operations is None:
            if _texts(resources) or _texts(groups) or host != "*" or deny:
                raise ConfigError("name the operations, too. A user alone means all its entries.")
            filters = [AclFilter(principal=principal_of(who))]
        else:
            entries = entries_for(who, operations, _texts(resources), _texts(groups), host, "deny" if deny else "allow")
            filters = [AclFilter(*msgspec.structs.astuple(entry)) for entry in entries]
        removed: list[AclEntry] = []
        for some in pieces(filters, AT_ONCE):
            request = DeleteAclsRequest(some, new_id(self._cluster.rng))
            removed += (await change(self._cluster, request, DeleteAclsResponse)).entries
        return tuple(removed)

    async def list_acls(self, who: str | None = None) -> tuple[AclEntry, ...]:
        """List the ACL entries for a user, or all of them. Raises RequestFailed."""
        selected = AclFilter() if who is None else AclFilter(principal=principal_of(who))
        return (await ask(self._cluster, ListAclsRequest(selected), ListAclsResponse)).entries

    async def test_acl(self, who: str, operation: str, resource: str, *, host: str = "*") -> AclDecision:
        """Return whether the ACLs allow a user one operation, such as "read", on a resource, such as "topic:orders".

        ``host`` is the client's IP address. Without one, only entries for all hosts count. Raises ConfigError.
        """
        resource_type, name, _ = resource_of(resource)
        wanted = operation_of(operation, resource_type)
        request = CheckAclRequest(principal_of(who), host, wanted, resource_type, name)
        response = await ask(self._cluster, request, CheckAclResponse)
        return AclDecision(response.allowed, response.entry)


def _length(password: str | None, is_checked: bool) -> int | None:
    return min(len(password), DECLARED_LENGTH_MAX) if is_checked and password is not None else None


def _user(name: str) -> str:
    if not name:
        raise ConfigError("the name of the user is empty.")
    check_name("the name of the user", name, USER_NAME_MAX)
    return name


def _texts(given: str | Iterable[str]) -> tuple[str, ...]:
    return (given,) if isinstance(given, str) else tuple(given)
