"""A compact form for a subset of a broker's replicas, so that a command can name any number of them.

Each replica has a key: its topic id followed by its partition number. In the order of the keys, the subset consists of
ranges, and it is stored as their bounds. The first bound begins a range, the second ends it, and so on; the last range
may have no end. A bound is the shortest prefix of a key that separates it from the broker's previous key. So the empty
subset has no bounds, the full one has one, and a topic needs at most two bounds of about four characters, however many
partitions it has. A replica that the broker did not have may or may not be in the ranges.

For example, with the keys ``Ab…0``, ``Ab…1``, ``Ax…0`` and ``Q7…0``, the bounds ``Ax`` and ``Q`` select ``Ax…0``.

The state machine decides by ``in_ranges``, so the form never changes.
"""

from bisect import bisect_right
from collections.abc import Mapping, Sequence

from ottla.log.model import TopicIdPartition

BOUND_CHARACTERS_MAX = 31
"""A bound is at most a whole key. msgpack needs one more byte for a string of up to this length."""


def ranges_of(is_selected: Mapping[TopicIdPartition, bool], bytes_max: int) -> tuple[str, ...]:
    """Return the bounds of the selected ones among a broker's replicas.

    If the bounds would take more than ``bytes_max``, the last range has no end, so further replicas count as selected.
    """
    bounds: list[str] = []
    previous, size_bytes = "", 0
    for key, selected in sorted((_key(replica), selected) for replica, selected in is_selected.items()):
        if selected != len(bounds) % 2:
            if not selected and size_bytes + 2 * (BOUND_CHARACTERS_MAX + 1) > bytes_max:
                break  # there must be room for the end of this range and the beginning of the next
            bounds.append(next(key[:end] for end in range(1, len(key) + 1) if key[:end] > previous))
            size_bytes += len(bounds[-1]) + 1
        previous = key
    return tuple(bounds)


def in_ranges(bounds: Sequence[str], replica: TopicIdPartition) -> bool:
    """Return whether a replica is in the subset that has these bounds."""
    return bisect_right(bounds, _key(replica)) % 2 == 1


def _key(replica: TopicIdPartition) -> str:
    return f"{replica.topic_id}{replica.partition}"
