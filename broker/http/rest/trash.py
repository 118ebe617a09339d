"""REST handlers that list the trash, and say what a change of a topic would delete."""

import msgspec

from ottla.client.administration import losses, trash
from ottla.client.administration.configs import alter_configs
from ottla.client.administration.owners import needed_by
from ottla.protocol.trash import TrashItem

from .. import setting_losses
from .context import PartQuery, RestContext, part_of
from .documents import Losses, TrashList, TrashRow
from .topics import without_unit


class LossQuery(msgspec.Struct, forbid_unknown_fields=True):
    """A change of ``setting`` to ``value``, or to its default without a value. Without a setting, the deletion."""

    setting: str | None = None
    value: str | None = None


async def list_trash(context: RestContext, query: PartQuery) -> TrashList:
    """List deleted topics and removed records that can be undeleted."""
    listed = await trash.list_trash((await context.client()).cluster)
    items = [each for each in listed.items if query.match.casefold() in each.name.casefold()]
    query = msgspec.structs.replace(query, match="", sort=query.sort or "-time_ms")
    page, total, following = part_of(
        items, query, lambda each: f"{each.name}:{each.topic_id}:{each.reason}", ("time_ms", "records")
    )
    topics = context.around.image().topics
    return TrashList([_row(each, each.name in topics) for each in page], total, following, listed.retention_ms)


def _row(item: TrashItem, is_name_taken: bool) -> TrashRow:
    is_trimmed = item.reason != "deleted"
    options = f" --as {item.name}-old" * (is_trimmed or is_name_taken) + " --trimmed" * is_trimmed
    return TrashRow(
        topic=item.name,
        topic_id=item.topic_id,
        reason=item.reason,
        time_ms=item.time_ms,
        expires_ms=item.expires_ms,
        partitions=item.partitions,
        records=item.records,
        records_bound=item.records_figure.bound,
        bytes=item.size_bytes,
        bytes_bound=item.size_figure.bound,
        silent_nodes=list(item.silent_nodes),
        problem=item.problem or None,
        undo=f"ottla topic undelete{options} -- {item.topic_id}",  # several items may have the name
    )


async def show_losses(context: RestContext, query: LossQuery, *, topic: str) -> Losses:
    """Say which records the deletion of a topic, or a change of a setting, would delete. Fails if that change would."""
    client = await context.client()
    if query.setting is not None:
        changes = {query.setting: query.value and without_unit(query.setting, query.value)}
        await alter_configs(client.cluster, topic=topic, broker=None, changes=changes, validate_only=True)
        loss = await setting_losses.of_topic(client, topic, changes)
        return Losses(context.around.cluster_id, loss.counts + loss.warnings)
    if query.value is not None:
        raise ValueError("a value needs a setting")
    await client.admin.delete_topic(topic, validate_only=True)
    found = await client.cluster.current_topic(topic)
    counts, undo = (
        [*await needed_by(client.cluster, found.name), *await losses.deletion_loss(client.cluster, [found])],
        await losses.after_deletion(client.cluster, found),
    )
    return Losses(context.around.cluster_id, counts + undo.splitlines())
