"""Reads series from a store in the steps of a query, and merges those of all nodes."""

import math
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from ottla.log.model import BrokerId
from ottla.protocol.history import POINTS_MAX, Point, Rankings, ReadSeriesRequest, RecordedSeries

from .frames import Frame, find_row, key_of
from .rollup import Combined, add_rankings, rankings_in
from .store import HistoryStore
from .tiers import KINDS, NODE, TIERS, TOPIC, SeriesKind, end_of

QUERY_STEPS_S = (5, 10, 30, 60, 120, 300, 600, 1_800, 3_600, 7_200)
SUMMED = frozenset({*TOPIC.columns, "requests", "lag_mean"})
"""The series of all nodes are added up. Of the others, the highest value is shown."""
MISSING_SHARE = 0.05
"""A point is partial if more than this share of one node's step was not recorded."""


def step_for(start_s: int, end_s: int) -> int:
    """Return the finest step that divides a range into at most POINTS_MAX points. Raises ValueError."""
    if end_s <= start_s:
        raise ValueError("start must be before end, and in the past")
    for step_s in QUERY_STEPS_S:
        if end_s - start_s <= step_s * POINTS_MAX:
            return step_s
    raise ValueError(f"the range has more than {QUERY_STEPS_S[-1] * POINTS_MAX // 86_400} days")


# --- one node's series ------------------------------------------------------------------------------------------------


class _Points:
    """Distributes frames over the steps of a query."""

    def __init__(self, request: ReadSeriesRequest) -> None:
        kind = KINDS[request.kind]
        self._request, self._is_peak = request, [column in kind.peaks for column in kind.columns]
        self._rows: dict[int, list[tuple[Sequence[float], float]]] = {}  # the values in each step, with their weights
        self._covered: dict[int, tuple[float, int]] = {}
        self._rankings: Rankings = {}
        self._resolution_s = 0

    def add(self, frame: Frame, values: Sequence[float], step_s: int, end_s: int, covered_s: float) -> None:
        """Add the part of a frame before ``end_s``, of which ``covered_s`` seconds were recorded."""
        request, start_s = self._request, frame.start_s
        first = max(0, (start_s - request.start_s) // request.step_s)
        for index in range(first, min(request.count, -((request.start_s - end_s) // request.step_s))):
            begin_s = request.start_s + index * request.step_s
            weight = covered_s * (min(end_s, begin_s + request.step_s) - max(start_s, begin_s)) / (end_s - start_s)
            self._rows.setdefault(index, []).append((values, weight))
            self._covered[index] = self._covered.get(index, (0.0, 0))[0] + weight, frame.members
        self._resolution_s = max(self._resolution_s, step_s)
        add_rankings(self._rankings, rankings_in(frame.note))

    def _combined(self, rows: Sequence[tuple[Sequence[float], float]]) -> tuple[float, ...]:
        if len(rows) == 1:
            return tuple(rows[0][0])
        combined = Combined(self._is_peak)
        for values, weight in rows:
            combined.add(values, weight)
        return combined.values()

    def series(self, origin: BrokerId) -> RecordedSeries:
        points = {index: Point(*self._covered[index], self._combined(rows)) for index, rows in self._rows.items()}
        return RecordedSeries(origin, points, self._resolution_s, self._rankings)


def _frames(
    store: HistoryStore, request: ReadSeriesRequest, origin: BrokerId, step_s: int, start_s: int, end_s: int
) -> Iterator[tuple[Frame, Sequence[float]]]:
    """Yield the frames of one tier that overlap a range, each with the values of the requested row."""
    kind, key = KINDS[request.kind], key_of(request.name)
    names = store.names(kind.name, step_s, origin)
    for name, after in zip(names, [*names[1:], None], strict=False):
        # After a step back of the clock, the next file does not bound this one.
        until_s = min(after.start_s + step_s, end_of(name)) if after and after.start_s > name.start_s else end_of(name)
        if name.start_s < end_s and start_s < until_s:
            values = kind.absent
            for frame in store.frames(name, key):
                if (at := find_row(frame.rows, key, kind.row.size)) is not None:
                    values = kind.row.unpack_from(frame.rows, at)[1:]
                if start_s < frame.start_s + step_s and frame.start_s < end_s:
                    yield frame, values


def read_origin(store: HistoryStore, request: ReadSeriesRequest, origin: BrokerId) -> RecordedSeries:
    """Return what one node has recorded. Blocks.

    The coarsest tier that is as fine as the query comes first. Finer tiers have what is not rolled up yet, and coarser
    ones what is older than its files. So a gap stays a gap for as long as a fine tier knows it.
    """
    points, end_s = _Points(request), request.start_s + request.count * request.step_s
    steps_s = [tier.step_s for tier in TIERS]
    finer = [step_s for step_s in steps_s if step_s <= request.step_s] or steps_s[:1]
    done_s, oldest_s = request.start_s, end_s
    for step_s in reversed(finer):
        for frame, values in _frames(store, request, origin, step_s, done_s, end_s):
            points.add(frame, values, step_s, frame.start_s + step_s, frame.covered_s)
            done_s = max(done_s, frame.start_s + step_s)
    for step_s in steps_s:
        if step_s not in finer and request.start_s < oldest_s:
            for frame, values in _frames(store, request, origin, step_s, request.start_s, min(oldest_s, end_s)):
                until_s = min(frame.start_s + step_s, oldest_s)
                if (covered_s := frame.covered_s - (frame.start_s + step_s - until_s)) > 0:
                    points.add(frame, values, step_s, until_s, covered_s)
        starts = [name.start_s for name in store.names(request.kind, step_s, origin)]
        oldest_s = min(starts if step_s == steps_s[0] and starts else [oldest_s, *starts])
    return points.series(origin)


def read_series(store: HistoryStore, request: ReadSeriesRequest) -> tuple[RecordedSeries, ...]:
    """Return the series of each node that the store has. Blocks."""
    origins = sorted({origin for tier in TIERS for origin in store.origins(request.kind, tier.step_s)})
    return tuple(read_origin(store, request, origin) for origin in origins if request.origin in (None, origin))


# --- all nodes' series ------------------------------------------------------------------------------------------------


class MergedSeries(NamedTuple):
    """The result of a query. An unknown value is None.

    ``partial`` says for each step whether a node has not recorded it, and ``lag_partial`` whether the lag of a group or
    partition was unknown.
    """

    series: dict[str, list[float | None]]
    partial: list[bool]
    lag_partial: list[bool]
    resolution_s: int
    rankings: Rankings


def _merged_values(kind: SeriesKind, points: Sequence[Point]) -> dict[str, float | None]:
    longest_s = max((point.covered_s for point in points), default=0.0)
    merged: dict[str, float | None] = {}
    for column, name in enumerate(kind.columns):
        known = [(it.values[column], it.covered_s) for it in points if not math.isnan(it.values[column])]
        if not known:
            merged[name] = None
        elif name in SUMMED:
            merged[name] = sum(value * covered_s for value, covered_s in known) / longest_s
        else:
            merged[name] = max(known)[0]
    if kind is NODE and (mean := merged.pop("lag_mean")) is not None:
        # The sum of the nodes' peaks would count a group twice whose coordinator has moved within the step.
        merged["lag"] = max(mean, merged["lag"] or 0)
    return merged


def merge_series(request: ReadSeriesRequest, end_s: int, found: Iterable[RecordedSeries]) -> MergedSeries:
    """Combine the series of all nodes up to ``end_s``. Of several copies of a point, the most complete one counts."""
    kind, steps = KINDS[request.kind], [dict[BrokerId, Point]() for _ in range(request.count)]
    merged = MergedSeries({}, [], [], request.step_s, {})
    for each in found:
        add_rankings(merged.rankings, each.rankings)
        for index, point in each.points.items():
            if (known := steps[index].get(each.origin)) is None or point.covered_s > known.covered_s:
                steps[index][each.origin] = point
                if each.resolution_s > merged.resolution_s:
                    merged = merged._replace(resolution_s=each.resolution_s)
    for index, by_origin in enumerate(steps):
        points = list(by_origin.values())
        values = _merged_values(kind, points)
        due_s = min(request.step_s, end_s - request.start_s - index * request.step_s)
        nodes = 1 if request.origin is not None else min((point.members for point in points), default=0)
        missing = nodes - sum(min(1.0, point.covered_s / due_s) for point in points)
        # One node records a group, so others that are missing do not matter.
        merged.partial.append(bool(points) and kind.name != "group" and missing > MISSING_SHARE)
        merged.lag_partial.append(bool(values.pop("lag_unknown", None)))
        for name, value in values.items():
            merged.series.setdefault(name, []).append(None if value is None else round(value, 3))
    return merged
