"""Warns of records that a topic deletes soon after they are written, because their timestamps are old."""

from contextlib import suppress
from datetime import UTC, datetime

from .admin import Admin
from .errors import OttlaError

RECENT_MS = 60_000
"""Younger records are not checked: a topic that deletes them would be useless."""


async def expiry_reason(admin: Admin, topic: str, oldest_ms: int | None, now_ms: int) -> str | None:
    """Return a warning if ``topic`` already deletes records of this timestamp, or None."""
    if oldest_ms is None or now_ms - oldest_ms < RECENT_MS:
        return None
    with suppress(OttlaError):  # the records are stored, whatever becomes of the warning
        configs = {entry.name: entry.value for entry in await admin.topic_config(topic)}
        kept_ms = int(configs["retention.ms"])
        by_time = "delete" in configs["cleanup.policy"] and configs["message.timestamp.type"] == "CreateTime"
        if by_time and 0 <= kept_ms < now_ms - oldest_ms:
            oldest = datetime.fromtimestamp(oldest_ms / 1000, UTC).strftime("%Y-%m-%d %H:%M")
            return (
                f"{topic} deletes records that are older than retention.ms={kept_ms}, "
                f"and the oldest of these is from {oldest} UTC. To keep them, set retention.ms=-1."
            )
    return None
