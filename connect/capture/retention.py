"""Computes the topic configs that keep retention from deleting the rows of a table captured by CDC. Pure functions.

Compaction keeps the newest record of each key, and ``min.compaction.lag.ms`` keeps all recent changes.
Tombstones must not expire: a slow sink would miss deletes without noticing, and the rows before a TRUNCATE would be
current again once the last record of the next generation is gone.
"""

from collections.abc import Mapping, Sequence

from ottla.client.capture.captured_tables import CapturedTable

TopicConfig = Mapping[str, str]

WEEK_MS = 7 * 86_400_000
CENTURY_MS = 36_500 * 86_400_000
"""Stands for "never" in ``delete.retention.ms``. It is added to timestamps, so it must not be too large."""
UNLIMITED = {"retention.ms": "-1", "retention.bytes": "-1"}
SHARED = "several tables may have the same keys in it"


def is_compacted(config: Mapping[str, str | None]) -> bool:
    """Whether a topic with this config is compacted."""
    return "compact" in (config.get("cleanup.policy") or "")


def _is_unlimited(config: TopicConfig) -> bool:
    return config.get("retention.ms", "-1") == config.get("retention.bytes", "-1") == "-1"


def keeping_config(table: CapturedTable, defaults: TopicConfig) -> dict[str, str]:
    """Return a topic config that keeps current rows for ever.

    Older versions are kept for the retention in ``defaults``, or for a week if that is unlimited.
    """
    retention_ms = int(defaults.get("retention.ms", -1))
    lag_ms = WEEK_MS if retention_ms < 0 else retention_ms
    config = {"cleanup.policy": "compact", "min.compaction.lag.ms": str(lag_ms)}
    if int(defaults.get("max.compaction.lag.ms", lag_ms)) < lag_ms:
        config["max.compaction.lag.ms"] = str(lag_ms)
    if table.header.dialect == "postgresql":  # other sources write no tombstones
        config["delete.retention.ms"] = str(CENTURY_MS)
    return config


def growth_problem(table: CapturedTable, partitions: int) -> tuple[str, str] | None:
    """Return the texts ``(problem, remedy)`` if a table's topic has gained partitions since its last snapshot."""
    if not table.copies or len(table.copies[-1].ends) >= partitions:
        return None
    return (
        f"{table.topic} has gained partitions since the last snapshot of the table {table.name}, so its readers may "
        "get deleted or outdated rows back.",
        f"Run the source {table.header.source} with this release until it has copied the table again.",
    )


def retention_problem(tables: Sequence[CapturedTable], config: TopicConfig) -> tuple[str, str] | None:
    """Return the texts ``(problem, remedy)`` if a topic's config can lose rows of its captured tables, else None."""
    table = next((table for table in reversed(tables) if table.key), None)
    if table is None:
        return None
    risk = next(filter(None, (other.compaction_risk for other in tables)), "")
    if risk and is_compacted(config):
        problem = f"Compaction of {table.topic} can lose data of the table {table.name}, because {risk}."
        changes = {"cleanup.policy": "delete", **UNLIMITED}
    elif "delete" in config.get("cleanup.policy", "delete") and not _is_unlimited(config):
        problem = f"The retention of {table.topic} deletes the rows of the table {table.name} that do not change."
        risk = risk or ("it is tiered" if config.get("remote.storage.enable") == "true" else "")
        problem += f" The topic cannot be compacted, because {risk}." if risk else ""
        changes = UNLIMITED if risk else keeping_config(table, config)
    else:
        return None
    first = "Run this" if table.database else "Upgrade the source, run this"  # 0.2.0 may write partial rows
    assignments = " ".join(f"{name}={value}" for name, value in changes.items())
    return (
        problem,
        f"{first}, and then let the source copy the table again: ottla topic set {table.topic} {assignments}",
    )
