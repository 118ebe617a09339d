"""The exact limits at which the oldest remote part expires."""

from msgspec.structs import replace

from ottla.log.config import LogConfig
from ottla.log.remote.lifecycle import Retention
from ottla.log.remote_pointer import RemotePart, RemotePointer

OLDEST = RemotePart(1, 0, 0, 400, 450, 10, end_offset=20, largest_timestamp_ms=2000, age_ms=2000, total_bytes=900)
NEWEST = replace(OLDEST, number=2, start_offset=20, end_offset=30, total_bytes=1300)


def is_due(*, start=10, **config):
    pointer = RemotePointer(start, newest=NEWEST, oldest=OLDEST)
    return Retention(pointer, LogConfig(**config), tail_bytes=300, now_ms=10_000).is_oldest_due


def test_a_part_expires_once_the_later_parts_and_the_local_tail_reach_the_size_limit():
    assert [is_due(retention_bytes=limit) for limit in (None, 701, 700, 0)] == [False, False, True, True]


def test_a_part_expires_once_it_exceeds_the_age_limit():
    assert [is_due(retention_ms=limit) for limit in (None, 8000, 7999)] == [False, False, True]


def test_a_part_expires_once_all_its_records_are_trimmed():
    assert [is_due(start=offset) for offset in (19, 20, 21)] == [False, True, True]
