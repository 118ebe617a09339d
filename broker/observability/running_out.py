"""Metrics about what runs out on a node: the time of its certificate and of tokens, and the space on its disks."""

import heapq
import shutil
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path

from prometheus_client.core import GaugeMetricFamily, Metric

from ottla.log.environment.clock import Clock
from ottla.protocol.security.logins import token_id_of
from ottla.raft.metadata.security.state import Token

TOKENS_MAX = 200
"""Only the tokens that expire next have a sample."""


class ExpiryCollector:
    """A collector for Prometheus.

    ``expires_ms`` returns the end of the node's certificate, or None if it has none. ``directories`` returns those to
    which the node writes. ``tokens`` returns those of the cluster by their digests.
    """

    def __init__(
        self,
        expires_ms: Callable[[], int | None],
        directories: Callable[[], Iterable[Path]],
        clock: Clock,
        tokens: Callable[[], Mapping[bytes, Token]] = dict,
    ) -> None:
        self._tokens = tokens
        self._expires_ms = expires_ms
        self._directories = directories
        self._clock = clock

    def collect(self) -> Iterator[Metric]:
        """Yield the metrics. One that is unknown has no sample, since a zero would raise an alert."""
        expires_ms = self._expires_ms()
        left_s = None if expires_ms is None else (expires_ms - self._clock.now_ms()) / 1000
        yield GaugeMetricFamily("ottla_tls_expires_seconds", "Time until this node's certificate expires", left_s)
        free = min(_free_ratios(self._directories()), default=None)
        yield GaugeMetricFamily("ottla_disk_free_ratio", "Free part of the fullest disk, from 0 to 1", free)
        yield self._of_tokens()

    def _of_tokens(self) -> Metric:
        now_ms = self._clock.now_ms()
        valid = (
            (each.expires_at_ms, each.user, digest)
            for digest, each in self._tokens().items()
            if each.expires_at_ms > now_ms
        )
        family = GaugeMetricFamily(
            "ottla_token_expires_seconds", "Time until a token expires", labels=("user", "token")
        )
        for expires_ms, user, digest in heapq.nsmallest(TOKENS_MAX, valid):
            family.add_metric((user, token_id_of(digest)), (expires_ms - now_ms) / 1000)
        return family


def _free_ratios(directories: Iterable[Path]) -> Iterator[float]:
    """Yield the free part of each disk. As in `df`, blocks that only root may use do not count."""
    for directory in directories:
        try:
            usage = shutil.disk_usage(directory)
        except OSError:  # ottla_log_directories_failed reports a broken disk
            continue
        if usable := usage.used + usage.free:
            yield usage.free / usable
