"""`ottla backup restore`: restores a backup into a new cluster, or beside the topics of the current one."""

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from msgspec.structs import replace

from ottla.client.administration.permissions import check_permission
from ottla.client.errors import NotAuthorized, OttlaError
from ottla.common.command_errors import NotFound, UsageProblem
from ottla.common.messages import counted, eprint, show_bytes, some_of
from ottla.common.progress import progress
from ottla.common.tasks import bounded_gather
from ottla.log.model import Offset, TopicId, TopicIdPartition
from ottla.protocol.config_tables import REMOTE_ENABLE, RETENTION_GROUPS, groups_of
from ottla.protocol.message import INTERNAL_TOPICS, SCHEMA_TOPIC
from ottla.protocol.mirrors import STATE_PREFIX
from ottla.protocol.topic_patterns import matching_with_positions
from ottla.raft.metadata.image import MetadataImage, Topic

from .contents import DATA, Backup, BackupDamaged, image_in
from .in_store import StoreLocation
from .locations import BackupLocation, newest_complete, newest_with_records, read_backup, read_stored
from .nodes import Nodes
from .repeated_restore import add_later_parts, renew_backup
from .restored_ancestors import origin_in_backup, store_ancestors
from .restored_groups import read_progress, restore_offsets, restore_queues
from .restored_parts import (
    PartsPlan,
    check_cluster,
    describe_parts,
    names_with_parts,
    plan_parts,
    report,
    restore_pointers,
    take_over,
    warn_of_diverged_logs,
    warn_of_later_partitions,
    warn_of_later_records,
    warn_of_later_topics,
    with_parts,
)
from .restored_schemas import (
    check_subjects,
    check_without_registry,
    compare_registries,
    has_registry,
    registry_in,
    reserving_batch,
)
from .restored_security import restore_security
from .restored_settings import (
    groups_without_progress,
    keep_inherited,
    report_sizes,
    restore_cluster_settings,
    restore_group_settings,
)
from .restored_topics import LogRestorer, RestoreTarget, begin_topics, count_machines, finish_topics, unfinished_topics

if TYPE_CHECKING:
    from ottla.client.client import Client

CONCURRENCY = 4
"""Logs that are written at the same time."""


class RestoreSelection(NamedTuple):
    """What to restore: the backup ``name`` or the newest one, and all topics or those that match ``pattern``.

    Topic and group names get ``prefix``, and ``configs`` override the topics' backed-up configs. The next three
    fields are for backups in a remote store (restored_parts.py). With ``is_insecure``, the backup of a secured cluster
    may be restored into an open one.
    """

    name: str | None = None
    pattern: str | None = None
    prefix: str = ""
    configs: Mapping[str, str] = {}
    is_latest: bool = False
    takes_over: bool = False
    skips_missing: bool = False
    is_insecure: bool = False

    @property
    def is_whole(self) -> bool:
        """Whether the whole cluster is restored, including its settings and users."""
        return self.pattern is None and not self.prefix


async def restore(client: "Client", location: BackupLocation, wanted: RestoreSelection) -> None:
    """Restore a backup, or resume an interrupted restore. Raises OttlaError."""
    name, backup = await read_backup(location, wanted.name)
    try:
        await _restore(client, location, wanted, name, backup)
    except BackupDamaged as error:
        error.hint = error.hint or await _after_damage(client, location, name)
        raise


async def lost_parts(location: StoreLocation, name: str, now_ms: int) -> list[str]:
    """Return a message for each partition of the backup ``name`` whose remote parts are lost. Raises OttlaError."""
    _, backup = await read_backup(location, name)
    image = image_in(await read_stored(location, backup.metadata), backup.cluster_id)
    plan = await plan_parts(location, image, _chosen(backup, image, RestoreSelection()), now_ms, is_latest=False)
    return sorted(plan.problems)


async def _after_damage(client: "Client", location: BackupLocation, name: str) -> str:
    """Return the hint for the error that the backup ``name`` is damaged: how to restore another one instead."""
    hint = f"Find an intact backup with: ottla backup verify {location} --backup NAME. Restore it with --backup NAME."
    with suppress(OttlaError):  # the damage is the error to report
        if unfinished := await unfinished_topics(client, name):
            if set(unfinished) & set(await names_with_parts(Nodes(client))):  # they may own the only copy of these
                return f"{hint} Add --as PREFIX, because the unfinished topics have their names: {' '.join(unfinished)}"
            return (
                f"{hint} Before that, remove the unfinished topics. That deletes only what this restore has "
                f"written. Use ottla topic rm: {' '.join(unfinished)}"
            )
    return hint


async def _restore(
    client: "Client", location: BackupLocation, wanted: RestoreSelection, name: str, backup: Backup
) -> None:
    started_s = client.cluster.clock.monotonic()
    image = image_in(await read_stored(location, backup.metadata), backup.cluster_id)
    await _warn_if_partial(location, name, backup, image, wanted)
    _name_mirror_states(backup, image, wanted)
    chosen = _chosen(backup, image, wanted)
    registry = registry_in(backup, image)
    await _check_files(location, backup, chosen)
    nodes = Nodes(client)
    await check_permission(client.cluster, "cluster-action", "cluster", "*")  # before the first topic is created
    await _check_security(client, image, wanted)
    plan = await _checked_plan(nodes, location, image, chosen, wanted)
    chosen = await _without_tiering(nodes, plan.topics)
    await nodes.refresh()
    if wanted.is_latest and await add_later_parts(client, nodes, location, name, image, chosen, wanted.configs):
        await _finish_repeated(client, nodes, location, with_parts(chosen), wanted)
        return
    # Records name their schemas by id, so two registries cannot be merged. An existing one is only compared.
    new_registry = [] if registry is None or has_registry(nodes) else [registry]
    topics = [*chosen, *new_registry]
    schema_error = await _check_schemas(nodes, location, image, registry, chosen, wanted)
    ids = await begin_topics(client, name, topics, wanted.configs, wanted.prefix)
    if ids is not None:
        applied = await restore_cluster_settings(client, nodes, image, ids.keys()) if wanted.is_whole else None
        effective = await keep_inherited(client, image, topics, applied)
        await nodes.refresh()
        if new_registry:  # first, so that damage in another topic leaves it complete
            await _restore_registry(nodes, location, new_registry[0], ids[SCHEMA_TOPIC])
            await finish_topics(client, name, [SCHEMA_TOPIC])
        if isinstance(location, StoreLocation):
            chosen = await restore_pointers(nodes, image, chosen, ids)
        await _restore_records(nodes, location, chosen, ids)
        await _restore_ancestors(client, backup, image, chosen, ids)
        report_sizes(chosen, effective)
        await _restore_groups(client, nodes, location, backup, image, chosen, ids, wanted)
        if wanted.is_whole:
            await restore_security(client, nodes, image, ids.keys())
    tiered = with_parts(chosen)
    owner_error = await take_over(nodes, _names(tiered)) if wanted.takes_over else None
    await finish_topics(client, name, _names(chosen) + ([SCHEMA_TOPIC] if registry else []))
    seconds = client.cluster.clock.monotonic() - started_s
    eprint(f"Restored {_summary(chosen, new_registry)} from {name} in {seconds:.1f} s.")
    if tiered:
        describe_parts(tiered, is_latest=wanted.is_latest, takes_over=wanted.takes_over)
    _warn_of_differences(client, topics)
    warn_of_later_records(plan, chosen)
    if error := schema_error or owner_error:  # raised last, because the records are worth restoring in any case
        raise error


def _names(targets: Iterable[RestoreTarget]) -> list[str]:
    return [target.name for target in targets]


async def _finish_repeated(
    client: "Client", nodes: Nodes, location: BackupLocation, tiered: list[RestoreTarget], wanted: RestoreSelection
) -> None:
    """Print the result of a restore that only extended an earlier one, and take over the remote parts if wanted."""
    if not tiered:
        return
    assert isinstance(location, StoreLocation)
    describe_parts(tiered, is_latest=True, takes_over=wanted.takes_over)
    refused = await take_over(nodes, _names(tiered)) if wanted.takes_over else None
    await renew_backup(client, location.store)
    if refused:
        raise refused


def _summary(topics: list[RestoreTarget], registry: list[RestoreTarget]) -> str:
    size = sum(part.size for target in (*topics, *registry) for log in target.logs for part in log.parts)
    return f"{counted(len(topics), 'topic')}{' and all schemas' if registry else ''} with {show_bytes(size)}"


def _warn_of_differences(client: "Client", topics: Sequence[RestoreTarget]) -> None:
    """Warn if the replication factor or the pinning of partitions could not be restored."""
    machines = count_machines(client)
    if fewer := [target.name for target in topics if target.topic.replication_factor > machines]:
        eprint(f"The replication factor of {some_of(fewer)} is now {machines}: one replica for each machine.")
    if pinned := [
        f"{target.name}-{n}" for target in topics for n, old in enumerate(target.topic.partitions) if old.pinned
    ]:
        eprint(f"No longer pinned: {some_of(pinned)}. To pin a partition: ottla partition move TOPIC -p N --to NODES")


async def _check_security(client: "Client", image: MetadataImage, wanted: RestoreSelection) -> None:
    """Raise OttlaError if records that needed a login would be readable without one, unless that is wanted."""
    if image.security.is_on and not wanted.is_insecure and (mode := await _security_mode(client)) != "on":
        raise OttlaError(
            f"the backup is of a secured cluster, but this one is in mode {mode}, so every client could read its "
            "records. Nothing was restored.",
            code="OTTLA-INSECURE",
            hint="Secure it first: ottla secure, then ottla secure on. If it is meant to be open, add --insecure.",
        )


async def _checked_plan(
    nodes: Nodes, location: BackupLocation, image: MetadataImage, chosen: list[RestoreTarget], wanted: RestoreSelection
) -> PartsPlan:
    """Plan which remote parts the restored topics refer to, and print the plan's warnings.

    Raises OttlaError if the options or this cluster do not suit the backup, or lost parts may not be skipped.
    """
    if not isinstance(location, StoreLocation):
        if wanted.is_latest or wanted.takes_over or wanted.skips_missing or with_parts(chosen):
            problem = "this backup needs" if with_parts(chosen) else "--latest, --take-over and --skip-missing need"
            raise UsageProblem(
                f"{problem} a remote store, and {location} is none.",
                hint="Name the URL that the nodes had as --remote.",
            )
        return PartsPlan(chosen)
    plan = await plan_parts(location, image, chosen, nodes.clock.now_ms(), is_latest=wanted.is_latest)
    if tiered := with_parts(plan.topics):
        await check_cluster(nodes, location, tiered, wanted.configs, takes_over=wanted.takes_over)
    report(plan, skips_missing=wanted.skips_missing)
    if wanted.pattern is None:
        await warn_of_later_topics(location, image)
    await warn_of_later_partitions(location, image, chosen)
    if wanted.is_latest:
        await warn_of_diverged_logs(location, tiered)
    return plan


async def _without_tiering(nodes: Nodes, chosen: list[RestoreTarget]) -> list[RestoreTarget]:
    """Return the ``chosen`` topics, with tiered storage turned off if this cluster has no remote store."""
    names = [target.name for target in chosen if target.topic.configs.get(REMOTE_ENABLE) == "true"]
    if not names or (await nodes.read_metadata())[1].remote.store_id:
        return chosen
    eprint(f"This cluster has no remote store, so {REMOTE_ENABLE}=true is not restored for {some_of(names)}.")

    def untiered(topic: Topic) -> Topic:
        return replace(topic, configs={name: value for name, value in topic.configs.items() if name != REMOTE_ENABLE})

    return [target._replace(topic=untiered(target.topic)) if target.name in names else target for target in chosen]


async def _check_schemas(
    nodes: Nodes,
    location: BackupLocation,
    image: MetadataImage,
    registry: RestoreTarget | None,
    chosen: Sequence[RestoreTarget],
    wanted: RestoreSelection,
) -> OttlaError | None:
    """Return an error if the restored topics will lack schemas that they need, else None. Raises BackupDamaged."""
    if registry is None:
        return await check_without_registry(location, chosen) if SCHEMA_TOPIC in image.topics else None
    if not has_registry(nodes):
        for part in (part for log in registry.logs for part in log.parts):
            await read_stored(location, part)  # an unfinished registry could not be removed
    elif error := await compare_registries(nodes, location, registry, None if wanted.is_whole else chosen):
        return error
    return await check_subjects(nodes, location, registry, chosen, wanted.configs)


async def _warn_if_partial(
    location: BackupLocation, name: str, backup: Backup, image: MetadataImage, wanted: RestoreSelection
) -> None:
    copied = {topic.name for topic in backup.topics}
    missing = [topic for topic in matching_with_positions(wanted.pattern or ".*", image.topics) if topic not in copied]
    if not backup.has_records:
        problem = "only metadata, so its topics are restored without records and schemas"
    elif backup.pattern is not None and (missing or wanted.pattern is None):
        problem = f"only the topics that match {backup.pattern}" + (f", not {some_of(missing)}" if missing else "")
    else:
        return
    hint = ""
    if other := await newest_complete(location):
        hint = f" The newest full backup is chosen by --backup {other}"
    elif not backup.has_records and (other := await newest_with_records(location)):
        hint = f" The newest one with records is chosen by --backup {other}"
    eprint(f"Warning: the backup {name} has {problem}.{hint}")


async def _security_mode(client: "Client") -> str:
    try:
        return await client.admin.security_mode()
    except NotAuthorized:  # only this mode refuses
        return "on"


def _matching(backup: Backup, image: MetadataImage, wanted: RestoreSelection) -> Sequence[str]:
    present = [topic.name for topic in backup.topics] if backup.has_records else image.topics
    names = [name for name in present if name not in INTERNAL_TOPICS]
    return sorted(names) if wanted.pattern is None else matching_with_positions(wanted.pattern, names)


def _name_mirror_states(backup: Backup, image: MetadataImage, wanted: RestoreSelection) -> None:
    if states := [name for name in _matching(backup, image, wanted) if name.startswith(STATE_PREFIX)]:
        eprint(f"The state of mirrors is not restored: {some_of(states)}. Their topics become ordinary ones.")


def _chosen(backup: Backup, image: MetadataImage, wanted: RestoreSelection) -> list[RestoreTarget]:
    """Return the topics to restore, without the schema registry's topic. Raises NotFound if none matches."""
    copies = {topic.name: topic.logs for topic in backup.topics}
    chosen = [name for name in _matching(backup, image, wanted) if not name.startswith(STATE_PREFIX)]
    if wanted.pattern is not None and not chosen:
        raise NotFound(f"the backup has no topic that matches {wanted.pattern}.")
    return [RestoreTarget(image.topics[name], wanted.prefix + name, copies.get(name, ())) for name in chosen]


async def _check_files(location: BackupLocation, backup: Backup, topics: Iterable[RestoreTarget]) -> None:
    """Raise BackupDamaged if a data file is missing or has the wrong size. Contents are checked later, when read."""
    sizes = await location.sizes(DATA)
    internal_logs = (log for topic in backup.topics if topic.name in INTERNAL_TOPICS for log in topic.logs)
    for log in (*internal_logs, *(log for target in topics for log in target.logs)):
        for part in log.parts:
            if part.name not in sizes:
                raise BackupDamaged(f"{location}/{part.name} is missing, so nothing was restored.")
            if sizes[part.name] != part.size:
                raise BackupDamaged(f"{location}/{part.name} is damaged, so nothing was restored.")


async def _restore_registry(nodes: Nodes, location: BackupLocation, registry: RestoreTarget, topic_id: TopicId) -> None:
    for log in registry.logs:
        partition = TopicIdPartition(topic_id, log.partition)
        batch = await reserving_batch(location, log, nodes.clock.now_ms())
        with progress("Restoring", log.size_bytes, in_bytes=True) as bar:
            restorer = LogRestorer(nodes, location, bar)
            await restorer.restore(partition, log, batch)
        await restorer.until_whole([(partition, replace(log, end=Offset(log.end + 1)))])


async def _restore_records(
    nodes: Nodes, location: BackupLocation, topics: Iterable[RestoreTarget], ids: Mapping[str, TopicId]
) -> None:
    logs = [(TopicIdPartition(ids[target.name], log.partition), log) for target in topics for log in target.logs]
    size = sum(part.size for _, log in logs for part in log.parts)
    with progress("Restoring", size, in_bytes=True) as bar:
        restorer = LogRestorer(nodes, location, bar)
        await bounded_gather(CONCURRENCY, (partial(restorer.restore, partition, log) for partition, log in logs))
    await restorer.until_whole(logs)


async def _restore_ancestors(
    client: "Client", backup: Backup, image: MetadataImage, topics: Iterable[RestoreTarget], ids: Mapping[str, TopicId]
) -> None:
    origins = {ids[it.name]: origin_in_backup(image, it.topic.topic_id, it.logs, backup.made_ms) for it in topics}
    await store_ancestors(client, origins)


async def _restore_groups(
    client: "Client",
    nodes: Nodes,
    location: BackupLocation,
    backup: Backup,
    image: MetadataImage,
    topics: Sequence[RestoreTarget],
    ids: Mapping[str, TopicId],
    wanted: RestoreSelection,
) -> None:
    prefix = wanted.prefix
    stored = await read_progress(location, backup)
    names = {(target.topic.name, target.topic.topic_id): target.name for target in topics}
    new = {topic_id: (name, ids[name]) for (_, topic_id), name in names.items()}
    existing = {group.group_id for group in (await client.admin.list_groups()).groups}
    groups = await restore_offsets(client, stored, names, prefix)
    groups |= await restore_queues(client, nodes, stored, new, prefix)
    others = image.group_configs.keys() - groups
    if wanted.pattern is not None:  # only the groups that these topics name
        named = {group for target in topics for group in groups_of(target.topic.configs.get(RETENTION_GROUPS, ""))}
        if unrelated := sorted(others - named - stored.offsets.keys() - {group for group, _, _ in stored.queues}):
            eprint(f"With --topic, the settings of groups without progress are not restored: {some_of(unrelated)}.")
        others &= named
    groups |= await groups_without_progress(client, nodes, image, others, prefix)
    await restore_group_settings(client, nodes, image, groups, prefix, ids.keys(), existing)
