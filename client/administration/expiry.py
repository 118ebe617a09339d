"""Warns of records that a topic deletes soon after they are written, because their timestamps are old."""

import logging
from contextlib import suppress
from datetime import UTC, datetime

from ..cluster.metadata import Cluster
from ..errors import OttlaError
from .configs import describe_configs

log = logging.getLogger("ottla.client")

HOUR_MS = 3_600_000
RECENT_MS = 60_000
"""Records younger than this are kept about as long as new ones, so the retention is not looked up for them."""
WARNING_SHARE = 0.9
"""A row of a data frame counts as about to be deleted once its age reaches this share of ``retention.ms``."""


async def expiry_reason(cluster: Cluster, topic: str, oldest_ms: int | None) -> str | None:
    """Return a warning if the timestamp ``oldest_ms`` is already past the topic's ``retention.ms``, or None."""
    if oldest_ms is None or (age_ms := cluster.clock.now_ms() - oldest_ms) < RECENT_MS:
        return None
    with suppress(OttlaError):  # the records are stored, whatever becomes of the warning
        kept_ms = await _retention_ms(cluster, topic)
        if kept_ms is not None and kept_ms < age_ms:
            oldest = datetime.fromtimestamp(oldest_ms / 1000, UTC).strftime("%Y-%m-%d %H:%M")
            return (
                f"{topic} deletes records that are older than retention.ms={kept_ms}, "
                f"and the oldest of these is from {oldest} UTC. To keep them, set retention.ms=-1."
            )
    return None


async def warn_of_retention(cluster: Cluster, topic: str, oldest_ms: int | None) -> None:
    """Warn if retention is about to delete rows as old as ``oldest_ms``. Call it after the topic has been created."""
    if oldest_ms is None or (age_ms := cluster.clock.now_ms() - oldest_ms) < RECENT_MS:
        return
    age = f"{age_ms // (24 * HOUR_MS)} days" if age_ms >= 48 * HOUR_MS else f"{age_ms / HOUR_MS:.2g} hours"
    try:
        kept_ms = await _retention_ms(cluster, topic)
    except OttlaError as error:  # the rows are stored, so this must not fail the call
        log.warning("Rows sent to %s are up to %s old, and its retention cannot be checked: %s", topic, age, error)
        return
    if kept_ms is not None and kept_ms * WARNING_SHARE <= age_ms:
        log.warning(
            "Rows sent to %s are up to %s old, and its retention.ms is %s, so retention is about to delete them. "
            "To keep them, run this now: ottla topic set %s retention.ms=-1",
            *(topic, age, kept_ms, topic),
        )


async def _retention_ms(cluster: Cluster, topic: str) -> int | None:
    """Return the topic's ``retention.ms``, or None if it does not delete records by their producers' timestamps."""
    configs = {entry.name: entry.value or "" for entry in await describe_configs(cluster, topic=topic)}
    if "delete" not in configs["cleanup.policy"] or configs.get("message.timestamp.type") == "LogAppendTime":
        return None
    kept_ms = int(configs["retention.ms"])
    return kept_ms if kept_ms >= 0 else None
