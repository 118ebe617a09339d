"""Positions of a source that were stored without the annotations of its output topics."""

import re
from collections.abc import AsyncIterator, Callable, Mapping
from typing import Any

import msgspec
from msgspec.structs import replace

from ottla.client.spi.outbox import topic_error

from ...connector import Source
from .annotations import Output
from .decision import TopicState, is_same_cut
from .offset_store import OffsetStore

Units = frozenset[str] | None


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
