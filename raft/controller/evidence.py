"""The evidence about health that heartbeats carry, and the sliding window in which a node summarizes it. No I/O."""

from collections import Counter, deque
from collections.abc import Callable, Iterator, Mapping
from typing import Annotated, NamedTuple

import msgspec

from ottla.log.model import BrokerId

from ..metadata.image import Broker

PART_SAMPLES, PARTS = 5, 3
WINDOW_SAMPLES = PART_SAMPLES * PARTS
"""A node takes about one sample a second."""
PEERS_MAX, BEST_PEERS = 16, 4
"""A report has only some peers and followers, so that its size does not grow with the cluster."""
NOTICEABLE_S = 0.025
"""A shorter delay is never a fault."""
UNREACHABLE_S = 10.0


class Delay(NamedTuple):
    """A window's summary, in seconds. Each third of the window counts with its second-highest sample.

    A node is accused by ``sustained_s`` and compared with the others' ``worst_s``. So a single pause accuses nobody,
    and neither does a delay that reaches all nodes within a few seconds.
    """

    sustained_s: float = 0.0  # reached in every third, and by one of the last two samples
    worst_s: float = 0.0  # reached in some third


class Window:
    """The last WINDOW_SAMPLES samples of a delay. A second without a measurement has the sample 0."""

    def __init__(self) -> None:
        self.samples = deque([0.0] * WINDOW_SAMPLES, WINDOW_SAMPLES)

    def summary(self) -> Delay:
        if not any(self.samples):
            return Delay()
        levels = [part[-2] for part in self._parts()]
        return Delay(min(*levels, max(self.samples[-1], self.samples[-2])), max(levels))

    def floor_s(self) -> float:
        """Return the delay without its spikes: the highest of the thirds' lowest samples."""
        return max(part[0] for part in self._parts())

    def _parts(self) -> Iterator[list[float]]:
        samples = list(self.samples)
        return (sorted(samples[first : first + PART_SAMPLES]) for first in range(0, WINDOW_SAMPLES, PART_SAMPLES))


class PeerReport(NamedTuple):
    """The results of a node's probes of one peer."""

    round_trip: Delay
    usual_s: float  # the lowest round-trip time that has lasted for a window, since this node's start
    silent_s: float = 0.0  # for how long no probe has had a response


class HealthReport(msgspec.Struct, frozen=True, omit_defaults=True):
    """A node's evidence. Rates are bytes per second, averaged over the window."""

    unfinished_s: float = 0.0  # the age of its oldest unfinished disk work ...
    unfinished_kind: str = ""  # ... which is a "sync" or a "read"
    disk_work: Delay = Delay()  # the longest sync or read of each second, finished or not
    awaited_syncs: Delay = Delay()  # the mean of the syncs for which a response waits
    loop_lag: Delay = Delay()
    peers: Annotated[dict[BrokerId, PeerReport], msgspec.Meta(max_length=PEERS_MAX)] = {}
    # from an append to each follower's acknowledgement
    followers: Annotated[dict[BrokerId, Delay], msgspec.Meta(max_length=PEERS_MAX)] = {}
    reached: tuple[BrokerId, ...] = ()  # the joining nodes that have responded to a probe
    cpu_share: float = 0.0  # of one core
    disk_rate: float = 0.0
    network_rate: float = 0.0
    network_rate_peak: float = 0.0  # of about the last hour
    full_share: float = 0.0  # of its log directories, those whose disks are full


def to_report[T](
    brokers: Mapping[BrokerId, Broker], results: dict[BrokerId, T], delay_s: Callable[[T], float]
) -> dict[BrokerId, T]:
    """Return up to PEERS_MAX results: the worst of each machine in turn, and a few of the best as a reference."""
    if len(results) <= PEERS_MAX:
        return results
    ranked = sorted(results, key=lambda number: delay_s(results[number]), reverse=True)
    counts, turns = Counter[str | BrokerId](), {}
    for number in ranked[:-BEST_PEERS]:
        machine = brokers[number].failure_domain
        turns[number] = counts[machine] = counts[machine] + 1
    worst = sorted(turns, key=turns.__getitem__)[: PEERS_MAX - BEST_PEERS]
    return {number: results[number] for number in (*worst, *ranked[-BEST_PEERS:])}
