"""The jobs that all programs of bench_streams do. They run in environments of their own, without this project."""

import json
import os
from typing import Any, NamedTuple

JOINS = "join", "lookup"
WINDOW_S = 10
PER_WINDOW = 10
"""The number of records of each key in a window."""


class Job(NamedTuple):
    """``what`` is "map", "count" or one of JOINS. ``kafka`` and ``ottla`` have addresses of the cluster."""

    what: str
    name: str
    source: str
    target: str
    kafka: str
    ottla: str
    directory: str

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
