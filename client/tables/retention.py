"""Warns if retention is about to delete the rows of a frame, which happens to a backfill with its own timestamps."""

import logging

from ..administration.configs import describe_configs
from ..cluster.metadata import Cluster
from ..errors import OttlaError

log = logging.getLogger("ottla.client")

HOUR_MS = 3_600_000
RECENT_MS = 60_000
"""Younger rows last about as long as any new record, so they cost no request."""
WARNING_SHARE = 0.9
"""The share of ``retention.ms`` from which a row is about to be deleted."""


async def warn_of_retention(cluster: Cluster, topic: str, oldest_ms: int | None) -> None:
    """Compare the oldest timestamp with the retention. Call it after sending, which may create the topic."""
    if oldest_ms is None or (age_ms := cluster.clock.now_ms() - oldest_ms) < RECENT_MS:
        return
    age = f"{age_ms // (24 * HOUR_MS)} days" if age_ms >= 48 * HOUR_MS else f"{age_ms / HOUR_MS:.2g} hours"
    try:
        configs = {entry.name: entry.value or "" for entry in await describe_configs(cluster, topic=topic)}
    except OttlaError as error:  # the rows are stored, so this must not fail the call
        log.warning("Rows sent to %s are up to %s old, and its retention cannot be checked: %s", topic, age, error)
        return
    expires = "delete" in configs["cleanup.policy"] and configs.get("message.timestamp.type") != "LogAppendTime"
    if expires and 0 <= int(configs["retention.ms"]) * WARNING_SHARE <= age_ms:
        log.warning(
            "Rows sent to %s are up to %s old, and its retention.ms is %s, so retention is about to delete them. "
            "To keep them, run this now: ottla topic set %s retention.ms=-1",
            *(topic, age, configs["retention.ms"], topic),
        )
