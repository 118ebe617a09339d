"""Bugs in reads by key, in conditional appends, and in the key index."""

from typing import Any

from ottla.broker.api.keys import ReadBarrier
from ottla.broker.keys.key_index import KeyIndex
from ottla.broker.keys.lookups import KeyFinder

from .base import Bug, put, put_at


async def _no_barrier(barrier: Any) -> None:
    pass


async def _last_committed(finder: Any) -> Any:
    return await finder._index.before(finder.digest, finder._replica.high_watermark, finder._until_s)


def _overlooks_truncations(index: Any, *, follow: Any = KeyIndex._follow_log) -> None:
    index._seen = (index.replica.log.cuts, *index._seen[1:])
    follow(index)


KEYS: dict[str, Bug] = {
    "stale_leader_reads_keys": Bug(
        put(ReadBarrier, "wait", _no_barrier),
        "A leader reports a key's record only after the quorum has confirmed that it still leads",
        "Raft's ReadIndex",
    ),
    "retry_conflicts_with_itself": Bug(
        put_at("ottla.broker.api.keys._is_stored", lambda replica, batch: False),
        "A retry of a stored write is recognized before its condition is checked",
        "broker/api/keys.py",
    ),
    "condition_sees_only_committed": Bug(
        put(KeyFinder, "last", _last_committed),
        "A condition is decided against the whole log, including uncommitted records",
        "broker/api/keys.py",
    ),
    "key_index_survives_truncation": Bug(
        put(KeyIndex, "_follow_log", _overlooks_truncations),
        "A key index forgets the records that its log has truncated",
        "broker/keys/key_index.py",
    ),
}
