"""Clusters at level 1, as the first release founds them."""

from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

from ottla.raft.peers.feature_levels import FIRST


@contextmanager
def founding_at_the_first_level() -> Iterator[None]:
    """Let clusters that this process founds meanwhile begin at level 1."""
    with (
        patch("ottla.raft.membership.bootstrap.KNOWN", FIRST),
        patch("ottla.raft.membership.bootstrap.KNOWN", FIRST),
    ):
        yield
