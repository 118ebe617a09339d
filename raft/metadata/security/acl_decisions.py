"""Decisions about ACL entries.

Messages are results and so part of the replicated state. Names are printed in ASCII, because Python releases differ in
what they escape otherwise.
"""

from itertools import islice

from ..decision import Decision, DecisionContext, refuse
from ..results import AclsDeleted, Done
from .commands import AT_ONCE, CreateAcls, DeleteAcls
from .events import AclsChanged
from .filters import selected
from .state import AclEntry

ACLS_MAX = 10_000
CLUSTER = "kafka-cluster"
"""The only name of the cluster as a resource."""


def create_acls(context: DecisionContext, body: CreateAcls) -> Decision:
    """Add all entries or none."""
    for entry in body.entries:
        if (why := why_illegal_entry(entry)) is not None:
            return refuse("INVALID_REQUEST", why)
    acls = context.image.security.acls
    added = sorted({entry for entry in body.entries if entry not in acls})
    if len(acls) + len(added) > ACLS_MAX:
        return refuse("POLICY_VIOLATION", f"the ACLs have {len(acls)} entries, and at most {ACLS_MAX} are allowed")
    return Decision([AclsChanged(added=tuple(added))] if added else [], Done())


def why_illegal_entry(entry: AclEntry) -> str | None:
    """Return why this entry cannot be added, or None."""
    kind, colon, name = entry.principal.partition(":")
    if not (kind and colon and name):
        return f"the principal {entry.principal!a} has no type: write it as User:NAME"
    if entry.resource_type == "cluster" and entry.name != CLUSTER:
        return f"the only name of the cluster is {CLUSTER}, not {entry.name!a}"
    return None


def delete_acls(context: DecisionContext, body: DeleteAcls) -> Decision:
    """Remove the selected entries, up to a limit. Those that allow something come first, so that no denial is missing
    while there are more to remove."""
    acls = context.image.security.acls
    found = {entry for wanted in body.filters for entry in selected(acls, wanted)}
    ordered = sorted(found, key=lambda entry: (entry.permission, entry))
    removed = tuple(islice(ordered, AT_ONCE))
    return Decision([AclsChanged(removed=removed)] if removed else [], AclsDeleted(removed, len(found) > len(removed)))
