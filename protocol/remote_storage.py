"""What nodes report about tiered storage."""

import msgspec

from ottla.log.model import Offset

DIVERGED = "Diverged"
"""The failure code with which the pruning of old backups stops, until the operator resumes the diverged topics."""


class RemoteExtent(msgspec.Struct, array_like=True, frozen=True):
    """Which offsets of a tiered partition are local, and which are remote.

    The leader's disk has the records from ``local_start_offset`` on, and the remote store those below ``end_offset``.
    The ranges may overlap. ``size_bytes`` is the size in the remote store.
    """

    local_start_offset: Offset
    end_offset: Offset
    size_bytes: int


class RemoteFailure(msgspec.Struct, array_like=True, frozen=True):
    """The last error of a failing ``activity``, such as "read". ``code`` is the store's error code, or empty."""

    activity: str
    code: str
    problem: str


class RemoteStoreDescription(msgspec.Struct, array_like=True, frozen=True):
    """A node's view of the remote store. The store ``is_in_use`` once all nodes have read the same ``store_id``.

    ``last_error`` stays when the store is available again. ``damaged_reads`` is a total since the node's start.
    """

    store_id: str
    is_in_use: bool
    is_available: bool
    last_error: str
    upload_age_s: float
    waiting_leaders: int
    damaged_reads: int
    failures: tuple[RemoteFailure, ...] = ()
    diverged: tuple[tuple[str, bool], ...] = ()  # topics that it leads, and whether this cluster is out of date
    held: tuple[tuple[str, str], ...] = ()  # topics, and why their delayed deletions are held
    unchecked: int = 0  # partitions that it may lead, and has not compared with the store yet
    lost: tuple[str, ...] = ()  # topics whose folders a restored topic has taken over
    is_shared: bool = False  # a copy of the cluster has run on the same store, so no part is deleted
