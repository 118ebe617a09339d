"""Warns of delayed jobs that retention may delete before they are due.

The retention comes from the cached metadata, so the check needs neither a request nor a further permission.
"""

import logging
from collections.abc import Iterable
from functools import lru_cache

from ottla.protocol.jobs import DELIVER_AT

from .metadata import Cluster

log = logging.getLogger("ottla.client")

LOG_INTERVAL_S = 600
DIGITS_MAX = 19
WARNING_SHARE = 0.99
"""A delay that equals the retention is a little shorter by the time its job is sent."""


def due_ms_of(headers: Iterable[tuple[str, bytes | None]]) -> int:
    """Return the time until which these headers delay a job, or 0."""
    value = dict(headers).get(DELIVER_AT)
    return int(value) if isinstance(value, bytes) and value.isdigit() and len(value) <= DIGITS_MAX else 0


def delay_warning(cluster: Cluster, topic: str, age_ms: int) -> str | None:
    """Return a warning if the topic does not keep a job that is ``age_ms`` old when it is due. Otherwise None."""
    known = cluster.known_topic(topic)
    if known is None or known.retention_ms is None or age_ms < known.retention_ms * WARNING_SHARE:
        return None
    return (
        f"A job's delay outlasts retention.ms={known.retention_ms} of {topic}, so the job may be deleted before it "
        f"runs. To keep jobs until they are finished: ottla topic set {topic} retention.groups=GROUP retention.ms=-1"
    )


def warn_of_delay(cluster: Cluster, topic: str, age_ms: int) -> None:
    """Log the ``delay_warning``, if any, once per topic and LOG_INTERVAL_S. Any thread may call this."""
    if warning := delay_warning(cluster, topic, age_ms):
        _log_once(warning, cluster.clock.monotonic() // LOG_INTERVAL_S)


@lru_cache(256)
def _log_once(warning: str, interval: float) -> None:
    log.warning("%s", warning)
