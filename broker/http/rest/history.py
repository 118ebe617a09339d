"""The figures of the last 15 minutes, which each node remembers, summed over all nodes."""

from collections.abc import Iterable
from typing import Annotated

import msgspec

from ottla.log.model import BrokerId
from ottla.protocol.nodes import HistoryRequest, HistoryResponse

from .all_nodes import ask_all
from .answers import Unanswered
from .door import RestContext

STEPS_A_MINUTE = 12
HIGHEST = frozenset({"produce_p99_ms", "cpu", "under_replicated"})
"""Of these, the highest value of all nodes is shown. All others are summed."""


class HistoryQuery(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """``topic`` or ``node`` have their own figures."""

    minutes: Annotated[int, msgspec.Meta(ge=1, le=15)] = 15
    topic: str = ""
    node: BrokerId | None = None


class Figures(msgspec.Struct, kw_only=True):
    """Each of ``series`` has a value for every ``step_s`` seconds, the newest last. Null: it is not known.

    bytes_in, records_in, bytes_out and requests are a second. cpu counts processor cores. Nodes know the lag while
    somebody looks at the console or the metrics. A topic that is not one of the 200 busiest has no series.
    """

    step_s: float
    series: dict[str, list[float | None]]
    unanswered: list[Unanswered]


async def show_history(door: RestContext, query: HistoryQuery) -> Figures:
    """Return the figures of the last minutes: of the cluster, a node or a topic."""
    asked = HistoryRequest(query.topic, query.minutes * STEPS_A_MINUTE)
    answers, silent = await ask_all(door, asked, HistoryResponse, query.node)
    of_nodes = [answer.series for answer in answers.values()]
    names = dict.fromkeys(name for series in of_nodes for name in series)
    return Figures(
        step_s=next((answer.step_s for answer in answers.values()), 0.0),
        series={name: _merged(name, [series[name] for series in of_nodes if name in series]) for name in names},
        unanswered=silent,
    )


def _merged(name: str, series: Iterable[list[float | None]]) -> list[float | None]:
    merge = max if name in HIGHEST else sum
    merged: list[float | None] = []
    for values in zip(*series, strict=True):
        known = [value for value in values if value is not None]
        merged.append(round(merge(known), 3) if known else None)
    return merged
