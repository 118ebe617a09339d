"""Lowers the limits on what recovery and loads read, so that a few records reach them."""

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Any
from unittest import mock

from ottla.broker.coordinator.share import shard
from ottla.broker.replication import state_topics
from ottla.log.partition import restart_points


def early_restart_points() -> AbstractContextManager[Any]:
    """Let the logs of this process get a restart point after a batch or two."""
    return mock.patch.multiple(restart_points, BYTES_MIN=100, BYTES_PER_PRODUCER=0, INTERVAL_S=2.0)


@contextmanager
def short_histories() -> Iterator[None]:
    """Also compact state logs, and trim the share coordinator's log, after some dozen records."""
    with (
        early_restart_points(),
        mock.patch.multiple(state_topics, COORDINATOR_BYTES=2_000, PROGRAM_BYTES=2_000),
        mock.patch.object(shard, "HISTORY_RECORDS", 10),
    ):
        yield
