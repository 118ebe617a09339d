"""Lowers the limits of key indexes, so that a few hundred records are enough to write, merge and rebuild their runs."""

from collections.abc import Iterator
from contextlib import contextmanager
from unittest import mock

from ottla.broker.keys import key_index, key_indexes
from ottla.log.segment import key_runs

BLOCK_ENTRIES = 4
BLOCK_BYTES = key_runs._BLOCK_BYTES - (key_runs.BLOCK_ENTRIES - BLOCK_ENTRIES) * key_runs.ENTRY.size


@contextmanager
def small_key_indexes() -> Iterator[None]:
    """Lower them for all nodes of this process. Topics without ``key.index`` are not affected."""
    with (
        mock.patch.multiple(key_runs, BLOCK_ENTRIES=BLOCK_ENTRIES, _BLOCK_BYTES=BLOCK_BYTES, BLOCKS_AT_ONCE=2),
        mock.patch.multiple(key_index, TAIL_ENTRIES=5, STALE_BYTES_MIN=1_500, OPEN_RUNS_MAX=4, RECORDS_PER_TURN=40),
        mock.patch.object(key_indexes, "MAINTAIN_S", 3.0),
    ):
        yield
