"""Builds the application of a release.

Each result names the release that has emitted it. Each stream is also copied to the topic ``consumed``, so that the
model knows which release has read a record, even in a rolling deploy.
"""

from dataclasses import astuple, dataclass
from typing import Any

from ottla import streams
from ottla.streams import App, Stream, Table

from ..operators import in_ms
from .programs import JOINS, KEYS, TABLES, TOTALS_MS, Pipeline, Release

NAME = "shop"


@dataclass
class Item:
    id: int
    amount: int
    payee: str


@dataclass
class DiscountedItem(Item):
    discount: int = 0


class Builder:
    def __init__(self, release: Release, number: int, disorder_ms: int, **options: Any) -> None:
        self.app = App(NAME, **options)
        self._number = number
        self._streams = {
            topic: self.app.stream(topic, key=str, value=Item, disorder=in_ms(disorder_ms)) for topic in release.streams
        }
        row_type = DiscountedItem if release.has_discount else Item
        self._tables = {name: self._table(name, row_type) for name in release.tables}
        for stream in self._streams.values():
            self._emit(stream.map(lambda item: item.id), "consumed")
        for pipeline in release.pipelines:
            results = self._results(pipeline)
            self._emit(results, pipeline.output)
            if pipeline.has_totals:
                weights = results.map(_weight).key_by(lambda _: "all", key=str, value=int)
                windows = weights.window(streams.tumbling(in_ms(TOTALS_MS), grace=0))
                totals = windows.agg(f"{pipeline.name}-totals", records=streams.Sum())
                self._emit(totals.final(), f"{pipeline.output}-totals")

    def _emit(self, stream: Stream, topic: str) -> None:
        stream.map(lambda value: {"release": self._number, "value": value}).to(topic, key=str, value=dict)

    def _table(self, name: str, row_type: type) -> Table:
        if name == TABLES[name]:
            return self.app.table(name, key=str, value=row_type)
        rows = self.app.stream(TABLES[name], key=str, value=row_type)
        if name == "odd-catalog":
            return rows.filter(lambda row: row is None or row.amount % 2).table(name)
        return rows.key_by(lambda row: row.payee, key=str).table(name)

    def _input(self, pipeline: Pipeline, topic: str) -> Stream:
        stream = self._streams[topic]
        if pipeline.divisor:
            stream = stream.filter(lambda item: item.amount % pipeline.divisor)
        if pipeline.is_repartitioned:
            stream = stream.repartition()
        return stream.key_by(lambda item: KEYS[item.amount % len(KEYS)], key=str) if pipeline.is_rekeyed else stream

    def _results(self, pipeline: Pipeline) -> Stream:
        stream, *others = (self._input(pipeline, topic) for topic in pipeline.inputs)
        size, grace = in_ms(pipeline.size_ms), in_ms(pipeline.grace_ms)
        if pipeline.kind in JOINS:
            return getattr(stream, pipeline.kind)(others[0], _ids, within=size, grace=0, name=pipeline.name)
        match pipeline.kind:
            case "lookup":
                table = self._tables[pipeline.table]
                return stream.left_join(table, lambda _, row: row and astuple(row), name=pipeline.name)
            case "running":
                return _aggregated(stream.merge(*others) if others else stream, pipeline)
            case "tumbling":
                kind = streams.tumbling(size, grace=grace)
            case "hopping":
                kind = streams.hopping(2 * size, every=size, grace=grace)
            case "sliding":
                kind = streams.sliding(size, grace=grace)
            case _:
                kind = streams.session(gap=size, grace=grace)
        results = _aggregated(stream.window(kind), pipeline)
        if pipeline.has_changes:
            self._emit(results.changes(), f"{pipeline.output}-changes")
        return results.final()


def _aggregated(target: Any, pipeline: Pipeline) -> Any:
    known = {"ids": streams.Collect("id"), "total": streams.Sum("amount")}
    chosen = {name: known[name] for name in pipeline.aggregates}
    return target.agg(pipeline.name, **chosen) if chosen else target.count(pipeline.name)


def _ids(left: Item | None, right: Item | None) -> list[int | None]:
    return [side and side.id for side in (left, right)]


def _weight(result: Any) -> int:
    """Return the number of records in the result of a window or join."""
    if isinstance(result, list):
        return sum(each is not None for each in result)
    return result if isinstance(result, int) else len(result["ids"])
