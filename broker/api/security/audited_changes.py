"""Describes metadata changes for the audit log: of users, permissions, quotas, topics, reassignments and configs."""

from collections.abc import Iterator, Mapping, Sequence

from ottla.log.model import TopicId
from ottla.protocol.mirrors import MIRROR_WRITER
from ottla.protocol.security.requests import token_id_of
from ottla.protocol.sites import Site
from ottla.raft.metadata.commands import (
    AlterConfigs,
    AlterGroupConfigs,
    AlterOrigins,
    AlterPartitionReassignments,
    AlterPartitionReassignments2,
    AlterSite,
    AutomaticMove,
    Body,
    CreatePartitions,
    CreateTopic,
    DeleteTopic,
    ElectLeaders,
    NoteRemovals,
    PurgeTrash,
    RaiseEpochs,
    RestoreRemotePointers,
    RetireNode,
    SetDrained,
    TruncateMirrored,
    UndeleteTopic,
)
from ottla.raft.metadata.image import ALL_BROKERS, MetadataImage, Partition
from ottla.raft.metadata.results import (
    AclsDeleted,
    CommandResult,
    OriginsChanged,
    PartitionsChanged,
    QuotasAltered,
    TopicCreation,
    UsersAltered,
)
from ottla.raft.metadata.security.commands import (
    AddToken,
    AlterQuotas,
    AlterUsers,
    CreateAcls,
    DeleteAcls,
    RemoveTokens,
    RemoveUser,
    RotatePassword,
    SetMode,
    UserChange,
)

from ...security.audit import AuditedChange, entry_text

_MODES = {"on-tls": "mode=on", "on": "mode=on, plain text allowed"}


def changes_of(
    body: Body, result: CommandResult | None, before: MetadataImage, after: MetadataImage
) -> Iterator[AuditedChange]:
    """Yield the audit entries for a metadata command. ``before`` is the metadata from when it was sent.

    ``result`` is None if the quorum's decision is not known. A command without a case here is logged by its name.
    """
    match body:
        case CreateTopic() | DeleteTopic() | CreatePartitions():
            yield from _of_topic(body, result, before)
        case AlterConfigs() | AlterGroupConfigs():
            yield _of_configs(body, before, after)
        case AlterPartitionReassignments():
            yield from _of_moves(body, result, before)
        case ElectLeaders():
            yield from _of_elections(body, result, before, after)
        case SetDrained(broker_id=node):
            was_drained = node in before.brokers and before.brokers[node].drained
            yield AuditedChange("alter", f"node:{node}", "", {"drained": was_drained}, {"drained": body.drained})
        case RetireNode(broker_id=node):
            yield AuditedChange("delete", f"node:{node}")
        case AlterOrigins() | TruncateMirrored():
            yield from _of_mirrors(body, result, before)
        case AlterSite(site=site):
            old, new = (_role_of(each) for each in (before.site, site))
            if old != new and (result is None or _role_of(after.site) == new):
                yield AuditedChange("alter", "cluster", f"role={site.role} term={site.term}", old, new)
        case NoteRemovals() | PurgeTrash() | UndeleteTopic() | RestoreRemotePointers() | RaiseEpochs():
            pass  # steps of a trim, purge, undelete, restore or promotion, which has its own line
        case AlterQuotas():
            yield from _of_quotas(body, result, before)
        case _:
            yield from _of_security(body, result, before)


def _role_of(site: Site) -> dict[str, object]:
    standbys = [each.cluster_id for each in site.standbys]
    return {"role": site.role, "term": site.term, "switch": site.switch, "peer": site.peer_id, "standbys": standbys}


def _of_topic(
    body: CreateTopic | DeleteTopic | CreatePartitions, result: CommandResult | None, before: MetadataImage
) -> Iterator[AuditedChange]:
    if isinstance(body, CreateTopic):
        if isinstance(result, TopicCreation) and result.created:
            new = {"partitions": result.partition_count, "replicas": result.replication_factor, **body.configs}
            yield AuditedChange("create", f"topic:{body.name}", f"partitions={result.partition_count}", new=new)
        elif result is None and not body.auto_created:  # clients repeat these for as long as the quorum is down
            yield AuditedChange("create", f"topic:{body.name}")
        return
    topic, resource = before.topic_by_id(body.topic_id), _topic(body.topic_id, before)
    old: dict[str, object] = {} if topic is None else {"partitions": len(topic.partitions)}
    if isinstance(body, CreatePartitions):
        yield AuditedChange("alter", resource, f"partitions={body.new_count}", old, {"partitions": body.new_count})
        return
    if topic is not None:
        old |= {"replicas": topic.replication_factor, "id": topic.topic_id, **topic.configs}
    yield AuditedChange("delete", resource, old=old)


def _configs(body: AlterConfigs | AlterGroupConfigs, image: MetadataImage) -> tuple[str, Mapping[str, str]]:
    """Return the resource that a command changes, and the configs that are set on it."""
    if isinstance(body, AlterGroupConfigs):
        return f"group:{body.group_id}", image.group_configs.get(body.group_id, {})
    if body.topic_id is None:
        return f"node:{body.broker}" if body.broker else "cluster", image.broker_configs.get(
            body.broker or ALL_BROKERS, {}
        )
    topic = image.topic_by_id(body.topic_id)
    return _topic(body.topic_id, image), {} if topic is None else topic.configs


def _of_configs(body: AlterConfigs | AlterGroupConfigs, before: MetadataImage, after: MetadataImage) -> AuditedChange:
    (resource, old), (_, now) = _configs(body, before), _configs(body, after)
    new = {key: now.get(key) for key in old if body.replace and old[key] != now.get(key)}
    for each in body.changes:  # ``after`` may have later changes too, so it is used only for lists
        new[each.key] = each.value if each.op == "set" else None if each.op == "delete" else now.get(each.key)
    return AuditedChange("alter-configs", resource, _set(body), {key: old.get(key) for key in new}, new)


def automatic_change(change: AutomaticMove | RetireNode, image: MetadataImage) -> AuditedChange:
    """Describe for the audit log a reassignment or node removal that the controller started by itself."""
    if isinstance(change, RetireNode):
        return AuditedChange("delete", f"node:{change.broker_id}", "reason=replace")
    detail = (
        f"partition={change.partition} before={_nodes(change.before)} {_target(change.after)} reason={change.reason}"
    )
    return AuditedChange(
        "alter", _topic(change.topic_id, image), detail, {"replicas": change.before}, {"replicas": change.after}
    )


def _partition(topic_id: TopicId, number: int, image: MetadataImage) -> Partition | None:
    topic = image.topic_by_id(topic_id)
    return topic.partitions[number] if topic is not None and 0 <= number < len(topic.partitions) else None


def _refused(result: CommandResult | None) -> set[tuple[TopicId, int]]:
    return {(it.topic_id, it.partition) for it in result.failed} if isinstance(result, PartitionsChanged) else set()


def _of_moves(
    body: AlterPartitionReassignments, result: CommandResult | None, before: MetadataImage
) -> Iterator[AuditedChange]:
    if isinstance(result, PartitionsChanged) and not result.changed:
        return
    refused = _refused(result)
    pins = body.pins if isinstance(body, AlterPartitionReassignments2) else None
    for each in body.changes:
        if (each.topic_id, each.partition) not in refused:
            what = "pinned=false" if pins is False else f"{_target(each.replicas)}{' pinned=true' if pins else ''}"
            change = AuditedChange("alter", _topic(each.topic_id, before), f"partition={each.partition} {what}")
            if pins is not False and (old := _partition(each.topic_id, each.partition, before)) is not None:
                new = each.replicas or [node for node in old.replicas if node not in old.adding]
                change = change._replace(old={"replicas": old.target}, new={"replicas": new})
            yield change


def _of_elections(
    body: ElectLeaders, result: CommandResult | None, before: MetadataImage, after: MetadataImage
) -> Iterator[AuditedChange]:
    refused, changes = _refused(result), dict[TopicId, tuple[dict[object, object], dict[object, object]]]()
    for each in body.elections:
        was, now = (_partition(each.topic_id, each.partition, image) for image in (before, after))
        if was is not None and now is not None and (each.topic_id, each.partition) not in refused:
            old, new = changes.setdefault(each.topic_id, ({}, {}))
            key = before.topic_names[each.topic_id], each.partition
            old[key], new[key] = was.leader, now.leader
    for topic_id, (old, new) in changes.items():
        yield AuditedChange("elect", _topic(topic_id, before), "unclean=true" if body.unclean else "", old, new)


def _of_mirrors(
    body: AlterOrigins | TruncateMirrored, result: CommandResult | None, before: MetadataImage
) -> Iterator[AuditedChange]:
    if isinstance(body, TruncateMirrored):
        for each in body.truncations:
            detail = f"partition={each.partition} truncate={0 if each.is_reset else each.offset}"
            yield AuditedChange("alter", _topic(each.topic_id, before), detail)
    else:
        refused = set(result.refused if isinstance(result, OriginsChanged) else ())
        for position, change in enumerate(body.changes):
            if position not in refused and change.writer != change.expected_writer:
                detail = f"{MIRROR_WRITER}={change.writer}"
                old, new = {MIRROR_WRITER: change.expected_writer or None}, {MIRROR_WRITER: change.writer or None}
                yield AuditedChange("alter-configs", _topic(change.topic_id, before), detail, old, new)


def _target(replicas: Sequence[int] | None) -> str:
    return "move=cancelled" if replicas is None else f"replicas={_nodes(replicas)}"


def _nodes(replicas: Sequence[int]) -> str:
    return ",".join(map(str, replicas))


def _topic(topic_id: TopicId, before: MetadataImage) -> str:
    topic = before.topic_by_id(topic_id)
    return f"topic:{topic_id if topic is None else topic.name}"


def _set(body: AlterConfigs | AlterGroupConfigs) -> str:
    return " ".join(f"{each.key}={each.value}" if each.op != "delete" else f"{each.key}=" for each in body.changes)


def _of_security(body: Body, result: CommandResult | None, before: MetadataImage) -> Iterator[AuditedChange]:
    match body:
        case AlterUsers(changes=users):
            refused = {each.name for each in result.failed} if isinstance(result, UsersAltered) else set()
            yield from (_of_user(each, before) for each in users if each.name not in refused)
        case RotatePassword(name=name, credentials=new):
            yield AuditedChange("alter", f"user:{name}", "password, old one kept" if new else "old password dropped")
        case RemoveUser(name=name):
            yield AuditedChange("delete", f"user:{name}", old=_user_values(name, before))
        case CreateAcls(entries=entries):
            yield from (AuditedChange("create", "acl", entry_text(entry)) for entry in entries)
        case DeleteAcls():
            texts = list(map(entry_text, result.entries)) if isinstance(result, AclsDeleted) else [""]
            yield from (AuditedChange("delete", "acl", text) for text in texts)
        case AddToken(user=user, digest=digest):
            yield AuditedChange("create", f"token:{token_id_of(digest)}", f"user={user}")
        case RemoveTokens(digests=digests):
            yield from (AuditedChange("delete", f"token:{token_id_of(digest)}") for digest in digests)
        case SetMode(mode=mode):
            yield AuditedChange(
                "alter", "cluster", _MODES.get(mode, f"mode={mode}"), {"mode": before.security.mode}, {"mode": mode}
            )
        case _:
            yield AuditedChange("alter", "cluster", f"command={type(body).__name__}")


def _of_quotas(command: AlterQuotas, result: CommandResult | None, before: MetadataImage) -> Iterator[AuditedChange]:
    refused = {failure.number for failure in result.failed} if isinstance(result, QuotasAltered) else set()
    for number, quota in enumerate(command.changes):
        if number not in refused:
            entity = ",".join(f"{kind}={name or '*'}" for kind, name in quota.entity)
            limits = " ".join(f"{name}={'' if limit is None else limit}" for name, limit in quota.limits.items())
            old = before.quotas.get(quota.entity) or before.quotas.get(quota.entity[::-1], {})
            yield AuditedChange(
                "alter", f"quota:{entity}", limits, {name: old.get(name) for name in quota.limits}, quota.limits
            )


def _user_values(name: str, image: MetadataImage) -> dict[str, bool]:
    return {} if (user := image.security.users.get(name)) is None else {"super": user.is_super}


def _of_user(change: UserChange, before: MetadataImage) -> AuditedChange:
    resource, password = f"user:{change.name}", "password" if change.credentials or change.without else ""
    if change.is_super is None:
        return AuditedChange("alter", resource, password)
    detail = f"{password} super={str(change.is_super).lower()}".lstrip()
    return AuditedChange("alter", resource, detail, _user_values(change.name, before), {"super": change.is_super})
