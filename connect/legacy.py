"""Dead letters of earlier releases.

Other old data of Connect is read by the ``legacy`` module of the package that has stored it.
"""

from collections.abc import Iterable, Iterator

from ottla.client import ConsumerRecord

from .tasks.dead_letters import PREFIX

SIZE = f"{PREFIX}value.bytes"
"""The header with the full size of a value that was truncated in the dead letter."""


def is_truncated(dead_letter: ConsumerRecord[bytes, bytes]) -> bool:
    """Whether a dead letter lacks the end of its record's value."""
    return any(name == SIZE for name, _ in dead_letter.headers)


def ranks_by_time(dead_letters: Iterable[ConsumerRecord[bytes, bytes]]) -> Iterator[tuple[int, int]]:
    """Yield a sort key for each of a source's dead letters that were spread over partitions, and have no ``ORDER``.

    They must come in the order of their offsets. The keys merge the partitions by timestamps, and keep each in order.
    """
    highest_ms: dict[int, int] = {}
    for each in dead_letters:
        highest_ms[each.partition] = max(each.timestamp_ms, highest_ms.get(each.partition, 0))
        yield highest_ms[each.partition], each.partition
