"""Permissions: the entries of the access control lists (ACLs)."""

from collections.abc import Iterable

import msgspec

from ottla.client.administration.acl_texts import resource_text
from ottla.client.errors import RequestFailed
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.security.acls import AclEntry

from .access_answers import AclDecision, AclList, AclRow, Entries, NewAcls
from .clusters import NoQuery
from .door import RestContext
from .lists import PartQuery, part_of


class AclQuery(PartQuery, kw_only=True, forbid_unknown_fields=True):
    """With ``user``, only the entries that name this user. ``match`` is text anywhere in an entry."""

    user: str = ""


class Revoked(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """The entries to remove, named as for a grant. Without ``operations``, these are all entries for the user."""

    user: str
    operations: str = ""
    resource: str = ""
    host: str = "*"
    deny: bool = False


class Question(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """May this user do this? ``operation`` is such as "read", and ``resource`` such as "topic:orders".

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
    """Return an entry as text, which sorts what one user may do with one resource together."""
    return f"{row.principal} {row.resource} {row.host} {row.permission} {row.operation}"


async def list_acls(door: RestContext, query: AclQuery) -> AclList:
    """List who may do what."""
    rows = _rows(await (await door.admin()).list_acls(query.user or None))
    return AclList(*part_of(rows, query, _acl_text, AclRow.__struct_fields__))


async def grant(door: RestContext, query: NoQuery, body: NewAcls) -> Entries:
    """Allow a user something, or deny it, and return the entries for this."""
    admin = await door.admin()
    entries = await admin.grant(
        body.user, body.operations, body.resources, groups=body.groups, host=body.host, deny=body.deny
    )
    return Entries(_rows(entries))


async def revoke(door: RestContext, query: Revoked) -> Entries:
    """Remove entries, and return them."""
    if not query.operations and (query.resource or query.host != "*" or query.deny):
        raise ValueError("name the operations, too; a user alone means all its entries")
    admin, resources = await door.admin(), (query.resource,) if query.resource else ()
    entries = await admin.revoke(query.user, query.operations or None, resources, host=query.host, deny=query.deny)
    if not entries:
        raise RequestFailed(ErrorCode.RESOURCE_NOT_FOUND, "there is no such ACL entry")
    return Entries(_rows(entries))


async def test_acl(door: RestContext, query: Question) -> AclDecision:
    """Return whether a user may do something, and the entry that decides."""
    admin = await door.admin()
    decided = await admin.test_acl(query.user, query.operation, query.resource, host=query.host)
    return AclDecision(decided.allowed, None if decided.entry is None else _rows([decided.entry])[0])
