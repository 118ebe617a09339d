"""Counts the dead letters of connectors and applications that were not retried yet."""

from ottla.client.records import ConsumerRecord

from .cluster_metrics import ClusterSample
from .context import RestContext

EXACT_MAX = 1_000
EXACT_BYTES_MAX = 20 << 20
"""Above this size, dead letters are not read to be counted. Their offsets give an upper bound."""

OffsetRange = tuple[int, int]


async def waiting_dead_letters(context: RestContext, now: ClusterSample, topic: str, retried: str) -> int:
    """Return how many records of ``topic`` are left. The committed offsets of the group ``retried`` cover the others.

    Offsets alone also count transaction markers, so the dead letters are read unless there are many.
    """
    found = now.topics.get(topic)
    most = 0 if found is None else found.groups.get(retried, found.records)
    if found is None or not most:
        return 0
    if most > EXACT_MAX or found.bytes > EXACT_BYTES_MAX or not context.may_see("topic", topic, "read"):
        return most
    ranges: list[OffsetRange] = await context.follow(topic, list, _note)
    done: dict[int, int] = {}
    if retried in found.groups:
        group = await (await context.admin()).describe_group(retried)
        done = {each.partition: each.committed or 0 for each in group.partitions if each.topic == topic}
    return sum(offset >= done.get(partition, 0) for partition, offset in ranges)


def _note(ranges: list[OffsetRange], record: ConsumerRecord[bytes, bytes]) -> None:
    ranges.append((record.partition, record.offset))
