"""Describes the keys of a share partition for operators: which ones have waiting jobs, and why these wait."""

from heapq import nlargest

from ottla.log.model import Offset
from ottla.protocol.jobs import KEY_BYTES_SHOWN, KEYS_SHOWN, BlockingKey

from .key_turns import KeyTurns
from .record_states import Key
from .share_partition import SharePartition


def describe_keys(share_partition: SharePartition) -> list[BlockingKey]:
    """Return the keys with the most waiting jobs. Call it through the replica's PageLoader. Raises ApiError."""
    jobs = share_partition.in_flight
    assert jobs is not None
    keys = jobs.keys
    waiting = {key: count for key in keys.all.values() if key.name is not None and (count := _waiting(keys, key))}
    described = []
    for key in nlargest(KEYS_SHOWN, waiting, key=waiting.__getitem__):
        assert key.name is not None
        parked = keys.parked.all.get(key.name)
        firsts = [*key.ready[:1], *key.aside[:1], *jobs.running_of(key), *([parked.first] if parked else [])]
        described.append(
            BlockingKey(
                share_partition.replica.name.topic,
                share_partition.key.partition,
                key.name[:KEY_BYTES_SHOWN],
                first := Offset(min(firsts)),
                _blocked(keys, key),
                waiting[key],
                key.running,
                share_partition.reader.timestamp_ms(first),
                keys.reason(key),
            )
        )
    return described


def count_blocked(keys: KeyTurns) -> int:
    """Return the number of jobs that are known to wait for their keys, and not for a worker."""
    return sum(_blocked(keys, key) for key in keys.all.values())


def _waiting(keys: KeyTurns, key: Key) -> int:
    parked = keys.parked.all.get(key.name)
    return key.waiting + len(key.aside) + (0 if parked is None else parked.size)


def _blocked(keys: KeyTurns, key: Key) -> int:
    if key.name is not None and keys.limits.ordered:
        return max(0, _waiting(keys, key) + key.running - 1)
    return _waiting(keys, key) - len(key.aside) if not key.is_in_line and keys.reason(key) else 0
