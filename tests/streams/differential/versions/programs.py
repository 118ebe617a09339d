"""The releases of a random application as plain data, and the changes from one to the next."""

from dataclasses import dataclass, replace
from random import Random

STREAMS = ("orders", "payments")
TOPICS = (*STREAMS, "catalog")
"""A subtopology is named after its first topic in the alphabet, so a join with the catalog renames it."""
TABLES = {"catalog": "catalog", "payments": "payments", "odd-catalog": "catalog", "payments-by-payee": "payments"}
"""The topic of each table. The last two are behind a filter and behind ``key_by``."""
KEYS = ("k0", "k1", "k2", "k3", "k4")
WINDOWS = ("tumbling", "hopping", "session", "sliding")
JOINS = ("join", "left_join", "outer_join")
AGGREGATES = ((), ("ids",), ("ids", "total"))
"""Without any aggregate, a store is a ``count``, whose repartition topic has no values and no order."""
SIZES_MS = (1_000, 3_000, 6_000)
GRACES_MS = (0, 2_000)
TOTALS_MS = 4_000
PIPELINES_MAX = 3


@dataclass(frozen=True)
class Pipeline:
    """Inputs, steps without state, one operator, and an output topic, by which later releases identify it."""

    output: str
    kind: str  # "lookup", "running", or one of WINDOWS or JOINS
    name: str  # of its store or join
    inputs: tuple[str, ...]
    divisor: int = 0  # a filter drops the amounts that are its multiples
    is_rekeyed: bool = False
    is_repartitioned: bool = False  # with its own keys
    aggregates: tuple[str, ...] = ()
    size_ms: int = 0
    grace_ms: int = 0
    has_changes: bool = False
    has_totals: bool = False  # a further window over its results, behind another key_by
    table: str = ""

    @property
    def meaning(self) -> tuple[object, ...]:
        """What cannot change while the store continues."""
        return self.aggregates, self.size_ms

    @property
    def has_repartition_topic(self) -> bool:
        return self.is_rekeyed or self.is_repartitioned or (self.kind == "running" and len(self.inputs) > 1)

    def __repr__(self) -> str:
        return f"({', '.join(f'{name}={value}' for name, value in vars(self).items() if value)})"


@dataclass(frozen=True)
class Release:
    pipelines: tuple[Pipeline, ...]
    has_discount: bool = False  # whether the class of the tables has this field, which the topics always have

    @property
    def streams(self) -> list[str]:
        return sorted({"orders"}.union(*(pipeline.inputs for pipeline in self.pipelines)))

    @property
    def tables(self) -> list[str]:
        return sorted({pipeline.table for pipeline in self.pipelines if pipeline.table})

    @property
    def topics(self) -> list[str]:
        return sorted({*self.streams, *(TABLES[table] for table in self.tables)})


class Developer:
    """Writes the releases of one application."""

    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self._names = 0

    def first(self) -> Release:
        pipelines = tuple(self._pipeline() for _ in range(self._rng.choice((0, 1, 1, 1, 2, 2))))
        return Release(pipelines)

    def next(self, earlier: list[Release]) -> Release:
        """Return a changed release, or an earlier one."""
        rng, release = self._rng, earlier[-1]
        if len(earlier) > 1 and rng.random() < 0.35:
            return rng.choice((earlier[-2], rng.choice(earlier[:-1])))
        if release.tables and rng.random() < 0.4:
            release = replace(release, has_discount=not release.has_discount)
        pipelines = list(release.pipelines)
        for _ in range(rng.choice((1, 1, 2))):
            choice = rng.random()
            if not pipelines or (choice < 0.2 and len(pipelines) < PIPELINES_MAX):
                pipelines.append(self._pipeline())
            elif choice < 0.4:
                pipelines.remove(rng.choice(pipelines))
            else:
                index = rng.randrange(len(pipelines))
                pipelines[index] = self._changed(pipelines[index])
        return replace(release, pipelines=tuple(pipelines))

    def _name(self) -> str:
        self._names += 1
        return f"s{self._names}"

    def _pipeline(self) -> Pipeline:
        rng, name = self._rng, self._name()
        kind = rng.choice(("lookup", "lookup", "running", "running", "tumbling", *WINDOWS, *rng.sample(JOINS, 2)))
        inputs = (rng.choice(("orders", *STREAMS)),)
        pipeline = Pipeline(f"out-{name}", kind, name, inputs, rng.choice((0, 0, 3)), rng.random() < 0.5)
        if kind == "lookup":
            return replace(pipeline, inputs=("orders",), table=rng.choice(("catalog", *TABLES)))
        if kind == "running":
            return replace(pipeline, aggregates=rng.choice(AGGREGATES))
        pipeline = replace(pipeline, size_ms=rng.choice(SIZES_MS), has_totals=kind != "session" and rng.random() < 0.25)
        if kind in JOINS:
            return replace(pipeline, inputs=STREAMS)
        has_changes = kind in ("tumbling", "hopping") and rng.random() < 0.4
        return replace(
            pipeline, aggregates=rng.choice(AGGREGATES), grace_ms=rng.choice(GRACES_MS), has_changes=has_changes
        )

    def _changed(self, old: Pipeline) -> Pipeline:
        def other(field: str, values: tuple[object, ...]) -> dict[str, object]:
            return {field: self._rng.choice([each for each in values if each != getattr(old, field)])}

        renamed = {"name": self._name()}
        perhaps_renamed = self._rng.choice((renamed, {}))
        rekeyed = renamed | {"is_rekeyed": not old.is_rekeyed, "is_repartitioned": False}
        changes = [renamed, other("divisor", (0, 3, 4)), rekeyed]
        if not old.is_rekeyed:
            changes.append({"is_repartitioned": not old.is_repartitioned})
        if old.kind == "lookup":
            changes += [other("table", tuple(TABLES))] * 3
        if old.kind in ("running", *WINDOWS):
            changes += [perhaps_renamed | other("aggregates", AGGREGATES)] * 2
        if old.kind == "running" and old.is_rekeyed:
            changes += [other("inputs", (STREAMS[:1], STREAMS))] * 2
        if old.kind in WINDOWS:
            changes.append(perhaps_renamed | other("grace_ms", GRACES_MS))
        if old.size_ms:  # the model does not know which records a join or a sliding window has deleted
            changes.append(
                (renamed if old.kind in (*JOINS, "sliding") else perhaps_renamed) | other("size_ms", SIZES_MS)
            )
        if old.size_ms and old.kind != "session":
            changes.append({"has_totals": not old.has_totals})
        return replace(old, **self._rng.choice(changes))
