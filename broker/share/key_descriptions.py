"""Describes the keys of a share partition for operators: which ones have waiting jobs, and why these wait."""

from heapq import nlargest

from ottla.log.model import Offset
from ottla.protocol.jobs import KEY_BYTES_SHOWN, KEYS_SHOWN, NO_JOB, BlockingKey

from .in_flight_state import InFlightRecords
from .record_states import Key
from .share_partition import SharePartition


def describe_keys(share_partition: SharePartition, only: bytes | None) -> list[BlockingKey]:
    """Return the keys with the most waiting jobs and the paused ones, or else the key ``only``.

    Call it through the replica's PageLoader. Raises ApiError.
    """
    if only is not None:
        return [_describe(share_partition, only)]
    jobs = share_partition.in_flight
    assert jobs is not None
    waiting = {key.name: count for key in _all(jobs) if key.name is not None and (count := _waiting(jobs, key))}
    names = [*nlargest(KEYS_SHOWN, waiting, key=waiting.__getitem__), *sorted(jobs.keys.limits.paused)]
    return [_describe(share_partition, name) for name in dict.fromkeys(names)]


def _describe(share_partition: SharePartition, name: bytes) -> BlockingKey:
    jobs = share_partition.in_flight
    assert jobs is not None
    key = jobs.keys.all.get(name) or Key(name)
    firsts = [*key.ready[:1], *key.aside[:1], *jobs.running_of(key)]
    firsts += (each.first for each in jobs.buckets.parked_of(name))
    if (parked := jobs.keys.parked.all.get(name)) is not None:
        firsts.append(parked.first)
    return BlockingKey(
        share_partition.replica.name.topic,
        share_partition.key.partition,
        name[:KEY_BYTES_SHOWN],
        first := Offset(min(firsts, default=NO_JOB)),
        _blocked(jobs, key),
        _waiting(jobs, key),
        key.running,
        share_partition.reader.timestamp_ms(first),
        jobs.keys.reason(key),
        jobs.keys.postponed.get(name),
    )


def count_blocked(jobs: InFlightRecords) -> int:
    """Return the number of jobs that are known to wait for their keys, and not for a worker."""
    return sum(_blocked(jobs, key) for key in _all(jobs))


def _all(jobs: InFlightRecords) -> list[Key]:
    return [*jobs.keys.all.values(), *(Key(name) for name in jobs.buckets.parked if name not in jobs.keys.all)]


def _waiting(jobs: InFlightRecords, key: Key) -> int:
    parked = jobs.keys.parked.all.get(key.name)
    in_buckets = sum(each.size for each in jobs.buckets.parked_of(key.name))
    return key.waiting + len(key.aside) + (0 if parked is None else parked.size) + in_buckets


def _blocked(jobs: InFlightRecords, key: Key) -> int:
    if key.name is not None and jobs.keys.limits.ordered:
        return max(0, _waiting(jobs, key) + key.running - 1)
    return _waiting(jobs, key) - len(key.aside) if not key.is_in_line and jobs.keys.reason(key) else 0
