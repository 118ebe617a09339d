"""The jobs that all programs of bench_streams do. They run in environments of their own, without this project."""

import json
import os
from typing import Any, NamedTuple

JOINS = "join", "lookup"
WINDOWS = "tumbling", "hopping", "sliding"
LONG_WINDOW_S = 60
"""The size of hopping windows, which begin every WINDOW_S, and of sliding ones."""
WINDOW_S = 10
PER_WINDOW = 10
"""The number of records of each key in a window."""


class Job(NamedTuple):
    """``what`` is "map", "count" or in JOINS or WINDOWS. ``kafka`` and ``ottla`` have addresses of the cluster."""

    what: str
    name: str
    source: str
    target: str
    kafka: str
    ottla: str
    directory: str
    commit_s: float = 1.0  # that of ottla.streams under the same load

    @property
    def other(self) -> str:
        """The second input of a join."""
        return f"{self.source}-other"


def given() -> Job:
    """Return the job that the benchmark has passed to this process."""
    return Job(**json.loads(os.environ["BENCHMARK_JOB"]))


def paid(order: dict[str, Any], payment: dict[str, Any]) -> dict[str, Any]:
    return {"id": order["id"], "user": order["user"], "paid": payment["amount"]}


def billed(order: dict[str, Any], user: dict[str, Any]) -> float:
    return order["price"] * user["share"]


def changed(order: dict[str, Any]) -> dict[str, Any]:
    """Return an order as the map job changes it."""
    return {"id": order["id"], "user": order["user"], "total": order["price"] * order["count"], "note": order["note"]}
