"""What the pipelines compute from whole lists of records. This uses no code of Ottla."""

from collections import Counter, defaultdict
from collections.abc import Iterable
from typing import Any, NamedTuple

from .programs import JOINS, KEYS, TABLES, TOTALS_MS, Pipeline

NEVER, FOREVER = -(1 << 62), 1 << 62


class Input(NamedTuple):
    """A record of an input topic. Its event time is unique, and at most the disorder before ``written_ms``."""

    id: int
    time_ms: int
    written_ms: int
    topic: str
    key: str
    amount: int | None  # None in a tombstone
    partition: int = 0
    offset: int = 0

    @property
    def payee(self) -> str:
        """Each payee has one key, so that its records keep their order."""
        return KEYS[KEYS.index(self.key) - 1]

    @property
    def value(self) -> dict[str, Any] | None:
        fields = {"id": self.id, "amount": self.amount, "payee": self.payee, "discount": 1 + self.id % 20}
        return None if self.amount is None else fields


class Result(NamedTuple):
    """A final result. It depends on records from ``begin_ms`` on, and is due when the watermark is at ``end_ms``."""

    value: Any
    time_ms: int
    weight: int  # the number of its records
    begin_ms: int
    end_ms: int


Results = dict[tuple[Any, ...], Result]
"""By key, start and end of a window, or by the two ids of a join's result."""


def after_steps(pipeline: Pipeline, record: Input) -> Input | None:
    if pipeline.divisor and record.amount % pipeline.divisor == 0:
        return None
    return record._replace(key=KEYS[record.amount % len(KEYS)]) if pipeline.is_rekeyed else record


def aggregate(pipeline: Pipeline, rows: list[Input]) -> Any:
    known = {"ids": sorted(row.id for row in rows), "total": sum(row.amount for row in rows)}
    return {name: known[name] for name in pipeline.aggregates} or len(rows)


def versions(table: str, key: str, records: Iterable[Input]) -> list[Input]:
    """Return the records that change a key's row of a table."""
    records = [record for record in records if record.topic == TABLES[table]]
    if table == "odd-catalog":
        records = [record for record in records if record.amount is None or record.amount % 2]
    return [record for record in records if key == (record.payee if table == "payments-by-payee" else record.key)]


def final_results(pipeline: Pipeline, rows: Iterable[Input]) -> Results:
    by_key, found = defaultdict(list), {}
    for row in sorted(rows, key=lambda row: row.time_ms):
        by_key[row.key].append(row)
    for some in by_key.values():
        found |= _joined(pipeline, some) if pipeline.kind in JOINS else _windows(pipeline, some)
    return found


def _windows(pipeline: Pipeline, rows: list[Input]) -> Results:
    size_ms, is_session, spans = pipeline.size_ms, pipeline.kind == "session", []
    for row in rows:
        if is_session:
            start = spans.pop()[0] if spans and row.time_ms <= spans[-1][1] else row.time_ms
            spans.append((start, row.time_ms + size_ms))
        elif pipeline.kind == "sliding":
            spans.append((row.time_ms + 1 - size_ms, row.time_ms + 1))
        else:
            count, last = 2 if pipeline.kind == "hopping" else 1, row.time_ms // size_ms
            spans += [((last - back) * size_ms, (last - back + count) * size_ms) for back in range(count)]
    found = {}
    for start, end in sorted(set(spans)):
        members = [row for row in rows if start <= row.time_ms < end]
        reach = (start - size_ms, end + 1) if is_session else (start, end)
        found[rows[0].key, start, end] = Result(aggregate(pipeline, members), end - 1, len(members), *reach)
    return found


def _joined(pipeline: Pipeline, rows: list[Input]) -> Results:
    found, within_ms = {}, pipeline.size_ms
    for row in rows:
        is_left = row.topic == pipeline.inputs[0]
        partners = [each for each in rows if each.topic != row.topic and abs(each.time_ms - row.time_ms) <= within_ms]
        for partner in partners if is_left else ():
            # A pair is right whatever else was missed, and waits for no watermark.
            time_ms = max(row.time_ms, partner.time_ms)
            found[row.id, partner.id] = Result([row.id, partner.id], time_ms, 2, FOREVER, NEVER)
        if not partners and (pipeline.kind == "outer_join" or (pipeline.kind == "left_join" and is_left)):
            ids = (row.id, None) if is_left else (None, row.id)
            found[ids] = Result(list(ids), row.time_ms, 1, row.time_ms - within_ms, row.time_ms + within_ms + 1)
    return found


def totals(pipeline: Pipeline, results: Results) -> Results:
    """Return the windows that count the records in a pipeline's results."""
    sums = Counter()
    for result in results.values():
        sums[result.time_ms // TOTALS_MS * TOTALS_MS] += result.weight
    reach_ms = pipeline.size_ms * (2 if pipeline.kind == "hopping" else 1)
    return {
        ("all", start, end): Result({"records": count}, end - 1, count, start - reach_ms, end)
        for start, count in sums.items()
        for end in [start + TOTALS_MS]
    }
