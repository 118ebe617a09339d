"""Changes of consumer groups: where they begin, and their end."""

from ottla.client.administration.offset_targets import SetTo

from .answers import Done, OffsetMove, OffsetMoves, SeekTo
from .door import RestContext
from .topics import DryRun


async def seek(door: RestContext, query: DryRun, body: SeekTo, *, group: str) -> OffsetMoves:
    """Set the committed offsets of a group without members. With ``dry_run``, only show what would change."""
    to: SetTo
    if isinstance(body.to, dict):
        if body.topic is None:
            raise ValueError("offsets by partition need a topic")
        to = {(body.topic, _number(partition)): offset for partition, offset in body.to.items()}
    else:
        to = body.to
    topics = None if isinstance(body.to, dict) else body.topic
    changes = await (await door.admin()).set_offsets(group, to, topics=topics, validate_only=query.dry_run)
    return OffsetMoves(
        [
            OffsetMove(topic=each.topic, partition=each.partition, before=each.before, after=each.after)
            for each in changes
        ]
    )


def _number(text: str) -> int:
    if not text.isascii() or not text.isdigit() or len(text) > 9:
        raise ValueError(f"{text[:20]!r} is no number of a partition")
    return int(text)


async def delete_group(door: RestContext, query: DryRun, *, group: str) -> Done:
    """Delete a group without members, with its committed offsets."""
    await (await door.admin()).delete_group(group, validate_only=query.dry_run)
    return Done(not query.dry_run)
