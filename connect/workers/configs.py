"""The desired state of all connectors, replayed from the config topic (Kafka Connect's ``config.storage.topic``)."""

from collections.abc import Iterator, Mapping
from enum import StrEnum
from typing import Any, NamedTuple

from ..tasks.audit import ConnectorChange
from ..tasks.supervisor import ConnectorStatus
from .groups import ConnectorTaskId
from .properties import Properties, is_sink, task_count

ConfigRecords = dict[str, Any]
"""Keys and values for the config topic. None deletes a key."""

CONNECTOR, TARGET, SLOTS_KEY, REMOVED = "connector-", "target-state-", "slots-", "removed-"
RESTART, RESTART_TASK = "restart-connector-", "restart-task-"


class TargetState(StrEnum):
    """The state that a connector should have."""

    STARTED = "STARTED"
    PAUSED = "PAUSED"
    STOPPED = "STOPPED"


STATES = {
    TargetState.STARTED: ConnectorStatus.RUNNING,
    TargetState.PAUSED: ConnectorStatus.PAUSED,
    TargetState.STOPPED: ConnectorStatus.STOPPED,
}
"""The status of a connector that has reached its target state."""


class Restart(NamedTuple):
    """The last request to restart a connector or task. ``offset`` is that of its record in the config topic."""

    offset: int
    only_failed: bool


class Configs:
    """The desired state of all connectors, which ``replay`` builds from the records of the config topic.

    ``changed`` has the offset of each connector's settings, and ``end`` is the offset after the last record.
    ``removed`` has the deleted sources that have not yet released their resources in other systems.
    """

    def __init__(self) -> None:
        self.end = 0
        self.connectors: dict[str, Properties] = {}
        self.removed: dict[str, Properties] = {}
        self.changed: dict[str, int] = {}
        self.targets: dict[str, TargetState] = {}
        self.slots: dict[str, list[int]] = {}
        self.restarts: dict[str | ConnectorTaskId, Restart] = {}

    def replay(self, key: str, value: Any, offset: int) -> None:
        """Apply a record of the config topic. Record types that only Kafka Connect uses are ignored."""
        self.end = max(self.end, offset + 1)
        if key.startswith(CONNECTOR):
            name = key.removeprefix(CONNECTOR)
            if value is None:
                self._forget(name)
                return
            self.removed.pop(name, None)
            if self.connectors.get(name) != value["properties"]:
                self.connectors[name] = value["properties"]
                self.changed[name] = offset
        elif key.startswith(TARGET):
            name = key.removeprefix(TARGET)
            if value is None:
                self.targets.pop(name, None)
            else:
                self.targets[name] = TargetState(value.get("state.v2") or value["state"])
        elif key.startswith(REMOVED):
            self.removed.pop(key.removeprefix(REMOVED), None)
            if value is not None:
                self.removed[key.removeprefix(REMOVED)] = value["properties"]
        elif key.startswith(SLOTS_KEY):
            if value is None:
                self.slots.pop(key.removeprefix(SLOTS_KEY), None)
            else:
                self.slots[key.removeprefix(SLOTS_KEY)] = value["slots"]
        elif key.startswith(RESTART) and value is not None:
            self.restarts[key.removeprefix(RESTART)] = Restart(
                offset, value["only-failed"] or not value["include-tasks"]
            )
        elif key.startswith(RESTART_TASK) and value is not None:
            name, _, number = key.removeprefix(RESTART_TASK).rpartition("-")
            self.restarts[name, int(number)] = Restart(offset, only_failed=False)

    def _forget(self, name: str) -> None:
        self.connectors.pop(name, None)
        self.changed.pop(name, None)
        for subject in [each for each in self.restarts if name == (each if isinstance(each, str) else each[0])]:
            del self.restarts[subject]

    def target(self, name: str) -> TargetState:
        return self.targets.get(name, TargetState.STARTED)

    def tasks(self) -> list[ConnectorTaskId]:
        """Return the tasks to assign to workers. A stopped connector has none, and a paused one gets no new ones."""
        found: list[ConnectorTaskId] = []
        for name, properties in self.connectors.items():
            target, count = self.target(name), task_count(properties)
            if target is TargetState.PAUSED:
                count = min(count, len(self.slots.get(name, ())))
            found += [(name, number) for number in range(0 if target is TargetState.STOPPED else count)]
        return found

    def assignment(self) -> dict[ConnectorTaskId, int]:
        """Return the slot of each assigned task: the partition of the work topic whose consumer runs the task."""
        return {(name, number): slot for name, slots in self.slots.items() for number, slot in enumerate(slots)}

    def restart(self, task: ConnectorTaskId) -> Restart:
        """Return the last request to restart a task or its connector. Its offset is -1 if there is none."""
        never = Restart(-1, only_failed=False)
        return max(self.restarts.get(task[0], never), self.restarts.get(task, never))


def created(name: str, properties: Properties, target: TargetState | None = None) -> ConfigRecords:
    """Return the records for a new connector, or for new settings of one."""
    return {CONNECTOR + name: {"properties": dict(properties)}} | ({} if target is None else targeted(name, target))


def targeted(name: str, target: TargetState) -> ConfigRecords:
    """Return the records that start, pause or stop a connector."""
    old = TargetState.PAUSED if target is TargetState.STOPPED else target  # for Kafka Connect before 3.5
    return {TARGET + name: {"state": old, "state.v2": target}}


def removed(name: str, properties: Properties) -> ConfigRecords:
    """Return the config records that remove a connector, and make a source release its external resources."""
    left = {} if is_sink(properties) else {REMOVED + name: {"properties": dict(properties)}}
    return {**dict.fromkeys((CONNECTOR + name, TARGET + name, SLOTS_KEY + name)), **left}


def restarted(name: str, *, include_tasks: bool, only_failed: bool) -> ConfigRecords:
    """Return the record that restarts a connector. Without ``include_tasks``, only its failed tasks restart."""
    return {RESTART + name: {"include-tasks": include_tasks, "only-failed": only_failed}}


def restarted_task(task: ConnectorTaskId) -> ConfigRecords:
    """Return the record that restarts one task."""
    return {f"{RESTART_TASK}{task[0]}-{task[1]}": {}}


def changes_in(records: ConfigRecords, before: Configs, topic: str) -> Iterator[ConnectorChange]:
    """Describe records for the audit log, except those with which workers assign tasks and clean up."""
    for key, value in records.items():
        if key.startswith(CONNECTOR):
            old = before.connectors.get(name := key.removeprefix(CONNECTOR), {})
            if value is None:
                yield ConnectorChange(topic, name, "delete", old, {})
            elif old != value["properties"]:
                yield ConnectorChange(topic, name, "alter-configs" if old else "create", old, value["properties"])
        elif key.startswith(TARGET) and value is not None:
            if (state := before.target(name := key.removeprefix(TARGET))) != value["state.v2"]:
                yield ConnectorChange(topic, name, "alter", {"state": state}, {"state": value["state.v2"]})
        elif key.startswith(RESTART) and value is not None:
            yield ConnectorChange(topic, key.removeprefix(RESTART), "restart", {}, {})
        elif key.startswith(RESTART_TASK) and value is not None:
            name, _, number = key.removeprefix(RESTART_TASK).rpartition("-")
            yield ConnectorChange(topic, name, "restart", {}, {"task": number})


def moved(before: Configs, assignment: Mapping[ConnectorTaskId, int]) -> ConfigRecords:
    """Return the config records that store a task assignment, for the connectors whose tasks have moved."""
    slots: dict[str, list[int]] = {name: [] for name in before.slots if name in before.connectors}
    for (name, _), slot in sorted(assignment.items()):
        slots.setdefault(name, []).append(slot)
    return {SLOTS_KEY + name: {"slots": some} for name, some in slots.items() if before.slots.get(name) != some}
