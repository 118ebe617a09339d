"""`ottla topic`: creates, lists, shows, grows and deletes topics."""

from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from ottla.client.cluster.grants import Need
from ottla.client.errors import NotAuthorized, OttlaError, TopicExists, TopicNotFound
from ottla.common.command_errors import SERVERS_OPTION
from ottla.common.figures import figure_of
from ottla.common.messages import counted, eprint, show_bytes, show_duration
from ottla.common.owners import Owner, owner_of
from ottla.protocol.message import INTERNAL_TOPICS

from ..cluster.start import parse_pairs
from ..cluster.status import summarize
from ..incomplete import check_partitions
from ..options import confirm, without_units
from ..output import Output, figure_cell, show_document, show_rows, show_table, size_cell
from ..sdk import with_client
from .configs import COLUMNS as CONFIG_COLUMNS, config_row

if TYPE_CHECKING:
    from ottla.client.admin import PartitionDescription, TopicDescription
    from ottla.client.client import Client
    from ottla.protocol.admin import ConfigEntry
    from ottla.protocol.metadata import TopicMetadata
    from ottla.protocol.progress import Progress

LIST_COLUMNS = ("name", "partitions", "replication", "under_replicated", "leaderless")
ALWAYS_SHOWN = ("max.message.bytes", "min.insync.replicas", "retention.ms")
RM_COLUMNS = ("partition", "start", "end", "size_bytes")
SHOW_COLUMNS = ("partition", "leader", "epoch", "replicas", "isr", "start", "end", "size")
REMOTE_COLUMNS = ("local_start", "remote_end", "remote_size", "not_uploaded")


def create(
    servers: str,
    name: str,
    partitions: int | None,
    replication: int | None,
    configs: Sequence[str],
    exist_ok: bool = False,
) -> None:
    """Create a topic. If ``partitions`` or ``replication`` is None, the cluster's default applies."""
    config = without_units(parse_pairs(configs))
    # The permission to create may also be one for the cluster, so its request decides.
    needs = [Need("describe", "topic", name), Need("create", "topic", name, is_optional=True)]

    async def create_topic(client: "Client") -> str:
        from ottla.client.administration.existing_topics import matching_topic

        try:
            created = await client.admin.create_topic(name, partitions, replication, config)
        except TopicExists, NotAuthorized:
            with suppress(TopicNotFound):
                if exist_ok:
                    topic = await matching_topic(client.cluster, name, partitions, replication, config)
                    return f"{name} exists, and stays as it is: {_shape(topic)}."
            raise
        retention = ""
        with suppress(NotAuthorized, TopicNotFound):
            retention = _describe_retention(await client.admin.topic_config(name))
        return f"Created {name}: {_shape(created)}. {retention}".rstrip()

    eprint(with_client(servers, create_topic, needs=needs))


def _describe_retention(entries: "Sequence[ConfigEntry]") -> str:
    configs, limits = {each.name: each.value or "" for each in entries}, []
    policy, groups = configs["cleanup.policy"], configs.get("retention.groups")
    # A topic with retention.groups ignores the cluster's defaults.
    applying = {each.name for each in entries if "delete" in policy and (each.source == "topic" or not groups)}
    if "compact" in policy:
        limits.append("when a newer one has the same key")
    if "retention.ms" in applying and (age_ms := int(configs["retention.ms"])) >= 0:
        limits.append(f"after {show_duration(age_ms / 1000)}")
    if "retention.bytes" in applying and (size := int(configs["retention.bytes"])) >= 0:
        limits.append(f"when its partition exceeds {show_bytes(size)}")
    if groups:
        limits.append(f"when {groups} has finished it")
    return f"A record is deleted {', or '.join(limits)}." if limits else "Records are kept for ever."


def grow(servers: str, name: str, partitions: int) -> None:
    """Raise a topic's partition count."""
    grown = with_client(
        servers, lambda client: client.admin.grow_topic(name, partitions), needs=[Need("alter", "topic", name)]
    )
    eprint(f"Grew {name}: {_shape(grown)}. Keys map to other partitions from now on.")


def remove(servers: str, name: str, *, yes: bool, for_good: bool = False) -> None:
    """Delete a topic with its records, after a confirmation prompt that says what is lost."""
    from ottla.client.administration.losses import after_deletion, deletion_loss, left_in_trash
    from ottla.client.administration.owners import needed_by

    async def preview(client: "Client") -> tuple[list[str], str]:
        if for_good and (items := await left_in_trash(client.cluster, name)):
            present = {each.topic_id for each in await client.admin.list_topics(current=True)}
            if any(each.topic_id not in present for each in items):
                purge = f"ottla topic purge {name}{SERVERS_OPTION.get()}"
                eprint(f"The trash keeps records of an earlier topic {name}. To delete them: {purge}")
        if not yes:
            await client.admin.delete_topic(name, validate_only=True)
        try:
            topic = await client.cluster.current_topic(name)
        except OttlaError:  # the deletion reports its own error
            return [f"The records and readers of {name} are unknown."], ""
        counts = await needed_by(client.cluster, name) + ([] if yes else await deletion_loss(client.cluster, [topic]))
        return counts, "" if for_good else await after_deletion(client.cluster, topic, SERVERS_OPTION.get())

    counts, undo = with_client(servers, preview, is_removal=True, needs=[Need("delete", "topic", name)])
    undo = "Its records are deleted for good, also in a remote store." if for_good else undo
    confirm(f"Delete topic {name} with all its records?", yes, [*counts, undo])
    with_client(servers, lambda client: client.admin.delete_topic(name, for_good=for_good), is_removal=True)
    for warning in counts if yes else ():  # there was no prompt to show it
        eprint(warning)
    eprint(f"Removed {name}. {undo}".rstrip())


def preview_removal(servers: str, name: str, output: Output) -> None:
    """Print the partitions that a deletion would remove. Raises the error that a deletion would raise."""

    async def fetch(client: "Client") -> "TopicDescription":
        await client.admin.delete_topic(name, validate_only=True)
        return await client.admin.describe_topic(name, current=True)

    topic = with_client(servers, fetch, is_removal=True)
    rows = [_partition(partition) for partition in topic.partitions]
    if any("remote_bytes" in row for row in rows):
        show_rows([{"remote_bytes": None, **row} for row in rows], (*RM_COLUMNS, "remote_bytes"), output)
    else:
        show_rows(rows, RM_COLUMNS, output)


def list_all(servers: str, output: Output, everything: bool = False) -> None:
    """Print the user's topics, then those of each owner. The cluster's own are listed only with ``everything``."""
    topics = {topic.name: topic for topic in with_client(servers, lambda client: client.admin.list_topics())}
    shown = [topic for name, topic in topics.items() if everything or name not in INTERNAL_TOPICS]
    rows = [summarize(topic) | _owner_fields(owner_of(topic.name, topics)) for topic in shown]
    rows.sort(key=lambda row: row["owner"] or "")
    show_rows(rows, LIST_COLUMNS + ("owner", "role") * any(row["owner"] for row in rows), output)


def _owner_fields(owner: Owner | None) -> dict[str, Any]:
    return {"owner": owner and owner.label, "role": owner and owner.role}


def show(servers: str, name: str, everything: bool, output: Output) -> None:
    """Print a topic's settings, partitions and clients. With ``everything``, a table of all settings follows."""
    from ottla.client.administration.owners import with_evidence
    from ottla.protocol.mirrors import is_state_topic, mirror_in

    from .topic_traffic import add_traffic, show_traffic

    async def fetch(
        client: "Client",
    ) -> "tuple[TopicDescription, tuple[ConfigEntry, ...], dict[str, Any], list[Progress]]":
        topic = await client.admin.describe_topic(name)
        configs: tuple[ConfigEntry, ...] = ()
        try:
            configs = await client.admin.topic_config(name)
        except NotAuthorized as error:
            if everything:
                raise
            eprint(f"The settings are left out: {str(error.args[0]).rstrip('.')}.")
        document = describe(topic, configs) | _owner_fields(owner_of(name, await with_evidence(client.cluster, name)))
        return topic, configs, document, await add_traffic(client, document)

    needs = [Need("describe", "topic", name), Need("describe-configs", "topic", name, is_optional=not everything)]
    topic, configs, document, groups = with_client(servers, fetch, needs=needs)
    if output is not Output.table:
        show_document(document, output)
        _check_offsets(topic)
        return
    shown = [entry for entry in configs if entry.source != "default" or entry.name in ALWAYS_SHOWN]
    settings = ", ".join(f"{entry.name}={entry.value}" for entry in shown)
    print(f"{topic.name}  id {topic.topic_id}  {settings}".rstrip())
    if document["owner"]:
        print(f"This is the {document['role']} topic of {document['owner']}. To list its topics: ottla topic ls")
    if mirror := mirror_in(topic.configs):
        what = (
            "has the state of" if is_state_topic(topic.name, topic.configs) else "is mirrored from another cluster by"
        )
        print(f"This topic {what} the mirror {mirror}, and is read-only. See: ottla mirror show")
    is_tiered = any(each.remote is not None for each in topic.partitions)
    known = [each for each in topic.partitions if not each.problem]
    offsets_mislead = any(it.records.exact_value != (it.end_offset or 0) - (it.start_offset or 0) for it in known)
    columns = SHOW_COLUMNS + ("records",) * offsets_mislead + REMOTE_COLUMNS * is_tiered
    show_table([_table_row(row) for row in document["partitions"]], columns)
    for row in document["partitions"]:
        if row["problem"]:
            eprint(f"partition {row['partition']}: {row['problem']}")
    show_traffic(document, groups)
    if everything:
        print()
        show_table([config_row(entry) for entry in configs], (*CONFIG_COLUMNS, "about"), ("about",))
    _check_offsets(topic)


def _table_row(row: dict[str, Any]) -> dict[str, Any]:
    records = figure_cell(figure_of(row["records"], row["records_bound"]))
    sizes = {"size": size_cell(row["size_bytes"]), "remote_size": size_cell(row.get("remote_bytes"))}
    return {**dict.fromkeys(REMOTE_COLUMNS), **row, **sizes, "records": records}


def _check_offsets(topic: "TopicDescription") -> None:
    check_partitions(topic.name, [each.state.partition for each in topic.partitions if each.problem], "offsets")


def describe(topic: "TopicDescription", configs: "Sequence[ConfigEntry]") -> dict[str, Any]:
    """Return a topic as a document for JSON and YAML."""
    return {
        "name": topic.name,
        "topic_id": topic.topic_id,
        **topic.records.fields("records"),
        "configs": dict(topic.configs),
        "effective": {entry.name: _typed(entry) for entry in configs},
        "partitions": [_partition(partition) for partition in topic.partitions],
    }


def _typed(entry: "ConfigEntry") -> int | float | str:
    if entry.kind in ("int", "long"):
        return int(entry.value)
    return float(entry.value) if entry.kind == "double" else entry.value


def _partition(described: "PartitionDescription") -> dict[str, Any]:
    state = described.state
    return {
        "partition": state.partition,
        "leader": state.leader,
        "epoch": state.leader_epoch,
        "replicas": list(state.replicas),
        "isr": list(state.isr),
        "elr": list(state.elr),
        "start": described.start_offset,
        "end": described.end_offset,
        **described.records.fields("records"),
        "size_bytes": described.size_bytes,
        "problem": described.problem,
        **_remote(described),
    }


def _remote(described: "PartitionDescription") -> dict[str, int | None]:
    remote, end = described.remote, described.end_offset
    if remote is None:
        return {}
    return {
        "local_start": remote.local_start_offset,
        "remote_end": remote.end_offset,
        "remote_bytes": remote.size_bytes,
        "not_uploaded": None if end is None else max(0, end - remote.end_offset),
    }


def _shape(topic: "TopicMetadata") -> str:
    row = summarize(topic)
    return f"{counted(row['partitions'], 'partition')}, {counted(row['replication'], 'replica')} each"
