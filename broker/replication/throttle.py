"""Replication throttles (KIP-73), one for the leader's side and one for the follower's.

They limit the replicas listed in a topic's throttle configs or, without a list, the replicas that a reassignment adds
and those that return to an ISR which has its minimum. Those that an automatic move adds are limited even if unlisted.
No in-sync replica is limited, so writes never wait for a throttle. Neither is a returning one that has caught up on
its stream, so one that may not join the ISR yet stays ready to. One read may exceed the limit; then nothing is
sent until the average is back below it.
"""

from collections.abc import Callable, Container, Mapping
from functools import lru_cache

from ottla.common.clock import Clock
from ottla.log.model import BrokerId
from ottla.raft.metadata.image import ALL_BROKERS, MetadataImage

LEADER_RATE = "leader.replication.throttled.rate"
FOLLOWER_RATE = "follower.replication.throttled.rate"
LEADER_REPLICAS = "leader.replication.throttled.replicas"
FOLLOWER_REPLICAS = "follower.replication.throttled.replicas"
HELD_BACK_S_MAX = 1.0
"""Throttled partitions are checked again after this long: the follower may be in sync by then, and not throttled."""


class TokenBucket:
    """A token bucket with a burst of one second. ``rate`` returns bytes per second, or None if unlimited."""

    def __init__(self, rate: Callable[[], int | None], clock: Clock) -> None:
        self._rate = rate
        self._clock = clock
        self._tokens = 0.0
        self._filled_s = clock.monotonic()

    def allowance(self) -> int | None:
        """Return how many bytes may be sent now, or None for no limit. At 0, wait for ``wait_s``."""
        rate = self._rate()
        if rate is None:
            return None
        self._fill(rate)
        return max(0, int(self._tokens))

    def take(self, size: int) -> None:
        """Count ``size`` bytes as sent. Bytes that are sent while no rate is set do not count against a later limit."""
        if self._rate() is not None:
            self._tokens -= size

    def wait_s(self) -> float:
        """Return the seconds until bytes may be sent again."""
        rate = self._rate()
        if rate is None:
            return 0.0
        self._fill(rate)
        # Rounding can leave a wait that is too short for the clock to advance.
        return 0.0 if self._tokens >= 1 else max(1e-6, (1 - self._tokens) / rate)

    def _fill(self, rate: int) -> None:
        now_s = self._clock.monotonic()
        self._tokens = min(float(rate), self._tokens + (now_s - self._filled_s) * rate)
        self._filled_s = now_s


def rate_of(image: MetadataImage, broker: BrokerId, name: str) -> int | None:
    """Return the throttle config ``name`` in bytes per second: the broker's, else the cluster's, else None."""
    for key in (str(broker), ALL_BROKERS):
        configs = image.broker_configs.get(key)
        if configs is not None and name in configs:
            return int(configs[name])
    return None


def throttled_partitions(configs: Mapping[str, str], name: str, broker: BrokerId) -> Container[int] | None:
    """Return the partitions that the throttled replicas config ``name`` lists for ``broker``, or None if unset."""
    replicas = configs.get(name)
    return _partitions_on(broker, replicas) if replicas else None


@lru_cache(maxsize=256)  # a list may name 10,000 partitions, and each of them changes while it moves
def _partitions_on(broker: BrokerId, replicas: str) -> Container[int]:
    parts = [part for part in replicas.split(",") if part]
    if parts == ["*"]:
        return range(1 << 31)
    named = (part.split(":") for part in parts)
    return frozenset(int(partition) for partition, replica in named if int(replica) == broker)
