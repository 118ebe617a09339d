"""Encodes and decodes the values of records about streams groups, in Kafka's format. No I/O."""

import struct
from collections.abc import Callable, Iterable, Mapping

from ottla.protocol.streams_groups import CopartitionGroup, StreamsTopic, Subtopology, Topology

from ...coordinator.record_wire import NO_TAGS, RecordCursor, compact, compact_array, i8, i16, i32, i64, tags
from .records import (
    CURRENT,
    GROUP,
    MEMBER,
    TARGET_MEMBER,
    TOPOLOGY,
    StreamsCurrentValue,
    StreamsGroupValue,
    StreamsMemberValue,
    StreamsTargetValue,
    StreamsValue,
    TopologyValue,
)
from .tasks import TaskId, TasksByRole, TaskSet, by_subtopology

StringPairs = tuple[tuple[str, str], ...]

# --- encoding --------------------------------------------------------------------------------------------------------


def encode_streams_value(value: StreamsValue) -> bytes:
    """Encode a record's value."""
    match value:
        case StreamsGroupValue():
            more = {} if value.ready_epoch is None else {0: i32(value.ready_epoch)}
            if value.configs:
                more[1] = _pairs(value.configs)
            return i16(0) + i32(value.epoch) + i64(value.metadata_hash) + tags(more)
        case StreamsMemberValue():
            return i16(0) + _member(value) + NO_TAGS
        case StreamsTargetValue():
            return i16(0) + _tasks(value.tasks, {}) + NO_TAGS
        case StreamsCurrentValue():
            epochs = i32(value.epoch) + i32(value.previous_epoch) + i8(value.state)
            return i16(0) + epochs + _tasks(value.assigned, value.since) + _tasks(value.revoking, value.since) + NO_TAGS
        case TopologyValue():
            parts = compact_array(value.topology.subtopologies, _subtopology)
            return i16(0) + i32(value.topology.epoch) + parts + NO_TAGS


def _pairs(pairs: StringPairs) -> bytes:
    return compact_array(pairs, lambda pair: compact(pair[0]) + compact(pair[1]) + NO_TAGS)


def _member(value: StreamsMemberValue) -> bytes:
    names = (value.instance_id, value.rack_id, value.client_id, value.client_host)
    numbers = i32(value.rebalance_timeout_ms) + i32(value.topology_epoch)
    if value.endpoint is None:
        endpoint = i8(-1)
    else:
        host, port = value.endpoint
        endpoint = i8(1) + compact(host) + struct.pack(">H", port) + NO_TAGS
    return b"".join(map(compact, names)) + numbers + compact(value.process_id) + endpoint + _pairs(value.client_tags)


def _tasks(tasks: TasksByRole, since: Mapping[TaskId, int]) -> bytes:
    return b"".join(_task_ids(role, since) for role in (tasks.active, tasks.standby, tasks.warmup))


def _task_ids(tasks: TaskSet, since: Mapping[TaskId, int]) -> bytes:
    def one(each: tuple[str, list[int]]) -> bytes:
        subtopology, numbers = each
        epochs = [since[task] for number in numbers if (task := TaskId(subtopology, number)) in since]
        more = {0: compact_array(epochs, i32)} if len(epochs) == len(numbers) else {}
        return compact(subtopology) + compact_array(numbers, i32) + tags(more)

    return compact_array(list(by_subtopology(tasks).items()), one)


def _subtopology(value: Subtopology) -> bytes:
    return (
        compact(value.subtopology_id)
        + compact_array(value.source_topics, compact)
        + compact_array((), compact)  # patterns of source topics
        + compact_array(value.state_changelog_topics, _topic)
        + compact_array(value.repartition_sink_topics, compact)
        + compact_array(value.repartition_source_topics, _topic)
        + compact_array(value.copartition_groups, _copartition_group)
        + NO_TAGS
    )


def _topic(value: StreamsTopic) -> bytes:
    return compact(value.name) + i32(value.partitions) + i16(value.replication_factor) + _pairs(value.configs) + NO_TAGS


def _copartition_group(value: CopartitionGroup) -> bytes:
    lists: Iterable[tuple[int, ...]] = (value.source_topics, (), value.repartition_source_topics)
    return b"".join(compact_array(each, i16) for each in lists) + NO_TAGS


# --- decoding --------------------------------------------------------------------------------------------------------


def _read_group(reader: RecordCursor) -> StreamsGroupValue:
    reader.i16()
    epoch, metadata_hash, more = reader.i32(), reader.i64(), reader.tags()
    ready = RecordCursor(more[0]).i32() if 0 in more else -1
    configs = _read_pairs(RecordCursor(more[1])) if 1 in more else ()
    return StreamsGroupValue(epoch, metadata_hash, None if ready < 0 else ready, configs)


def _read_pairs(reader: RecordCursor) -> StringPairs:
    def pair() -> tuple[str, str]:
        found = reader.compact(), reader.compact()
        reader.tags()
        return found

    return tuple(reader.compact_array(pair))


def _read_member(reader: RecordCursor) -> StreamsMemberValue:
    reader.i16()
    instance_id, rack_id = reader.nullable_compact(), reader.nullable_compact()
    client_id, client_host = reader.compact(), reader.compact()
    timeout_ms, topology_epoch, process_id = reader.i32(), reader.i32(), reader.compact()
    endpoint = None
    if reader.i8() >= 0:
        endpoint = reader.compact(), int(struct.unpack(">H", reader.take(2))[0])
        reader.tags()
    return StreamsMemberValue(
        instance_id,
        rack_id,
        client_id,
        client_host,
        timeout_ms,
        topology_epoch,
        process_id,
        endpoint,
        _read_pairs(reader),
    )


def _read_target_member(reader: RecordCursor) -> StreamsTargetValue:
    reader.i16()
    return StreamsTargetValue(_read_tasks(reader, {}))


def _read_current(reader: RecordCursor) -> StreamsCurrentValue:
    reader.i16()
    epoch, previous, state = reader.i32(), reader.i32(), reader.i8()
    since: dict[TaskId, int] = {}
    assigned, revoking = _read_tasks(reader, since), _read_tasks(reader, since)
    return StreamsCurrentValue(epoch, previous, state, assigned, revoking, since)


def _read_tasks(reader: RecordCursor, since: dict[TaskId, int]) -> TasksByRole:
    return TasksByRole(*(_read_task_ids(reader, since) for _ in range(3)))


def _read_task_ids(reader: RecordCursor, since: dict[TaskId, int]) -> TaskSet:
    def one() -> list[TaskId]:
        subtopology = reader.compact()
        tasks = [TaskId(subtopology, number) for number in reader.compact_array(reader.i32)]
        more = reader.tags()
        if 0 in more:
            epochs = RecordCursor(more[0])
            since.update(zip(tasks, epochs.compact_array(epochs.i32), strict=False))
        return tasks

    return frozenset(task for tasks in reader.compact_array(one) for task in tasks)


def _read_topology(reader: RecordCursor) -> TopologyValue:
    reader.i16()
    return TopologyValue(Topology(reader.i32(), tuple(reader.compact_array(lambda: _read_subtopology(reader)))))


def _read_subtopology(reader: RecordCursor) -> Subtopology:
    subtopology_id, sources = reader.compact(), reader.compact_array(reader.compact)
    reader.compact_array(reader.compact)
    changelogs = reader.compact_array(lambda: _read_topic(reader))
    sinks = reader.compact_array(reader.compact)
    repartition = reader.compact_array(lambda: _read_topic(reader))
    groups = reader.compact_array(lambda: _read_copartition_group(reader))
    reader.tags()
    return Subtopology(
        subtopology_id, tuple(sources), tuple(sinks), tuple(repartition), tuple(changelogs), tuple(groups)
    )


def _read_topic(reader: RecordCursor) -> StreamsTopic:
    found = StreamsTopic(reader.compact(), reader.i32(), reader.i16(), _read_pairs(reader))
    reader.tags()
    return found


def _read_copartition_group(reader: RecordCursor) -> CopartitionGroup:
    sources, _, repartition = (tuple(reader.compact_array(reader.i16)) for _ in range(3))
    reader.tags()
    return CopartitionGroup(sources, repartition)


READERS: dict[int, Callable[[RecordCursor], StreamsValue]] = {
    GROUP: _read_group,
    MEMBER: _read_member,
    TARGET_MEMBER: _read_target_member,
    CURRENT: _read_current,
    TOPOLOGY: _read_topology,
}
"""The functions that decode a value, by the version of its key."""
