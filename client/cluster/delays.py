"""Refuses to retry a job after a delay that outlasts the retention. The leader itself checks the delays of new jobs.

The retention comes from the cached metadata, so the check needs neither a request nor a further permission.
"""

from ottla.common.delays import delay_error

from ..errors import ConfigError
from .metadata import Cluster


def check_delay(cluster: Cluster, topic: str, delay_ms: int) -> None:
    """Raise ConfigError if the topic keeps no job for that long."""
    known = cluster.known_topic(topic)
    if known is not None and known.retention_ms is not None and (reason := delay_error(delay_ms, known.retention_ms)):
        raise ConfigError(f"{topic}: {reason}.")
