"""Takes the sample of one step from a node's counters: of its topics, of the groups it coordinates, and of itself."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import NamedTuple

from ottla.common.scheduling import in_turns
from ottla.protocol.history import Rankings

from ..metrics.node_metrics import Metrics
from ..metrics.request_timing import quantile_s
from ..metrics.topic_traffic import TopicStats
from .frames import key_of
from .rollup import RANKED, ROWS_AT_ONCE, Rows, highest
from .tiers import UNKNOWN

RANKED_NAME_MAX = 250


class ReaderSample(NamedTuple):
    """The progress of a group in one topic. None means unknown."""

    group: str
    topic: str
    unread: int | None
    behind_s: float | None
    read_per_s: float | None


Readers = Callable[[], Iterable[ReaderSample] | None]
"""Returns a sample for each group that this node coordinates and each of its topics, or None if these are unknown."""


class NodeGauges(NamedTuple):
    """The values of a node's series that are no counters. ``disk_used`` is the used share of its fullest disk."""

    disk_used: float
    under_replicated: float
    offline: float


class Samples(NamedTuple):
    """The rows of one step."""

    node: Rows
    topics: Rows
    groups: Rows
    rankings: Rankings


class _GroupTotals:
    """A group's values in all its topics. A value is None until it is known for one of them."""

    __slots__ = ("behind_s", "is_partial", "read_per_s", "unread")

    def __init__(self) -> None:
        self.unread: int | None = None
        self.behind_s: float | None = None
        self.read_per_s: float | None = 0.0  # None if it is unknown for any topic
        self.is_partial = False

    def add(self, reader: ReaderSample) -> None:
        if reader.unread is not None:
            self.unread = (self.unread or 0) + reader.unread
        if reader.behind_s is not None:
            self.behind_s = max(self.behind_s or 0.0, reader.behind_s)
        self.is_partial |= reader.unread is None
        rate, total = reader.read_per_s, self.read_per_s
        self.read_per_s = None if rate is None or total is None else total + rate

    def row(self) -> list[float]:
        return [UNKNOWN if it is None else it for it in (self.unread, self.behind_s, self.is_partial, self.read_per_s)]


class Sampler:
    """Reads a node's counters. Its totals include only the topics for which ``is_in_totals`` is true."""

    def __init__(
        self,
        traffic: Mapping[str, TopicStats],
        metrics: Metrics,
        cpu_s: Callable[[], float],
        is_in_totals: Callable[[str], bool],
    ) -> None:
        self._traffic, self._metrics, self._cpu_s, self._is_in_totals = traffic, metrics, cpu_s, is_in_totals
        self._keys: dict[str, bytes] = {}  # of the names in the last sample
        self._before = self._counters()

    def _counters(self) -> tuple[int, float, list[int]]:
        return self._metrics.requests, self._cpu_s(), list(self._metrics.counts_of("produce"))

    async def take(self, seconds: float, gauges: NodeGauges, readers: Iterable[ReaderSample] | None) -> Samples:
        """Return the growth of the counters per second since the last call, ``seconds`` ago, and the current lag."""
        (requests_before, cpu_before_s, produces_before), self._before = self._before, self._counters()
        requests, cpu_s, produces = self._before
        known, self._keys = self._keys, {}
        topics, totals, busiest = await self._topics(seconds, known)
        groups, lag, rankings = await self._groups(readers, known)
        counts = [now - before for now, before in zip(produces, produces_before, strict=True)]
        p99_ms = 1000 * quantile_s(counts, 0.99) if any(counts) else UNKNOWN
        node = (
            *totals,
            (requests - requests_before) / seconds,
            p99_ms,
            (cpu_s - cpu_before_s) / seconds,
            *gauges,
            *lag,
        )
        rankings = {name: ranked for name, ranked in (rankings | {"bytes_in": busiest}).items() if ranked}
        return Samples({key_of(""): node}, topics, groups, rankings)

    async def _topics(self, seconds: float, known: Mapping[str, bytes]) -> tuple[Rows, list[float], dict[str, float]]:
        rows, totals, busiest = dict[bytes, Sequence[float]](), [0.0, 0.0, 0.0], dict[str, float]()
        keys, is_in_totals = self._keys, self._is_in_totals
        async for names in in_turns(self._traffic, ROWS_AT_ONCE):
            counted, least = list[Sequence[float]](), min(busiest.values()) if len(busiest) == RANKED else 0.0
            for name in names:
                if (traffic := self._traffic.get(name)) is None:
                    continue
                now, before = (traffic.bytes_in, traffic.messages_in, traffic.bytes_out), traffic.before
                if now == before:
                    continue
                traffic.before = now
                key = keys[name] = known.get(name) or key_of(name)
                row = (now[0] - before[0]) / seconds, (now[1] - before[1]) / seconds, (now[2] - before[2]) / seconds
                rows[key] = row
                if is_in_totals(name):
                    counted.append(row)
                    if row[0] > least:
                        busiest[name] = row[0]
            totals, busiest = list(map(sum, zip(totals, *counted, strict=True))), highest(busiest.items())
        return rows, totals, busiest

    async def _groups(
        self, readers: Iterable[ReaderSample] | None, known: Mapping[str, bytes]
    ) -> tuple[Rows, tuple[float, ...], Rankings]:
        """Return the groups' rows, the node's columns from ``behind_s`` on, and the groups that are furthest behind."""
        if readers is None:
            return {}, (UNKNOWN, 1, UNKNOWN, UNKNOWN), {}
        groups: dict[str, _GroupTotals] = {}
        async for some in in_turns(readers, ROWS_AT_ONCE):
            for reader in some:
                (groups.get(reader.group) or groups.setdefault(reader.group, _GroupTotals())).add(reader)
        rows, lags, delays = dict[bytes, Sequence[float]](), dict[str, float](), dict[str, float]()
        total = _GroupTotals()
        async for items in in_turns(groups.items(), ROWS_AT_ONCE):
            for name, group in items:
                key = self._keys[name] = known.get(name) or key_of(name)
                rows[key] = group.row()
                total.add(ReaderSample("", "", group.unread, group.behind_s, None))
                total.is_partial |= group.is_partial
            ranked = [(name, group) for name, group in items if len(name) <= RANKED_NAME_MAX]
            lags = highest([*lags.items(), *((name, it.unread) for name, it in ranked if it.unread)])
            delays = highest([*delays.items(), *((name, it.behind_s) for name, it in ranked if it.behind_s)])
        lag, behind_s, is_partial, _ = total.row() if groups else (0, 0, 0, 0)
        return rows, (behind_s, is_partial, lag, lag), {"lag": lags, "behind_s": delays}
