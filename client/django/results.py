"""The results of tasks, which are stored as events in a topic with a key index. The events are a stored format.

An event is a JSON object, and its key is the task's id. ``state_of`` computes the result from the key's history.
Nobody overwrites a state, so an event that comes late or twice cannot set a finished task back.

    enqueued    by the sender, with the call. It may arrive after the others, as it goes to another topic than the job.
    started     by a worker, with the call. The worker does not wait for it, so a crash may lose it.
    succeeded, failed, postponed
                by that worker, which settles the job only once this is stored.
    dead        by any worker, with the call, for each dead letter. It ends a task whose last attempt had no outcome.

The events of one attempt have the same ``acquisition``, which rises with each delivery of the job.
"""

import json
import traceback
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from ottla.common.owners import Owner, owner_of

from ..admin import create_missing
from ..administration.configs import alter_configs, describe_configs
from ..administration.owners import claim, foreign_topic, with_evidence
from ..cluster.grants import Need, advising_grants, to_produce
from ..cluster.metadata import Cluster

Call = dict[str, Any]
"""The JSON object of a job."""
VALUE_BYTES_MAX = 1 << 20
TRACEBACK_MAX = 50_000
DAY_MS = 86_400_000
REQUIRED_CONFIGS = frozenset(("key.index", "cleanup.policy", "retention.ms"))
"""An operator may change the topics' other configs."""


class WorkerLost(Exception):
    """In a result's errors: an attempt had no outcome, because its worker died or lost the job's lock."""


class ResultTopics(NamedTuple):
    """The topics of a backend's results.

    A task with ``run_after`` may wait for longer than ``events`` keeps records. So its first event is in the compacted
    topic ``deferred``, until it has finished.
    """

    events: str
    deferred: str
    expiry_ms: int

    def configs(self) -> dict[str, dict[str, str]]:
        """Return the configs of each topic. A task's first events must outlast its last one, hence the further day."""
        both = {"key.index": "true", "segment.ms": str(DAY_MS), "max.message.bytes": str(4 * VALUE_BYTES_MAX)}
        return {
            self.events: both | {"cleanup.policy": "delete", "retention.ms": str(self.expiry_ms + DAY_MS)},
            self.deferred: both | {"cleanup.policy": "compact"},
        }


def to_configure(topic: str) -> list[Need]:
    """Return the permissions that a worker needs on a topic of results."""
    optional = Need("alter-configs", "topic", topic, is_optional=True)
    return [*to_produce(topic), Need("describe-configs", "topic", topic), optional]


async def create_owned(cluster: Cluster, name: str, config: Mapping[str, str], owner: Owner) -> None:
    """Create a topic that the settings name, or claim it, since a producer may have created it. Raises ConfigError."""
    await create_missing(cluster, name, config={**config, **owner.config})
    topics = await with_evidence(cluster, name)
    if (present := owner_of(name, topics)) and present.is_internal:
        raise foreign_topic(name, present, owner, "Choose another topic in the backend's OPTIONS.")
    await claim(cluster, topics[name], owner)


async def configure(cluster: Cluster, topic: str, config: Mapping[str, str], owner: Owner) -> None:
    """Create a topic of results, or correct one that a producer has created, or that has an earlier expiry."""
    with advising_grants(to_configure(topic)):
        await create_owned(cluster, topic, config, owner)
        present = {entry.name: entry.value for entry in await describe_configs(cluster, topic=topic)}
        if any(present.get(name) != config[name] for name in REQUIRED_CONFIGS & config.keys()):
            await alter_configs(cluster, topic=topic, broker=None, changes=config, validate_only=False)


def event(kind: str, time_ms: int, **fields: Any) -> str:
    """Return the value of an event's record."""
    return json.dumps({"event": kind, "time_ms": time_ms, **fields})


def error_of(error: BaseException) -> dict[str, str]:
    """Return the fields of Django's TaskError."""
    text, half = "".join(traceback.format_exception(error)), TRACEBACK_MAX // 2
    return {
        "exception_class_path": f"{type(error).__module__}.{type(error).__qualname__}",
        "traceback": text if len(text) <= TRACEBACK_MAX else f"{text[:half]}\n[truncated]\n{text[-half:]}",
    }


@dataclass(slots=True)
class TaskState:
    """What a task's events amount to. ``workers`` has an entry for each attempt, which is empty if it is unknown."""

    call: Call | None = None
    status: str = "READY"
    value: Any = None
    errors: list[dict[str, str]] = field(default_factory=list)
    workers: list[str] = field(default_factory=list)
    started_ms: int | None = None
    attempted_ms: int | None = None
    finished_ms: int | None = None
    acquisition: int = 0  # of the attempt that started last

    def apply(self, found: dict[str, Any]) -> None:
        self.call = self.call or found.get("call")
        if self.status == "SUCCESSFUL":  # a repetition after a lost acknowledgement changes nothing
            return
        time_ms, is_current = found["time_ms"], found.get("acquisition", 0) >= self.acquisition
        match found["event"]:
            case "started":
                self.status, self.finished_ms, self.acquisition = "RUNNING", None, found["acquisition"]
                self.started_ms, self.attempted_ms = self.started_ms or time_ms, time_ms
                self._count(found["attempt"] - 1)
                self.workers.append(found["worker"])
            case "succeeded":
                self.status, self.finished_ms, self.value = "SUCCESSFUL", time_ms, found["value"]
            case "postponed" if is_current and self.status == "RUNNING":
                self.status = "READY"
            case "failed":
                self.errors.append(found["error"])
                if is_current and self.status != "FAILED":
                    self.status, self.finished_ms = ("FAILED", time_ms) if found["is_last"] else ("READY", None)
            case "dead" if is_current and self.status != "FAILED":
                self.status, self.finished_ms = "FAILED", time_ms
                self._count(found["attempt"])
                self.errors.append(error_of(WorkerLost(found["reason"])))

    def _count(self, attempts: int) -> None:
        """Follow the queue's count, which omits postponed attempts, and begins anew when a dead job is retried."""
        self.workers = [*self.workers, *[""] * attempts][:attempts]


def state_of(history: Iterable[str | None]) -> TaskState:
    """Return a task's state from the values of its records, oldest first."""
    state = TaskState()
    for text in dict.fromkeys(history):  # a worker repeats a write whose outcome is unknown
        if text is None:
            state = TaskState()
        else:
            state.apply(json.loads(text))
    return state
