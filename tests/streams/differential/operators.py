"""The operators of the random programs. ``build`` adds one to an application, and ``compute`` is its definition.

The definitions work on whole lists, know nothing of watermarks, and use no code of Ottla.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import suppress
from copy import deepcopy
from dataclasses import dataclass
from datetime import datetime, time, timedelta
from functools import reduce
from typing import Any, NamedTuple
from zoneinfo import ZoneInfo

from ottla import streams
from ottla.streams import App, Record, Stream

from . import functions
from .functions import Event

ZONE = "Asia/Kathmandu"


class Row(NamedTuple):
    time_ms: int
    key: str
    value: Any


def by_key(rows: list[Row]) -> dict[str, list[Row]]:
    found = defaultdict(list)
    for row in rows:
        found[row.key].append(row)
    return found


def in_ms(count: int) -> timedelta:
    return timedelta(milliseconds=count)


# --- without state ---------------------------------------------------------------------------------------------------


@dataclass
class Stateless:
    kind: str
    KINDS = ("map", "async", "filter", "flat_map", "failing", "branch", "diamond")

    def build(self, stream: Stream) -> Stream:
        match self.kind:
            case "map":
                return stream.map(functions.tagged)
            case "async":
                return stream.map(functions.tagged_slowly, concurrency=3)
            case "filter":
                return stream.filter(lambda given: given.number % 4)
            case "flat_map":
                return stream.flat_map(functions.split)
            case "failing":  # behind a store, the record would be undone there, too
                return stream.map(functions.failing, on_error="skip")
            case "branch":
                stream.for_each(functions.tagged)
                return stream
        odd = stream.filter(lambda given: given.number % 2).map(functions.tagged)
        return odd.merge(stream.filter(lambda given: not given.number % 2))

    def compute(self, rows: list[Row]) -> list[Row]:
        return [row._replace(value=value) for row in rows for value in self._results(deepcopy(row.value))]

    def _results(self, given: Event) -> list[Event]:
        if self.kind in ("map", "async") or (self.kind == "diamond" and given.number % 2):
            return [functions.tagged(given)]
        if self.kind == "flat_map":
            return functions.split(given)
        divisor = {"filter": 4, "failing": 5}.get(self.kind)
        return [given] if divisor is None or given.number % divisor else []


# --- aggregates ------------------------------------------------------------------------------------------------------


@dataclass
class Fold:
    kind: str
    COMMUTATIVE = ("count", "figures", "tally")
    KINDS = (*COMMUTATIVE, "sequence", "reduce")

    def build(self, target: Any, name: str, **options: Any) -> Any:
        match self.kind:
            case "count":
                return target.count(name, **options)
            case "reduce":
                return target.reduce(name, functions.add_in_place, value=Event, **options)
            case "tally":
                merging = {} if isinstance(target, Stream) else {"merge": functions.merge_tallies}
                return target.aggregate(name, dict, functions.tally, **merging, **options)
            case "figures":
                total, users = streams.Sum("amount"), streams.Distinct(lambda given: (given.user, given.when))
                return target.agg(name, total=total, newest=streams.Max("when"), users=users, **options)
        first, last = streams.First("user"), streams.Last("tags")
        return target.agg(name, first=first, last=last, all=streams.Collect("blob"), **options)

    def of(self, rows: list[Row]) -> Any:
        events = deepcopy([row.value for row in rows])
        match self.kind:
            case "count":
                return len(events)
            case "reduce":
                return reduce(functions.add_in_place, events)
            case "tally":
                return reduce(functions.tally, events, {})
            case "figures":
                users = len({(each.user, each.when) for each in events})
                return {"total": sum(e.amount for e in events), "newest": max(e.when for e in events), "users": users}
        return {"first": events[0].user, "last": events[-1].tags, "all": [each.blob for each in events]}


@dataclass
class Running:
    fold: Fold
    ttl_ms: int

    def build(self, app: App, stream: Stream, name: str) -> Stream:
        return self.fold.build(stream, name, **({"ttl": in_ms(self.ttl_ms)} if self.ttl_ms else {}))

    def compute(self, rows: list[Row]) -> list[Row]:
        found, seen = [], defaultdict(list)
        for row in rows:
            if self.ttl_ms and seen[row.key] and row.time_ms >= seen[row.key][-1].time_ms + self.ttl_ms:
                seen[row.key].clear()
            seen[row.key].append(row)
            found.append(row._replace(value=self.fold.of(seen[row.key])))
        return found


@dataclass
class Booking:
    def build(self, app: App, stream: Stream, name: str) -> Stream:
        def handle(record: Record, balances: Any) -> Iterator[Any]:
            yield functions.book(record.key, record.value, balances)

        return stream.process(handle, app.store(name, key=str, value=dict), on_error="skip")

    def compute(self, rows: list[Row]) -> list[Row]:
        found, balances = [], {}
        for row in rows:
            with suppress(ValueError):
                changed = deepcopy(balances)
                found.append(row._replace(value=deepcopy(functions.book(row.key, row.value, changed))))
                balances = changed
        return found


@dataclass
class Alarm:
    """Reports the numbers of a key when it has been silent for ``after_ms``, up to ``times`` times in a row."""

    after_ms: int
    times: int

    def build(self, app: App, stream: Stream, name: str) -> Stream:
        def handle(record: Record, state: Any) -> Iterator[Any]:
            state[record.key] = [0, [*state.get(record.key, [0, []])[1], record.value.number]]
            yield record.at(in_ms(self.after_ms))

        def on_time(record: Record, state: Any) -> Iterator[Any]:
            state[record.key][0] += 1
            yield [*state[record.key], record.value.amount]
            if state[record.key][0] < self.times:
                yield record.at(in_ms(self.after_ms))

        return stream.process(handle, app.store(name, key=str, value=list), on_time=on_time)

    def compute(self, rows: list[Row]) -> list[Row]:
        found = []
        for key, some in by_key(rows).items():
            for index, row in enumerate(some):
                numbers = [each.value.number for each in some[: index + 1]]
                for count in range(1, self.times + 1):
                    due_ms = row.time_ms + count * self.after_ms
                    if row is some[-1] or due_ms <= some[index + 1].time_ms:
                        found.append(Row(due_ms, key, [count, numbers, row.value.amount]))
        return sorted(found, key=lambda row: row.time_ms)


# --- windows ---------------------------------------------------------------------------------------------------------


@dataclass
class Window:
    kind: str
    size_ms: int
    grace_ms: int
    fold: Fold
    changes: bool = False
    KINDS = ("tumbling", "hopping", "calendar", "session", "sliding", "counted")

    def build(self, app: App, stream: Stream, name: str) -> Stream:
        size, grace = in_ms(self.size_ms), in_ms(self.grace_ms)
        kinds: dict[str, Callable[[], Any]] = {
            "tumbling": lambda: streams.tumbling(size, grace=grace),
            "hopping": lambda: streams.hopping(3 * size, every=size, grace=grace),
            "calendar": lambda: streams.calendar("day", tz=ZONE, grace=grace),
            "session": lambda: streams.session(gap=size, grace=grace),
            "sliding": lambda: streams.sliding(size, grace=grace),
            "counted": lambda: streams.tumbling(records=3),
        }
        results = self.fold.build(stream.window(kinds[self.kind]()), name)
        return results.changes() if self.changes else results.final()

    def compute(self, rows: list[Row]) -> list[Row]:
        found = []
        for key, some in by_key(rows).items():
            for last_ms, members in self._windows(some):
                if self.changes:
                    counts = range(1, len(members) + 1)
                    found += [Row(members[n - 1].time_ms, key, self.fold.of(members[:n])) for n in counts]
                else:
                    found.append(Row(last_ms, key, self.fold.of(members)))
        return sorted(found, key=lambda row: row.time_ms)

    def _windows(self, rows: list[Row]) -> list[tuple[int, list[Row]]]:
        """Return the last millisecond and the records of each window of one key."""
        size_ms, times = self.size_ms, sorted({row.time_ms for row in rows})
        match self.kind:
            case "counted":
                groups = [rows[begin : begin + 3] for begin in range(0, len(rows) - 2, 3)]
                return [(max(row.time_ms for row in group), group) for group in groups]
            case "sliding":
                spans = [(moment + 1 - size_ms, moment + 1) for moment in times]
            case "session":
                begins = [
                    each for each, before in zip(times, [-size_ms, *times], strict=False) if each - before > size_ms
                ]
                lasts = [max(each for each in times if each < begin) for begin in [*begins[1:], 1 << 62]]
                spans = [(begin, last + size_ms) for begin, last in zip(begins, lasts, strict=True)]
            case "calendar":
                days = {datetime.fromtimestamp(each // 1000, ZoneInfo(ZONE)).date() for each in times}
                spans = [(_midnight_ms(day), _midnight_ms(day + timedelta(1))) for day in days]
            case _:
                count = 3 if self.kind == "hopping" else 1
                starts = {(each // size_ms - back) * size_ms for each in times for back in range(count)}
                spans = [(start, start + count * size_ms) for start in starts]
        return [(end - 1, [row for row in rows if begin <= row.time_ms < end]) for begin, end in sorted(spans)]


def _midnight_ms(day: Any) -> int:
    return int(datetime.combine(day, time(), ZoneInfo(ZONE)).timestamp()) * 1000


# --- joins -----------------------------------------------------------------------------------------------------------


@dataclass
class StreamJoin:
    kind: str
    within_ms: int
    KINDS = ("join", "left_join", "outer_join")

    def build(self, left: Stream, right: Stream, name: str) -> Stream:
        return getattr(left, self.kind)(right, functions.pair, within=in_ms(self.within_ms), grace=0, name=name)

    def compute(self, left: list[Row], right: list[Row]) -> list[Row]:
        def fit(one: Row, other: Row) -> bool:
            return one.key == other.key and abs(one.time_ms - other.time_ms) <= self.within_ms

        pairs: list[tuple[Any, Any]] = [(one, other) for one in left for other in right if fit(one, other)]
        if self.kind != "join":
            pairs += [(one, None) for one in left if not any(fit(one, other) for other in right)]
        if self.kind == "outer_join":
            pairs += [(None, other) for other in right if not any(fit(one, other) for one in left)]
        found = []
        for sides in pairs:
            newest = max((side for side in sides if side), key=lambda side: side.time_ms)
            found.append(newest._replace(value=functions.pair(*(side and deepcopy(side.value) for side in sides))))
        return sorted(found, key=lambda row: row.time_ms)


@dataclass
class TableJoin:
    """Joins with a table of the right side, in which a multiple of seven removes its key."""

    kind: str
    has_history: bool
    KINDS = ("join", "left_join", "tables")

    def build(self, left: Stream, right: Stream, name: str) -> Stream:
        values = right.map(lambda given: given if given.number % 7 else None)
        table = values.table(f"{name}-table", value=Event, history="3d" if self.has_history else None)
        if self.kind == "tables":
            return left.table(f"{name}-first").join(table, functions.pair).changes()
        return getattr(left, self.kind)(table, functions.pair, name=name)

    def compute(self, left: list[Row], right: list[Row]) -> list[Row]:
        found, tables, joined = [], ({}, {}), {}
        sides = sorted([(row, 1) for row in right] + [(row, 0) for row in left], key=lambda each: each[0].time_ms)
        for row, side in sides:
            tables[side][row.key] = None if side and not row.value.number % 7 else row.value
            one, other = (deepcopy(table.get(row.key)) for table in tables)
            value = functions.pair(one, other) if one and (other or self.kind == "left_join") else None
            if (value != joined.get(row.key)) if self.kind == "tables" else (value and not side):
                found.append(row._replace(value=value))
            joined[row.key] = value
        return found


@dataclass
class Regrouping:
    """Sums the newest values of the keys by another key. Only the last result of each group is compared."""

    def build(self, app: App, stream: Stream, name: str) -> Stream:
        groups = stream.table(f"{name}-table").group_by(lambda given: f"g{given.number % 3}", key=str)
        return groups.agg(name, n=streams.Count(), total=streams.Sum("number")).changes()

    def compute(self, rows: list[Row]) -> list[Row]:
        newest = [some[-1].value for some in by_key(rows).values()]
        groups = by_key([Row(0, f"g{each.number % 3}", each.number) for each in newest])
        return [Row(0, key, {"n": len(some), "total": sum(row.value for row in some)}) for key, some in groups.items()]
