"""The statuses of connectors and tasks, and the slots of workers, replayed from the status topic."""

import re
from collections.abc import Mapping
from typing import Any, NamedTuple

from ..secrets import hide, written_secrets
from ..tasks.supervisor import ConnectorStatus
from .groups import ConnectorTaskId

CONNECTOR, TASK, TOPIC, WORKER = "status-connector-", "status-task-", "status-topic-", "worker-"

_GROUP_MARGIN = re.compile(r"^ +\| ?")
"""The margin of the lines in the traceback of an exception group."""


class Status(NamedTuple):
    """The state of a connector or a task. ``waiting`` says what it waits for.

    ``trace`` is the last failure's traceback. ``failure`` is its message, and is kept until the task has recovered.
    """

    state: ConnectorStatus
    worker_id: str
    version: str | None = None
    trace: str | None = None
    waiting: str = ""
    failure: str = ""

    def without_secrets(self, settings: Mapping[str, str]) -> "Status":
        """Return this status with the literal secrets in ``settings`` masked. Old stored statuses may show them."""
        if not (self.trace or self.waiting or self.failure):
            return self
        secrets = [secret for name, value in settings.items() for secret in written_secrets(name, value)]
        trace, waiting, failure = (hide(text or "", secrets) for text in (self.trace, self.waiting, self.failure))
        return self._replace(trace=trace or self.trace, waiting=waiting, failure=failure)

    @property
    def summary(self) -> str:
        """The first line of the exception in ``trace``. Later lines are often only advice, as in libpq's errors."""
        lines = [_GROUP_MARGIN.sub("", line) for line in (self.trace or "").strip("\n").splitlines()]
        last_frame = max((number for number, line in enumerate(lines) if line.startswith('  File "')), default=-1)
        return next((line for line in lines[last_frame + 1 :] if line and not line[0].isspace()), "")

    @property
    def advice(self) -> list[str]:
        """The lines after the summary, if the error is a message without a traceback."""
        trace = (self.trace or "").strip("\n")
        return [] if '  File "' in trace else trace.splitlines()[1:]


class Claim(NamedTuple):
    """The slots that a worker has reported as its own, and when. A slot is a partition of the work topic.

    The claim of a crashed worker stays in the status topic, so for each slot the latest claim counts.
    """

    time_ms: int
    slots: frozenset[int]


class Statuses:
    """The statuses that all workers have reported. ``replay`` is the only method that changes them.

    ``owners`` has the worker of each slot: the last one that has claimed it.
    """

    def __init__(self) -> None:
        self.connectors: dict[str, Status] = {}
        self.tasks: dict[ConnectorTaskId, Status] = {}
        self.topics: dict[str, set[str]] = {}
        self.claims: dict[str, Claim] = {}
        self.owners: dict[int, str] = {}

    def replay(self, key: str, value: Any, offset: int) -> None:
        if key.startswith(CONNECTOR):
            _put(self.connectors, key.removeprefix(CONNECTOR), value)
        elif key.startswith(TASK):
            name, _, number = key.removeprefix(TASK).rpartition("-")
            _put(self.tasks, (name, int(number)), value)
        elif key.startswith(TOPIC):
            topic, _, name = key.removeprefix(TOPIC).partition(":connector-")
            topics = self.topics.setdefault(name, set())
            (topics.discard if value is None else topics.add)(topic)
            if not topics:
                del self.topics[name]
        elif key.startswith(WORKER):
            worker = key.removeprefix(WORKER)
            self.claims.pop(worker, None)
            if value is not None:
                self.claims[worker] = Claim(value["time_ms"], frozenset(value["slots"]))
            in_order = sorted(self.claims, key=lambda name: self.claims[name].time_ms)
            self.owners = {slot: name for name in in_order for slot in self.claims[name].slots}

    def present(self, status: Status) -> Status:
        """Return ``status``, as UNASSIGNED if its worker owns no slots any more. PAUSED and STOPPED are kept."""
        is_suspended = status.state in (ConnectorStatus.PAUSED, ConnectorStatus.STOPPED)
        if is_suspended or status.worker_id in self.owners.values():
            return status
        return status._replace(state=ConnectorStatus.UNASSIGNED, waiting="")


def _put(statuses: dict[Any, Status], key: Any, value: Any) -> None:
    if value is None:
        statuses.pop(key, None)
    else:
        version, trace = value.get("version"), value.get("trace")
        statuses[key] = Status(
            ConnectorStatus(value["state"]),
            value["worker_id"],
            version,
            trace,
            value.get("waiting", ""),
            value.get("failure", ""),
        )


def status_record(key: str, status: Status | None) -> tuple[str, Any]:
    """Return the record for a status, or its tombstone."""
    if status is None:
        return key, None
    state, worker_id, version, trace, waiting, failure = status
    value = {"state": state, "trace": trace, "worker_id": worker_id, "generation": 0, "version": version}
    return key, value | {name: text for name, text in (("waiting", waiting), ("failure", failure)) if text}


def topic_record(task: ConnectorTaskId, topic: str, time_ms: int) -> tuple[str, Any]:
    """Return the record that reports a topic which a task uses."""
    about = {"name": topic, "connector": task[0], "task": task[1], "discoverTimestamp": time_ms}
    return f"{TOPIC}{topic}:connector-{task[0]}", {"topic": about}
