"""Reads the state topic of each mirror, and builds reports from it. This needs only ``read`` on the state topics."""

import asyncio
import shlex
from collections.abc import Container, Iterator, Mapping
from contextlib import contextmanager
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from ottla.common.messages import counted, each_of, show_duration, some_of
from ottla.protocol.mirror_state import LoggedState, MirrorState, Notice, TopicStatus, decode_state, encode_state
from ottla.protocol.mirrors import MIRRORED_MS, STATE_PREFIX, is_state_topic, mirror_in

from ..client import Client
from ..errors import OttlaError


async def mirror_names(client: Client, *, current: bool = False) -> list[str]:
    """Return the names of the mirrors. Raises OttlaError."""
    topics = await client.admin.list_topics(current=current)
    return [mirror_in(topic.configs) for topic in topics if is_state_topic(topic.name, topic.configs)]


async def read_state(client: Client, name: str) -> LoggedState:
    """Return the newest state of a mirror. Raises OttlaError."""
    value, end = await _last_record(client, name)
    with _decoding(name):
        return LoggedState(decode_state(value), end)


async def _last_record(client: Client, name: str) -> tuple[bytes, int]:
    """Return a mirror's newest encoded state, and the end offset of its state topic."""
    topic, value = STATE_PREFIX + name, None
    async with client.consumer(topic, start="earliest") as consumer:
        if not (end := (await consumer.end_offsets())[0]):
            return encode_state(MirrorState(name)), 0
        await consumer.seek(topic, 0, end - 1)
        async for record in consumer.read_to_end({0: end}):
            value = record.value
    return value or b"", end


@contextmanager
def _decoding(name: str) -> Iterator[None]:
    try:
        yield
    except msgspec.DecodeError as error:
        raise OttlaError(f"the last record of {STATE_PREFIX}{name} is not the state of a mirror: {error}.") from error


# --- reports ----------------------------------------------------------------------------------------------------------
# What `ottla mirror show`, `ottla doctor` and the console say about a mirror.

SILENT_S = 30.0
"""A mirror counts as stopped if its process has not stored the state for this long."""
LAG_S_MAX = 60.0


class TopicReport(NamedTuple):
    """A mirrored topic. ``behind`` is the copy's lag in offsets, as of the last time the source's end was seen."""

    topic: str
    partitions: int
    behind: int
    problem: str


class MirrorReport(NamedTuple):
    """The status of a mirror, as the command line and the console show it.

    ``state`` is running, stopped, promoting or promoted. A cut is a consistent set of the source's offsets that the
    mirror has copied. ``lag_s`` is the age of the last complete cut, and ``cut_age_s`` the age of the cut to which a
    forced promotion goes back.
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

    @property
    def is_lagging(self) -> bool:
        return self.lag_s is not None and self.lag_s > LAG_S_MAX


def report_of(state: MirrorState, now_ms: int) -> MirrorReport:
    """Summarize a mirror's stored state as of ``now_ms``."""
    is_silent = now_ms - state.seen_ms > SILENT_S * 1000
    word = "promoting" if state.promotion else "promoted" if state.ended_ms else "stopped" if is_silent else "running"
    problems = _topic_problems(state)
    topics = [_of_topic(name, topic, problems) for name, topic in sorted(state.topics.items())]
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
        [*_of_mirror(state, word), *_of_roles(state, now_ms), *_of_partitions(state), *state.notices],
    )


def _topic_problems(state: MirrorState) -> dict[str, str]:
    return {name: notice.problem.rstrip(".") for notice in state.notices if notice.blocks for name in notice.topics}


def _of_topic(name: str, topic: TopicStatus, problems: Mapping[str, str]) -> TopicReport:
    return TopicReport(
        name,
        len(topic.partitions),
        sum(max(0, each.source_end - each.copied) for each in topic.partitions),
        next((each.problem for each in topic.partitions if each.problem), problems.get(name, "")),
    )


def if_source_is_lost(state: MirrorState) -> str:
    """Return the hint that names the command for a disaster."""
    is_standby = state.is_from_ottla and not state.is_partial
    return f"If the source is lost: ottla mirror {'failover' if is_standby else 'promote --force'}"


def undeposed(state: MirrorState) -> Notice:
    """Return the problem of a successor whose old primary may still take writes."""
    remedy = (
        "Keep ottla mirror run running: it deposes that cluster as soon as it reaches it. "
        f"If it is gone for good, stop the process, and delete the topic {STATE_PREFIX}{state.name} here."
    )
    return Notice("The old primary is not deposed yet, so it takes writes if it runs.", remedy, blocks=True)


def _of_roles(state: MirrorState, now_ms: int) -> Iterator[Notice]:
    if state.drill is not None:
        age = show_duration((now_ms - state.drill.began_ms) / 1000)
        yield Notice(
            f"A drill has run for {age}, and nothing is copied.", "To end it: ottla mirror drill --end", blocks=True
        )
    if state.switch is not None and state.switch.is_begun:
        remedy = "If its command has ended, repeat it, or run at either cluster: ottla mirror switch --cancel"
        yield Notice("A switch has begun, so the primary may refuse writes.", remedy, blocks=True)
    if state.is_source_writable:
        yield undeposed(state)
    if names := sorted(name for name, time_ms in state.recreated.items() if now_ms - time_ms < MIRRORED_MS):
        problem = (
            f"{each_of(names)} was deleted and created again in the source. "
            "The old mirrored topic is in the trash for a day."
        )
        yield Notice(problem, "To keep its records: ottla topic undelete TOPIC --as NAME")


def _of_mirror(state: MirrorState, word: str) -> Iterator[Notice]:
    if state.promotion is not None:
        option = "" if state.promotion.pattern is None else f" --topic {shlex.quote(state.promotion.pattern)}"
        with_term = "failover" if state.promotion.is_forced else "switch"
        command = "drill" if state.drill else with_term if state.promotion.term else f"promote{option}"
        remedy = f"If its command has ended, finish it: ottla mirror {command}"
        yield Notice(f"The promotion of {some_of(state.promotion.topics)} has begun.", remedy, blocks=True)
    elif word == "stopped":
        remedy = f"Start it: ottla mirror run. {if_source_is_lost(state)}"
        yield Notice("The mirror's process does not run, or cannot reach the source.", remedy, blocks=True)
    elif word == "running" and state.problem:
        yield Notice(f"There is no new cut: {state.problem.rstrip('.')}.")
    if unfinished := sorted(name for name, each in state.returns.items() if not each.is_done):
        remedy = "If ottla mirror return has ended, repeat it with the same arguments."
        yield Notice(f"The return of {some_of(unfinished)} to Kafka has begun.", remedy, blocks=True)
    if returned := sorted(state.returns.keys() - set(unfinished)):
        yield Notice(f"{each_of(returned)} was returned to Kafka, and is read-only here.")
    if state.saved:
        remedy = (
            "Read them with ottla consume. Send only inputs again, not programs' outputs: ottla mirror resend TOPIC"
        )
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
        yield Notice(f"{each_of(names)} is stopped: {problem}.", remedy, blocks=True)
    if skipped:
        count = counted(sum(skipped.values()), "offset")
        yield Notice(f"The source has deleted {count} of {some_of(list(skipped))} before they were copied.")


BYTES_AT_ONCE = 64 << 10
"""Nodes make reports in their event loop, so the topics of a state are decoded in turns of this size."""


class _CutOutline(msgspec.Struct):
    time_ms: int
    groups: dict[str, msgspec.Raw] = {}
    queues: dict[str, msgspec.Raw] = {}


class _Outline(MirrorState, frozen=True):
    """A MirrorState whose large fields are left encoded, so that they can be decoded a few at a time."""

    topics: dict[str, msgspec.Raw] = msgspec.field(default_factory=dict)  # type: ignore[assignment]
    cut: _CutOutline | None = None  # type: ignore[assignment]
    acls: msgspec.Raw = msgspec.Raw()  # type: ignore[assignment]


async def describe_mirror(client: Client, name: str, topics: Container[str]) -> MirrorReport:
    """Return the report of one mirror. ``topics`` has the names of the cluster's topics. Raises OttlaError."""
    value, _ = await _last_record(client, name)
    rows, with_notices, size = [], {}, 0
    with _decoding(name):
        state = msgspec.msgpack.decode(value, type=_Outline)
        problems = _topic_problems(state)
        for topic in sorted(state.topics):
            status = msgspec.msgpack.decode(state.topics[topic], type=TopicStatus)
            rows.append(_of_topic(topic, status, problems))
            if any(each.is_stopped or each.skipped for each in status.partitions):
                with_notices[topic] = status
            if (size := size + len(state.topics[topic])) > BYTES_AT_ONCE:
                size = 0
                await asyncio.sleep(0)
    state = replace(state, topics=with_notices, saved=tuple(each for each in state.saved if each in topics))
    return report_of(state, client.cluster.clock.now_ms())._replace(topics=rows)


async def describe_mirrors(client: Client) -> list[MirrorReport]:
    """Return the reports of all mirrors. Raises OttlaError."""
    topics = {topic.name: topic.configs for topic in await client.admin.list_topics()}
    names = [mirror_in(configs) for topic, configs in topics.items() if is_state_topic(topic, configs)]
    return [await describe_mirror(client, name, topics) for name in names]
