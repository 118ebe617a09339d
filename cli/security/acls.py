"""`ottla acl`: grants, revokes, lists and tests permissions."""

from collections.abc import Sequence
from shlex import quote
from typing import TYPE_CHECKING, Any, NamedTuple

from ottla.common.command_errors import NotFound
from ottla.common.messages import eprint, print_warnings

from ..options import confirm
from ..output import Output, show_document, show_rows
from ..problems import EXIT_DONE, EXIT_FAILED
from .admin import with_admin

if TYPE_CHECKING:
    from ottla.client import AclDecision, AclEntry
    from ottla.client.admin import Admin

COLUMNS = ("principal", "permission", "operation", "resource", "host")


class Permissions(NamedTuple):
    """The permissions to grant or revoke. The fields are the arguments of ``Admin.grant``."""

    operations: str
    resources: Sequence[str]
    groups: Sequence[str]
    host: str
    deny: bool


def row_of(entry: "AclEntry") -> dict[str, Any]:
    """Return an ACL entry as a row of a table, or an object in JSON."""
    from ottla.client.administration.acl_texts import resource_text

    return {
        "principal": entry.principal,
        "permission": entry.permission,
        "operation": entry.operation,
        "resource": resource_text(entry),
        "host": entry.host,
    }


def grant(servers: str, who: str, wanted: Permissions, output: Output) -> None:
    """Create ACL entries, and print them. Raises ConfigError, OttlaError."""

    from ottla.client.administration.security_admin import unknown_user_warning

    async def create(admin: "Admin") -> "Sequence[AclEntry]":
        operations, resources, groups, host, deny = wanted
        entries = await admin.grant(who, operations, resources, groups=groups, host=host, deny=deny)
        if warning := await unknown_user_warning(admin, entries[0].principal):
            eprint(f"Warning: {warning}")
        return entries

    with_admin(servers, create, lambda entries: _show(entries, output))


def revoke(servers: str, who: str, wanted: Permissions, output: Output) -> None:
    """Remove the ACL entries for these permissions, and print them. Raises NotFound if there were none."""
    from ottla.client.administration.change_warnings import of_revoke

    async def remove(admin: "Admin") -> "Sequence[AclEntry]":
        operations, resources, groups, host, deny = wanted
        removed = await admin.revoke(who, operations, resources, groups=groups, host=host, deny=deny)
        print_warnings(await of_revoke(admin, who, removed))
        return removed

    with_admin(servers, remove, lambda entries: _show_removed(who, entries, output))


def revoke_all(servers: str, who: str, output: Output, *, yes: bool) -> None:
    """Remove all entries for a user, and print them. Raises NotFound if there was none."""
    confirm(f"Remove all ACL entries for {who}?", yes)
    with_admin(servers, lambda admin: admin.revoke(who), lambda entries: _show_removed(who, entries, output))


def _show_removed(who: str, entries: "Sequence[AclEntry]", output: Output) -> None:
    if not entries:
        raise NotFound("there was no such entry.", hint=f"List the entries: ottla acl ls --for {quote(who)}")
    _show(entries, output)


def list_acls(servers: str, who: str | None, output: Output) -> None:
    """Print a row for each ACL entry, or for each that names the user ``who``."""
    with_admin(servers, lambda admin: admin.list_acls(who), lambda entries: _show(entries, output))


def _show(entries: "Sequence[AclEntry]", output: Output) -> None:
    show_rows([row_of(entry) for entry in entries], COLUMNS, output)


def test(servers: str, who: str, operation: str, resource: str, host: str, output: Output) -> int:
    """Print whether the ACLs allow an operation, and why. Returns the exit code: 0 if allowed, 1 if denied."""

    def show(decision: "AclDecision") -> None:
        entry = None if decision.entry is None else row_of(decision.entry)
        if output is not Output.table:
            show_document({"allowed": decision.allowed, "entry": entry}, output)
            return
        print("allowed" if decision.allowed else "denied")
        if entry is not None:
            show_rows([entry], COLUMNS, output)
        else:
            eprint(f"{who} is a super user." if decision.allowed else "No entry allows it.")

    decided = with_admin(servers, lambda admin: admin.test_acl(who, operation, resource, host=host), show)
    return EXIT_DONE if decided.allowed else EXIT_FAILED
