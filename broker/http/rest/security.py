"""The REST handlers for the security mode, the report of refused clients, ACLs, quotas, users and tokens."""

from collections.abc import Iterable
from datetime import UTC, datetime
from itertools import starmap

import msgspec

from ottla.client.administration import change_warnings, security_modes as modes
from ottla.client.administration.acl_texts import resource_text
from ottla.client.administration.security_admin import NAMES, id_of_token, unknown_user_warning
from ottla.client.administration.security_modes import by_client, refused_row
from ottla.client.errors import RequestFailed
from ottla.common.errors import OttlaError
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.security.requests import AclEntry
from ottla.raft.metadata.security.decisions import CLUSTER

from ...security.access import is_private
from ..authentication import TLS_REQUIRED, current_caller
from .cluster import Nothing
from .context import PartQuery, RestContext, part_of
from .documents import Done, Unanswered
from .security_documents import (
    AclDecision,
    AclList,
    AclRow,
    Entries,
    Mode,
    NewAcls,
    NewSecret,
    NewToken,
    NewUser,
    QuotaLimits,
    QuotaList,
    QuotaRow,
    RefusalList,
    RefusedClient,
    SecurityState,
    TokenList,
    TokenRow,
    UserChanges,
    UserList,
    UserRow,
)


async def show_security(context: RestContext, query: Nothing) -> SecurityState:
    """Return the security mode, and how many users and tokens there are."""
    admin = await context.admin()
    users, tokens = await admin.list_users(), await admin.list_tokens()
    return SecurityState(
        mode=await admin.security_mode(),
        super_users=[user.name for user in users if user.is_super],
        users=len(users),
        tokens=len(tokens),
        without_tls=modes.plain_clients(node.details for node in (await admin.describe_cluster()).nodes),
    )


async def set_mode(context: RestContext, query: Nothing, body: Mode) -> Done:
    """Set the security mode. Mode "on" is refused if it would refuse clients that are served now."""
    admin = await context.admin()
    if body.mode == "on" and not body.force:
        await modes.check_no_refusals(admin)
        if not body.plain_text:
            modes.check_no_plaintext_clients(node.details for node in (await admin.describe_cluster()).nodes)
    await modes.set_mode(admin, body.mode, plain_text=body.plain_text)
    return Done(done=True)


async def list_refusals(context: RestContext, query: Nothing) -> RefusalList:
    """List the clients that mode "on" would refuse, as mode "trial" notes them."""
    found = await (await context.admin()).list_refusals()
    return RefusalList(
        refusals=msgspec.convert([*starmap(refused_row, by_client(found.refusals).items())], list[RefusedClient]),
        left_out=found.left_out,
        unanswered=[Unanswered(node, problem) for node, problem in sorted(found.unanswered.items())],
    )


async def forget_refusals(context: RestContext, query: Nothing) -> Done:
    """Clear the list of clients that mode "on" would refuse."""
    await (await context.admin()).list_refusals(forget=True)
    return Done(done=True)


# --- ACLs -------------------------------------------------------------------------------------------------------------


class AclQuery(PartQuery, kw_only=True, forbid_unknown_fields=True):
    """The query for ACLs. With ``user``, only the entries of this user. ``match`` is text anywhere in an entry."""

    user: str = ""


class Revoked(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """The entries to remove, named as for a grant. Without ``operations``, all entries of the user are removed."""

    user: str
    operations: str = ""
    resource: str = ""
    host: str = "*"
    deny: bool = False


class Question(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """A permission to test for a user: an ``operation`` such as "read", on a ``resource`` such as "topic:orders".

    ``host`` is the client's IP address.
    """

    user: str
    operation: str
    resource: str
    host: str = "*"


def _rows(entries: Iterable[AclEntry]) -> list[AclRow]:
    return [
        AclRow(
            principal=entry.principal,
            permission=entry.permission,
            operation=entry.operation,
            resource=resource_text(entry),
            host=entry.host,
        )
        for entry in entries
    ]


def _acl_text(row: AclRow) -> str:
    """Return an entry as text. Sorting by it groups the entries by user, then by resource."""
    return f"{row.principal} {row.resource} {row.host} {row.permission} {row.operation}"


async def list_acls(context: RestContext, query: AclQuery) -> AclList:
    """List the ACL entries."""
    rows = _rows(await (await context.admin()).list_acls(query.user or None))
    return AclList(*part_of(rows, query, _acl_text, AclRow.__struct_fields__))


async def grant(context: RestContext, query: Nothing, body: NewAcls) -> Entries:
    """Grant or deny permissions to a user, and return their ACL entries."""
    admin = await context.admin()
    entries = await admin.grant(
        body.user, body.operations, body.resources, groups=body.groups, host=body.host, deny=body.deny
    )
    warning = await unknown_user_warning(admin, entries[0].principal)
    return Entries(_rows(entries), warnings=[warning] if warning else [])


async def revoke(context: RestContext, query: Revoked) -> Entries:
    """Remove ACL entries, and return them."""
    if not query.operations and (query.resource or query.host != "*" or query.deny):
        raise ValueError("name the operations, too; a user alone means all its entries")
    admin, resources = await context.admin(), (query.resource,) if query.resource else ()
    entries = await admin.revoke(query.user, query.operations or None, resources, host=query.host, deny=query.deny)
    if not entries:
        raise RequestFailed(ErrorCode.RESOURCE_NOT_FOUND, "there is no such ACL entry")
    return Entries(_rows(entries), warnings=await change_warnings.of_revoke(admin, query.user, entries))


async def test_acl(context: RestContext, query: Question) -> AclDecision:
    """Return whether a user may do something, and the entry that decides."""
    admin = await context.admin()
    decided = await admin.test_acl(query.user, query.operation, query.resource, host=query.host)
    return AclDecision(decided.allowed, None if decided.entry is None else _rows([decided.entry])[0])


# --- Quotas -----------------------------------------------------------------------------------------------------------


class OfWhom(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """The entity of a quota: a user, a client id, both, or an IP address."""

    user: str = ""
    client: str = ""
    ip: str = ""


def _quota_text(row: QuotaRow) -> str:
    return " ".join(
        f"{kind}={name}" for kind, name in (("user", row.user), ("client", row.client), ("ip", row.ip)) if name
    )


async def list_quotas(context: RestContext, query: PartQuery) -> QuotaList:
    """List the quotas."""
    rows = [
        QuotaRow(user=quota.user, client=quota.client, ip=quota.ip, **{name: quota.limits.get(name) for name in NAMES})
        for quota in await (await context.admin()).list_quotas()
    ]
    return QuotaList(*part_of(rows, query, _quota_text, QuotaRow.__struct_fields__))


async def set_quota(context: RestContext, query: Nothing, body: QuotaLimits) -> Done:
    """Set or remove limits of a user, a client id, both, or an IP address."""
    limits = {name: limit for name in NAMES if (limit := getattr(body, name)) is not msgspec.UNSET}
    if not limits:
        raise ValueError(f"name at least one limit: {', '.join(NAMES)}")
    await (await context.admin()).set_quota(limits, user=body.user, client=body.client, ip=body.ip)
    return Done(done=True)


async def remove_quota(context: RestContext, query: OfWhom) -> Done:
    """Remove all limits of a user, a client id, both, or an IP address."""
    admin, wanted = await context.admin(), (query.user or None, query.client or None, query.ip or None)
    found = next((quota for quota in await admin.list_quotas() if (quota.user, quota.client, quota.ip) == wanted), None)
    if found is None:
        raise RequestFailed(ErrorCode.RESOURCE_NOT_FOUND, "there is no such quota")
    await admin.set_quota(dict.fromkeys(found.limits), user=found.user, client=found.client, ip=found.ip)
    return Done(done=True)


# --- Users and tokens -------------------------------------------------------------------------------------------------
# Passwords are never returned, and a new token only once.


async def list_users(context: RestContext, query: PartQuery) -> UserList:
    """List the users that can log in."""
    rows = [
        UserRow(user=user.name, is_super=user.is_super, mechanisms=[mechanism for mechanism, _ in user.mechanisms])
        for user in await (await context.admin()).list_users()
    ]
    return UserList(*part_of(rows, query, lambda row: row.user, ("user",)))


async def add_user(context: RestContext, query: Nothing, body: NewUser) -> Done:
    """Add a user."""
    _require_secure_transport()
    await (await context.admin()).add_user(body.user, body.password, is_super=body.is_super, check_length=True)
    return Done(done=True)


async def change_user(context: RestContext, query: Nothing, body: UserChanges, *, user: str) -> Done:
    """Change a user's password, or whether it is a super user."""
    if body.password is None and body.is_super is None:
        raise ValueError("name a password, or whether the user is a super user")
    if body.password is not None:
        _require_secure_transport()
        _check_old_password(user)
    await (await context.admin()).change_user(
        user, password=body.password, is_super=body.is_super, check_length=True, keep_tokens=body.keep_tokens
    )
    return Done(done=True)


async def remove_user(context: RestContext, query: Nothing, *, user: str) -> Done:
    """Remove a user, and end its permissions, tokens, certificates and connections."""
    await (await context.admin()).remove_user(user)
    return Done(done=True)


async def list_tokens(context: RestContext, query: PartQuery) -> TokenList:
    """List the tokens with which programs log in."""
    rows = [
        TokenRow(
            token=token.token_id,
            user=token.user,
            expires=datetime.fromtimestamp(token.expires_at_ms / 1000, UTC).strftime("%Y-%m-%dT%H:%M:%SZ"),
        )
        for token in await (await context.admin()).list_tokens()
    ]
    return TokenList(*part_of(rows, query, lambda row: f"{row.user} {row.token}", ("user", "expires")))


async def add_token(context: RestContext, query: Nothing, body: NewToken) -> NewSecret:
    """Create a token, and return it. It cannot be retrieved later."""
    _require_secure_transport()
    secret = await (await context.admin()).add_token(body.user, expires_s=body.expires_s)
    return NewSecret(secret, id_of_token(secret))


async def remove_token(context: RestContext, query: Nothing, *, token: str) -> Done:
    """Remove the token with this id."""
    await (await context.admin()).remove_token(token)
    return Done(done=True)


def _check_old_password(user: str) -> None:
    """Raise OttlaError if a user who is no administrator changes their own password without a password login.

    The check must be made here, because the nodes to which the request is forwarded cannot make it.
    """
    caller = current_caller()
    if caller.principal != f"User:{user}" or (caller.login is not None and caller.login.by_password):
        return
    if not caller.is_permitted("alter", "cluster", CLUSTER):
        raise OttlaError(
            "to change your own password, log in with the old one.",
            code=ErrorCode.CLUSTER_AUTHORIZATION_FAILED.stable_code,
            hint="Send it in place of the token: curl -u USER",
        )


def _require_secure_transport() -> None:
    """Raise OttlaError unless the caller uses TLS or is on this machine, as passwords and tokens require."""
    caller = current_caller()
    if not is_private(caller.host, has_tls=caller.has_tls):
        raise OttlaError(
            "passwords and new tokens cross the network only with TLS.",
            code=TLS_REQUIRED,
            hint="Use https, or the commands: ottla user add, ottla user passwd, ottla token add",
        )
