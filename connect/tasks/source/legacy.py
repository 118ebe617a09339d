"""Positions of a source that were stored without annotations, or without the timelines of its output topics.

Below feature level 7, a topic remembers only its parent. A position from before that one is converted here too.
"""

import re
from collections.abc import AsyncIterator, Callable, Mapping
from typing import Any

import msgspec
from msgspec.structs import replace

from ottla.client.spi.outbox import topic_error

from ...connector import Source
from .annotations import Output
from .decision import TopicState
from .offset_store import OffsetStore

Units = frozenset[str] | None


def is_same_cut(topic: TopicState, other: TopicState) -> bool:
    """Whether two topics come from one backup or promotion."""
    return 0 != topic.ancestry.current.cut_ms == other.ancestry.current.cut_ms


def last_copy(topic: TopicState, offsets: TopicState) -> dict[str, Any]:
    """Return fields of an ``Output``: the offsets lost in a failback, and how much more often the topic was copied."""
    own, other = (each.origin.generation if each.origin else 0 for each in (topic, offsets))
    replaced = topic.origin.replaced if topic.origin else ()
    return {"replaced": replaced, "offsets_id": offsets.topic_id, "lead": own - other}


def with_timelines(output: Output, topic: TopicState, offsets: TopicState) -> tuple[Output, TopicState]:
    """Give an output timelines that its topics know, and the topic the truncations of a failback since then."""
    ancestry, origin = topic.ancestry, topic.origin
    if output.timeline and (origin is None or origin.descent or ancestry.after(output.timeline) is not None):
        return output, topic
    now = replace(output, **last_copy(topic, offsets))
    output = replace(output, offsets_timeline=output.offsets_timeline or offsets.ancestry.last_of(output.offsets_id))
    if topic.topic_id == output.topic_id:
        replaced = enumerate(() if now.replaced == output.replaced else now.replaced)
        truncations = {number: first for number, (first, end) in replaced if first < end}
        if output.offsets_id == offsets.topic_id:
            output = replace(output, offsets_timeline=offsets.ancestry.current.id)
        return replace(output, timeline=ancestry.current.id, epochs=()), topic._replace(truncations=truncations)
    timeline = next(filter(None, map(ancestry.last_of, (output.topic_id, *output.former_ids))), "")
    if not timeline and is_same_cut(topic, offsets) and offsets.ancestry.after(output.offsets_timeline) is None:
        timeline = ancestry.timelines[-2].id if now.lead == output.lead else ""  # both were copied several times
    return replace(output, timeline=timeline), topic


def named_topics(setting: str, positions: Mapping[bytes, Any]) -> dict[str, Units]:
    """Return the topics that follow from the setting ``topic``, with their units."""
    named: dict[str, Units] = {setting: None} if setting else {}
    parts = re.split(r"\{\w+\}", setting)
    for key in positions if len(parts) == 2 else ():
        if (unit := msgspec.json.decode(key)[1].get("unit")) and isinstance(unit, str):
            named[unit.join(parts)] = frozenset([key.decode()])
    return {topic: units for topic, units in named.items() if topic_error(topic) is None}


async def adopted_outputs(
    source: Source,
    store: OffsetStore,
    offsets: TopicState,
    named: Mapping[str, Units],
    new_output: Callable[[TopicState, tuple[int, ...], Units], Output],
    warn: Callable[[str], None],
) -> AsyncIterator[tuple[str, Output]]:
    """Take the ``named`` topics and those of captured tables as they are. Others are added at their next record."""
    capture = source.capture_topics
    tables = {} if capture is None or not source.captures_tables else await capture.copied_partitions()
    for topic, state in (await store.lookup.states({*named, *tables})).items():
        if not state.topic_id:
            if topic in named and not source.tracks_topic_ids:
                warn(f"{topic} does not exist, and lacks any records before that position")
            continue
        if state.origin is not None and not is_same_cut(state, offsets):
            warn(f"{topic} was restored or promoted without that position, and may lack records before it")
        ends = await store.lookup.ends(topic) or (0,) * state.partitions
        output = new_output(state, ends, named.get(topic))
        if topic in tables:
            output = replace(output, ends=ends[: tables[topic] or None], tables=frozenset([topic]))
        yield topic, output
