"""Names the permissions that Kafka's clients have without an ACL, and that therefore do not arrive here.

They come from ``allow.everyone.if.no.acl.found``, ``super.users``, a provider's roles, or the lack of an authorizer.
The first applies only to resources that no ACL of any user covers, so a grant to the mirror can lock other clients out.
"""

from collections.abc import Collection, Iterable

from ottla.client.errors import OttlaError
from ottla.common.messages import some_of
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.mirror_state import Notice
from ottla.raft.metadata.image import AclEntry, Security

from .kafka_client import NotSupported
from .source import BROKER, ResourceConfigs, SourceCluster

ALLOW_EVERYONE = "allow.everyone.if.no.acl.found"
GRANT_WARNING = f"With {ALLOW_EVERYONE}, add ACLs in Kafka only for names and prefixes that already have some."
_PROBE = "id-that-shows-the-permissions-of-a-mirror"


async def open_by_default(source: SourceCluster) -> list[Notice]:
    """Return a note if Kafka seems to allow everything on resources without ACLs. Raises OttlaError."""
    if not await _allows_everyone(source):
        return []
    problem = (
        f"Kafka seems to have {ALLOW_EVERYONE}=true. Ottla has no such setting. In Kafka, the first ACL for a topic, a "
        "group or the cluster locks all other users out of it, also if it is the mirror's ACL for *."
    )
    return [Notice(problem, GRANT_WARNING)]


async def _allows_everyone(source: SourceCluster) -> bool:
    broker = str(next(iter(source.kafka.brokers)))
    configs = (await source.configs(BROKER, [broker]))[broker]
    if isinstance(configs, ResourceConfigs):
        if not configs.values.get("authorizer.class.name"):
            return False
        if ALLOW_EVERYONE not in configs.hidden:
            return configs.values.get(ALLOW_EVERYONE, "").lower() == "true"
    # Kafka lists the settings of its authorizer without their values. The mirror needs no ACL for transactional ids, so
    # the response for one shows the default, unless its user is a super user.
    try:
        response = await source.kafka.ask_any("describe_transactions", 0, transactional_ids=(_PROBE,))
    except NotSupported:
        return isinstance(configs, ResourceConfigs)
    if response.transaction_states[0].error_code != ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED:
        return True
    return isinstance(configs, ResourceConfigs) and await _may_cover_probe(source)


async def _may_cover_probe(source: SourceCluster) -> bool:
    try:
        acls = await source.acls() or ()
    except OttlaError as error:
        if error.retriable:
            raise
        return True
    return any(e.resource_type == "transactional-id" and (e.name == "*" or _PROBE.startswith(e.name)) for e in acls)


def without_permissions(here: Security, mirror_user: str, topics: Iterable[str], groups: Iterable[str]) -> list[Notice]:
    """Return a note if this cluster's ACLs let no client use some of the ``topics`` or ``groups``."""
    acls = [each for each in here.acls if each.permission == "allow" and each.principal != f"User:{mirror_user}"]
    uses = {
        "write to the topics": _uncovered(acls, "topic", "write", topics),
        "join the groups": _uncovered(acls, "group", "read", groups),
    }
    if not (refused := [f"{use} {some_of(names)}" for use, names in uses.items() if names]):
        return []
    problem = (
        f"No ACL here lets a client {', or '.join(refused)}. What Kafka allows without an ACL is not copied, such as "
        "the permissions of its super users and of a provider's roles."
    )
    return [Notice(problem, "Before these clients move, give them permissions here: ottla acl grant --help")]


def _uncovered(acls: Collection[AclEntry], resource_type: str, operation: str, names: Iterable[str]) -> list[str]:
    entries = [each for each in acls if each.resource_type == resource_type and each.operation in (operation, "all")]
    literal = {each.name for each in entries if each.pattern_type == "literal"}
    prefixes = tuple({each.name for each in entries if each.pattern_type == "prefixed"})
    return [] if "*" in literal else sorted(n for n in names if n not in literal and not n.startswith(prefixes))
