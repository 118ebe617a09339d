"""Makes the entry of a worker for the roster."""

import socket
from collections import Counter
from collections.abc import Iterable

from ottla.client import GroupConsumer

from ..engine import Engine
from ..graph import Graph
from ..state.engine import TransactionalEngine
from .entries import FORMAT, LOADING, RUNNING, STANDBY, TaskEntry, WorkerEntry, reachable, this_network
from .programs import program_of


class Description:
    """A worker's description of itself."""

    def __init__(self, graph: Graph, worker: str, consumer: GroupConsumer[bytes, bytes], address: str | None) -> None:
        self._graph = graph
        self._worker = worker
        self._consumer = consumer
        self._address = None if address is None else reachable(address)
        self._host, self._network = socket.gethostname(), this_network()
        self._program = program_of(graph)

    def entry(
        self, engine: Engine | TransactionalEngine, standbys: Iterable[tuple[str, int]] = (), *, has_tls: bool = False
    ) -> WorkerEntry:
        """Return the present entry. ``standbys`` are the tasks of which this worker has a copy."""
        lags: Counter[tuple[str, int]] = Counter()
        known = self._consumer.lag()
        for place in self._consumer.assignment:
            lags[self._graph.unit_of(place.topic), place.partition] += known.get(place) or 0
        tasks = [TaskEntry(*task, _state(engine, task), lag) for task, lag in sorted(lags.items())]
        tasks += [TaskEntry(*task, STANDBY, 0) for task in sorted(standbys)]
        return WorkerEntry(
            self._graph.app,
            self._worker,
            self._consumer.member_id,
            self._host,
            self._network,
            self._address,
            tuple(tasks),
            self._program,
            has_tls,
            FORMAT,
        )


def _state(engine: Engine | TransactionalEngine, place: tuple[str, int]) -> str:
    if not isinstance(engine, TransactionalEngine):
        return RUNNING
    task = engine.tasks.get(place)
    return RUNNING if task is not None and task.is_loaded else LOADING
