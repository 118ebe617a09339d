"""Reads the states of a cluster's mirrors, which needs only the permission to read their topics."""

from collections.abc import Iterator
from typing import TYPE_CHECKING, NamedTuple

import msgspec
from msgspec.structs import replace

from ottla.common.messages import counted, some_of
from ottla.protocol.mirror_state import LoggedState, MirrorState, Notice, decode_state
from ottla.protocol.mirrors import STATE_PREFIX

from ..errors import OttlaError

if TYPE_CHECKING:
    from ..client import Client


async def mirror_names(client: "Client", *, current: bool = False) -> list[str]:
    """Return the names of the mirrors. Raises OttlaError."""
    topics = await client.admin.list_topics(current=current)
    return [topic.name.removeprefix(STATE_PREFIX) for topic in topics if topic.name.startswith(STATE_PREFIX)]


async def read_state(client: "Client", name: str) -> LoggedState:
    """Return the newest state of a mirror. Raises OttlaError."""
    topic, value = STATE_PREFIX + name, None
    async with client.consumer(topic, start="earliest") as consumer:
        if not (end := (await consumer.end_offsets())[0]):
            return LoggedState(MirrorState(name), 0)
        await consumer.seek(topic, 0, end - 1)
        async for record in consumer.read_to_end({0: end}):
            value = record.value
    try:
        return LoggedState(decode_state(value or b""), end)
    except msgspec.DecodeError as error:
        raise OttlaError(f"the last record of {topic} is not the state of a mirror: {error}.") from error


# --- reports ----------------------------------------------------------------------------------------------------------
# What `ottla mirror show`, `ottla doctor` and the console say about a mirror.

SILENT_S = 30.0
"""A process that has not stored the state for so long does not run."""
LAG_S_MAX = 60.0


class TopicReport(NamedTuple):
    """A mirrored topic. ``behind`` counts the offsets that the source had beyond the copy when it was last seen."""

    topic: str
    partitions: int
    behind: int
    problem: str


class MirrorReport(NamedTuple):
    """A mirror at one moment.

    ``state`` is running, stopped, promoting or promoted. ``lag_s`` is the age of the last cut that lacked nothing, and
    ``cut_age_s`` that of the cut to which a forced promotion goes back.
    """

    name: str
    source: str
    state: str
    lag_s: float | None
    cut_age_s: float | None
    groups: int
    topics: list[TopicReport]
    promoted: list[str]
    notices: list[Notice]


def report_of(state: MirrorState, now_ms: int) -> MirrorReport:
    """Return the report for a state."""
    is_silent = now_ms - state.seen_ms > SILENT_S * 1000
    word = "promoting" if state.promotion else "promoted" if state.ended_ms else "stopped" if is_silent else "running"
    topics = [
        TopicReport(
            name,
            len(topic.partitions),
            sum(max(0, each.source_end - each.copied) for each in topic.partitions),
            next((each.problem for each in topic.partitions if each.problem), ""),
        )
        for name, topic in sorted(state.topics.items())
    ]
    cut = state.cut
    return MirrorReport(
        state.name,
        state.source,
        word,
        None if state.ended_ms else max(0.0, (now_ms - state.whole_ms) / 1000),
        None if cut is None else max(0.0, (now_ms - cut.time_ms) / 1000),
        0 if cut is None else len(cut.groups) + len(cut.queues),
        topics,
        sorted(state.promoted),
        [*_of_mirror(state, word), *_of_partitions(state), *state.notices],
    )


def _of_mirror(state: MirrorState, word: str) -> Iterator[Notice]:
    if state.promotion is not None:
        remedy = "If its command has ended, finish it: ottla mirror promote"
        yield Notice(f"The promotion of {some_of(state.promotion.topics)} has begun.", remedy, blocks=True)
    elif word == "stopped":
        remedy = "Start it: ottla mirror run. If the source is lost: ottla mirror promote --force"
        yield Notice("The mirror's process does not run, or cannot reach the source.", remedy, blocks=True)
    elif state.problem:
        yield Notice(f"There is no new cut: {state.problem.rstrip('.')}.")
    if unfinished := sorted(name for name, each in state.returns.items() if not each.is_done):
        remedy = "If its command has ended, finish it: ottla mirror return"
        yield Notice(f"The return of {some_of(unfinished)} to Kafka has begun.", remedy, blocks=True)
    if state.saved:
        remedy = "Read them with ottla consume, and delete these topics when they are not needed any more."
        yield Notice(f"Records that were removed from this cluster are in {', '.join(state.saved)}.", remedy)


def _of_partitions(state: MirrorState) -> Iterator[Notice]:
    stopped: dict[str, list[str]] = {}
    skipped: dict[str, int] = {}
    for name, topic in sorted(state.topics.items()):
        for number, each in enumerate(topic.partitions):
            if each.is_stopped:
                stopped.setdefault(each.problem, []).append(f"{name}-{number}")
            if each.skipped:
                skipped[f"{name}-{number}"] = each.skipped
    for problem, names in stopped.items():
        remedy = "To make it equal to the source, and save what only this cluster has: ottla mirror resync"
        yield Notice(f"{some_of(names)} is stopped: {problem}.", remedy, blocks=True)
    if skipped:
        count = counted(sum(skipped.values()), "offset")
        yield Notice(f"The source has deleted {count} of {some_of(list(skipped))} before they were copied.")


async def describe_mirrors(client: "Client") -> list[MirrorReport]:
    """Return the reports of all mirrors. Raises OttlaError."""
    states = [(await read_state(client, name)).state for name in await mirror_names(client)]
    if any(state.saved for state in states):
        present = {topic.name for topic in await client.admin.list_topics()}
        states = [replace(state, saved=tuple(filter(present.__contains__, state.saved))) for state in states]
    return [report_of(state, client.cluster.clock.now_ms()) for state in states]
