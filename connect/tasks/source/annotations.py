"""What is stored beside the positions of a source: its output topics, its source systems, and why it has stopped.

An annotation is an entry of the connector in its offsets topic, and is written in the transaction of the positions:

    ["logs", {"ottla": "output", "of": "errors"}]  ->  {"position": {"topic_id": ...}, "position": null}

The repeated field is deliberate. JSON parsers keep the last one, and Connect skips null positions, so neither a source
nor the REST API sees an annotation. Yet a reset deletes it, and it moves with the positions to the connector's own
offsets topic.
"""

import zlib
from collections.abc import Mapping
from typing import Any

import msgspec

_BEFORE, _AFTER = b'{"position":', b',"position":null}'


class Output(msgspec.Struct, frozen=True, omit_defaults=True):
    """A topic that has records before the stored positions. Its subject is the topic's name."""

    topic_id: str
    ends: tuple[int, ...]  # of the source's records, for each partition that the topic had
    replaced: tuple[tuple[int, int], ...] = ()  # this, the next and ``lead`` are for ``legacy``
    offsets_id: str = ""
    setting: str = ""  # the source's setting ``topic``
    units: frozenset[str] | None = None  # the keys of the units that have written it; None stands for all
    tables: frozenset[str] = frozenset()  # the topics, before transforms, of the captured tables in it
    former_ids: tuple[str, ...] = ()  # of the timelines from which it has inherited all of the source's records
    routing: int = 0  # the ``routing_checksum`` with which it was last written
    lead: int = 0
    timeline: str = ""  # the id of the topic's timeline
    offsets_timeline: str = ""  # that of the offsets topic
    epochs: tuple[int, ...] = ()  # for each partition, a leader epoch that no record of the source is later than


class SourceSystem(msgspec.Struct, frozen=True, omit_defaults=True):
    """What identifies the source system of a unit. Its subject is the unit's key, and all numbers are checksums."""

    settings: int = 0  # of ``Source.origin_settings``
    position: int = 0  # to which ``fingerprint`` belongs
    fingerprint: int | None = None
    first_records: tuple[int, ...] | None = None  # None if they are unknown, and empty if it has had none
    first_fields: frozenset[int] = frozenset()  # of the first record
    last_fields: frozenset[int] = frozenset()  # of the last record that the source has read
    is_unstable: bool = False  # whether the first records have ever changed under equal settings


class Recopies(msgspec.Struct, frozen=True):
    """How often the runtime has requested a new generation of tables. Its subject is their topic before transforms."""

    count: int


class Stop(msgspec.Struct, frozen=True):
    """Why the source has stopped, and what `ottla connect resolve` changes. Its subject is empty."""

    text: str
    positions: int  # a checksum; the stop is obsolete once they have changed
    changes: list[tuple[Any, Any]] | None  # as in ``PositionStop``


Annotation = Output | SourceSystem | Recopies | Stop
AnnotationKey = tuple[type[Annotation], str]
Annotations = dict[AnnotationKey, Annotation]
AnnotationChanges = dict[AnnotationKey, Annotation | None]
KINDS: dict[type[Annotation], str] = {Output: "output", SourceSystem: "origin", Recopies: "recopies", Stop: "stop"}
STOP: AnnotationKey = Stop, ""


def annotation_unit(key: AnnotationKey) -> dict[str, str]:
    """Return the source partition under which an annotation is stored."""
    return {"ottla": KINDS[key[0]], "of": key[1]}


def annotation_value(annotation: Annotation) -> bytes:
    """Encode an annotation for the offsets topic."""
    return _BEFORE + msgspec.json.encode(annotation) + _AFTER


def annotations_in(entries: Mapping[bytes, bytes]) -> Annotations:
    """Decode the annotations among the entries of an offsets topic. Kinds of later releases are left out."""
    found: Annotations = {}
    for key, value in entries.items():
        if value.startswith(_BEFORE) and value.endswith(_AFTER):
            unit = msgspec.json.decode(key)[1]
            for kind in (kind for kind, name in KINDS.items() if name == unit.get("ottla")):
                found[kind, unit["of"]] = msgspec.json.decode(value[len(_BEFORE) : -len(_AFTER)], type=kind)
    return found


def of_kind[A: Annotation](annotations: Annotations, kind: type[A]) -> dict[str, A]:
    """Return the annotations of one kind by their subjects."""
    return {subject: each for (_, subject), each in annotations.items() if isinstance(each, kind)}


def checksum(value: Any) -> int:
    """Return a checksum of a JSON value, which is the same after the value was stored and loaded."""
    return zlib.crc32(msgspec.json.encode(msgspec.json.decode(msgspec.json.encode(value)), order="sorted"))
