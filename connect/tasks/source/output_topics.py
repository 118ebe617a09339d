"""Tracks the topics that a source has written, and acts if one no longer has its records. See ``decision``.

Each transaction stores an ``Output`` for the topics that it has written, whatever transforms have chosen them. These
are compared with the cluster at the start, every few seconds, and before a commit into a topic that has changed.

Invariants:

* No position is committed with records in a topic whose change has not been decided.
* Positions are deleted only before the source has seen them. A running task therefore restarts to read again.
* ``_outputs`` is what is stored plus ``changes``, which the next transaction stores.
"""

import inspect
import logging
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from itertools import islice, zip_longest
from typing import Any

import msgspec
from msgspec.structs import replace

from ottla.client import OttlaError
from ottla.client.spi.origins import Timeline

from ...connector import Source, TransientSource, recovery_of, topic_setting
from .annotations import AnnotationChanges, Output, Recopies, SourceSystem, annotation_unit, checksum, of_kind
from .decision import Action, Change, TopicState, decide, lost_offsets, topic_change
from .legacy import adopted_outputs, last_copy, named_topics, with_timelines
from .offset_store import OffsetStore, Written
from .resolution import PositionStop

log = logging.getLogger("ottla.connect")

UNITS_MAX = 100
"""A topic with more units counts as written by all, which bounds the size of its annotation."""
FORMER_IDS_MAX = 4
RESET = "To write again all that its source system still has: ottla connect offsets {} --reset"


def routing_checksum(settings: object, code: Iterable[Any]) -> int:
    """Return a checksum of what chooses a record's topic: settings, and the modules of custom classes and functions."""
    texts = []
    for module in map(inspect.getmodule, code):
        if module is not None and not module.__name__.startswith("ottla."):
            with suppress(OSError, TypeError):  # it has no source file
                texts.append(inspect.getsource(module))
    return checksum([msgspec.to_builtins(settings, enc_hook=str), texts])


class OutputTopics:
    """The output topics of one run of a source task."""

    def __init__(self, source: Source, store: OffsetStore, name: str, *, has_transforms: bool, routing: int) -> None:
        self._source, self._store, self._name, self._has_transforms = source, store, name, has_transforms
        self._setting, self._recovery = topic_setting(source), recovery_of(source)
        # Files inherit each other's positions, and transforms may route by time, so their units are not independent.
        self.tracks_units = not has_transforms and not isinstance(source, TransientSource)
        self._outputs: dict[str, Output] = {}
        self._offsets = TopicState()
        self._has_written, self._routing = False, routing
        self.changes: AnnotationChanges = {}

    async def start(self, positions: Mapping[bytes, Any]) -> list[Any]:
        """Return the units whose entries must be deleted, so that they are read again. Raises PositionStop."""
        annotations = self._store.annotations
        self._outputs, self.changes = of_kind(annotations, Output), {}
        if (capture := self._source.capture_topics) is not None:
            capture.recopies.update({topic: each.count for topic, each in of_kind(annotations, Recopies).items()})
        self._offsets = (await self._store.lookup.states([self._store.offsets])).get(self._store.offsets, TopicState())
        if positions and not self._outputs:
            named = {} if self._has_transforms else named_topics(self._setting, positions)
            adopted = adopted_outputs(self._source, self._store, self._offsets, named, self._new, self._warn)
            async for topic, output in adopted:
                self._put(topic, output)
        lost = await self._review(list(self._outputs))
        former = (each for it in self._outputs.values() for each in it.former_ids)
        self._source.inherited_topic_ids = {Timeline(each).topic_id for each in former}
        return self._recover(lost, positions) if lost else []

    def _recover(self, lost: Mapping[str, tuple[Action, str]], positions: Mapping[bytes, Any]) -> list[Any]:
        """Return the units that read again what these topics lack. Raises PositionStop."""
        if unconfirmed := {topic: cause for topic, (action, cause) in lost.items() if action is Action.CONFIRM}:
            effect = "The source can continue at its position, so that lost records stay lost, and later ones repeat."
            if all(self._outputs[topic].setting != self._setting for topic in unconfirmed):
                effect = "The source can continue at its position, so that the new topic lacks the earlier records."
            forgotten = [(annotation_unit((Output, topic)), None) for topic in unconfirmed]
            advice = f"{RESET.format(self._name)}." if self._recovery == "reread" else ""
            raise PositionStop("; ".join(unconfirmed.values()) + ".", effect, forgotten, advice)
        causes = "; ".join(cause for _, cause in lost.values())
        units = self._entries_of(lost, positions)
        if any(action is Action.STOP for action, _ in lost.values()):
            repeated = ", ".join(sorted({*lost, *(other for topic in lost for other in self._sharing_units(topic))}))
            effect = f"Reading again writes all that the source system has, and repeats what is in {repeated:.1000}."
            effect += " Their consumers and sinks get all these records again."
            is_all = any(self._outputs[topic].units is None for topic in lost)
            raise PositionStop(f"{causes}.", effect, None if is_all else [(unit, None) for unit in units])
        log.warning("%s reads again all that its source system still has for these topics: %s.", self._name, causes)
        for topic in lost:
            self._put(topic, None)
        return units

    async def check(self, topics: Collection[str] | None = None) -> None:
        """Compare topics with the cluster while the task runs. Raises TopicChanged if the task must restart."""
        if lost := await self._review(list(self._outputs) if topics is None else topics):
            raise TopicChanged("; ".join(cause for _, cause in lost.values()) + ".")

    def _entries_of(self, topics: Collection[str], positions: Mapping[bytes, Any]) -> list[Any]:
        """Return the source partitions of the positions and annotations that belong to these topics."""
        writers = [self._outputs[topic].units for topic in topics]
        keys = [key for key in map(bytes.decode, positions) if any(it is None or key in it for it in writers)]
        systems = [
            annotation_unit((SourceSystem, key)) for key in keys if (SourceSystem, key) in self._store.annotations
        ]
        return [
            *(msgspec.json.decode(key)[1] for key in keys),
            *systems,
            *(annotation_unit((Output, it)) for it in topics),
        ]

    # --- decisions ----------------------------------------------------------------------------------------------------

    async def _review(self, topics: Collection[str]) -> dict[str, tuple[Action, str]]:
        """Apply the decisions that keep the positions. Returns the other ones by topic, with their causes."""
        found = await self._store.lookup.states(topics)
        states = {topic: await self._with_truncations(topic, state) for topic, state in found.items()}
        changes = {topic: self._change(topic, state) for topic, state in states.items()}
        harmless = {  # reading again duplicates nothing in these
            topic
            for topic, change in changes.items()
            if change is Change.DELETED or (change is Change.LOST_RECORDS and states[topic].is_compacted)
        }
        lost: dict[str, tuple[Action, str]] = {}
        for topic, change in changes.items():
            would_repeat = topic not in harmless or not harmless.issuperset(self._sharing_units(topic))
            action = decide(change, self._recovery, would_repeat=would_repeat)
            if action in (Action.REREAD, Action.STOP, Action.CONFIRM):
                lost[topic] = action, self._cause(topic, change, states[topic])
            else:
                self._continue(topic, change, action, states[topic])
        return lost

    async def _with_truncations(self, topic: str, state: TopicState) -> TopicState:
        """Find the partitions whose new leaders lack records of the source."""
        output, state = with_timelines(self._outputs[topic], state, self._offsets)
        self._outputs[topic] = output
        pairs = enumerate(zip(output.epochs, state.epochs, strict=False))
        epochs = {number: then for number, (then, now) in pairs if then != now}
        if not epochs or output.timeline != state.ancestry.current.id:
            return state
        return state._replace(truncations=await self._store.lookup.epoch_ends(state.topic_id, epochs))

    def _change(self, topic: str, state: TopicState) -> Change:
        output = self._outputs[topic]
        change = topic_change(output, self._setting, state, self._offsets)
        is_routed = self._has_transforms and topic not in output.tables
        is_other = change is Change.OTHER_TOPIC or (state.topic_id != output.topic_id and not is_routed)
        if self._source.tracks_topic_ids and is_other and change is not Change.NONE:
            self._put(topic, None)
            return Change.NONE
        return change

    def _sharing_units(self, topic: str) -> list[str]:
        units = self._outputs[topic].units
        return [name for name, it in self._outputs.items() if units is None or it.units is None or units & it.units]

    def _continue(self, topic: str, change: Change, action: Action, state: TopicState) -> None:
        if (output := self._outputs.get(topic)) is None:
            return
        if action is Action.RECOPY and (capture := self._source.capture_topics) is not None:
            log.warning("%s copies tables again: %s.", self._name, self._cause(topic, change, state))
            for table in output.tables:
                self.changes[Recopies, table] = Recopies(capture.request_copy(table))
        elif action is Action.WARN:
            self._warn(self._cause(topic, change, state), has_gap=change is not Change.GROWN)
        if change in (Change.OTHER_TOPIC, Change.DELETED):
            self._put(topic, None)
            return
        lost, now = lost_offsets(output, state, self._offsets), self._new(state, (), None)
        ends = [lost[number].start if number in lost else end for number, end in enumerate(output.ends)]
        former = output.former_ids if now.timeline == output.timeline else (*output.former_ids, output.timeline)
        new = replace(
            now,
            ends=(*ends, *[0] * state.partitions)[: state.partitions],
            units=output.units,
            tables=output.tables,
            former_ids=() if lost else former[-FORMER_IDS_MAX:],
            routing=output.routing,
        )
        if new != output:
            self._put(topic, new)

    def _cause(self, topic: str, change: Change, state: TopicState) -> str:
        lost = lost_offsets(self._outputs[topic], state, self._offsets)
        offsets = ", ".join(f"{at.start} to {at[-1]} of {topic}-{number}" for number, at in islice(lost.items(), 12))
        records = f"the source's records among the offsets {offsets}{', and more' * (len(lost) > 12)}"
        return {
            Change.NONE: f"{topic} is unchanged",
            Change.OTHER_TOPIC: f"the setting topic is {self._setting} now, and the earlier records went to {topic}",
            Change.DELETED: f"{topic} was deleted" + f", with {records}" * bool(lost),
            Change.LOST_RECORDS: f"after a restore, promotion, failback or truncation, {topic} lacks {records}",
            Change.GROWN: f"{topic} has {state.partitions} partitions now, so a row's older versions may be in another "
            "partition than its newest",
            Change.OLDER_POSITION: f"its positions are older than {topic}, which may have later records of the source",
        }[change]

    def _warn(self, cause: str, *, has_gap: bool = True) -> None:
        gone = "Its source system cannot send them again, unless it has kept them for a standby cluster."
        remedy = gone if self._recovery == "none" else RESET.format(self._name)
        log.warning("%s continues at its position, although %s.%s", self._name, cause, f" {remedy}" * has_gap)

    def _put(self, topic: str, output: Output | None) -> None:
        self.changes[Output, topic] = output
        if output is None:
            del self._outputs[topic]
        else:
            self._outputs[topic] = output

    def _new(self, state: TopicState, ends: tuple[int, ...], units: frozenset[str] | None) -> Output:
        output = Output(state.topic_id, ends, setting=self._setting, units=units, **last_copy(state, self._offsets))
        own, offsets = state.ancestry.current.id, self._offsets.ancestry.current.id
        return replace(output, routing=self._routing, timeline=own, offsets_timeline=offsets, epochs=state.epochs)

    # --- transactions -------------------------------------------------------------------------------------------------

    async def annotate(self, written: Mapping[str, Written], units: Mapping[str, set[bytes]]) -> AnnotationChanges:
        """Return what a transaction must store. ``units`` has those that wrote each topic. Raises TopicChanged."""
        states = await self._store.lookup.states(written, refreshes=False)
        for topic, each in written.items():
            if topic not in states or states[topic].topic_id != each.topic_id:
                raise TopicChanged(f"{topic} was replaced during a transaction.")
        await self.check([topic for topic, state in states.items() if self._differs(topic, state)])
        if written and not self._has_written:
            self._has_written = True
            self._check_first_topics(written.keys(), units)
        extended: AnnotationChanges = {
            (Output, topic): self._extended(topic, states[topic], each.ends, units.get(topic, ()))
            for topic, each in written.items()
        }
        return self.changes | extended

    def _differs(self, topic: str, state: TopicState) -> bool:
        output, now = self._outputs.get(topic), (state.ancestry.current.id, state.partitions, state.epochs)
        return output is not None and (output.timeline, len(output.ends), output.epochs) != now

    def _check_first_topics(self, topics: Collection[str], units: Mapping[str, set[bytes]]) -> None:
        """Warn if units continue in other topics after a start, as when a transform or a source's code has changed."""
        if self._recovery == "none" or any(topic in self._outputs for topic in topics):
            return
        if (self._source.tracks_topic_ids or self._source.captures_tables) and not self._has_transforms:
            return  # a new topic is that of a new table
        writers = {key.decode() for keys in units.values() for key in keys}
        earlier = sorted(name for name, it in self._outputs.items() if not (it.units and writers) or it.units & writers)
        if any(self._outputs[name].routing == self._routing for name in earlier):  # it routes by content or time
            log.info("%s writes to the new topic %s.", self._name, min(topics))
        elif earlier:
            self._warn(f"it writes to {min(topics)} now, and the earlier records went to {', '.join(earlier):.500}")

    def _extended(self, topic: str, state: TopicState, ends: tuple[int, ...], keys: Collection[bytes]) -> Output:
        output = self._outputs.get(topic) or self._new(state, (), frozenset())
        units = output.units.union(map(bytes.decode, keys)) if self.tracks_units and output.units is not None else None
        capture = self._source.capture_topics
        return replace(
            output,
            ends=tuple(max(pair) for pair in zip_longest(output.ends, ends, fillvalue=0)),
            units=units if units and len(units) <= UNITS_MAX else None,
            tables=output.tables.union(() if capture is None else capture.routed_to(topic)),
            former_ids=(),  # another copy of those topics would lack these records
            routing=self._routing,
        )

    def committed(self, changes: AnnotationChanges) -> None:
        """Note that the result of ``annotate`` is stored."""
        self._outputs |= {topic: each for (_, topic), each in changes.items() if isinstance(each, Output)}
        self.changes = {}


class TopicChanged(OttlaError):
    """A topic has lost records of a running source. The next start of its task decides what to do."""
