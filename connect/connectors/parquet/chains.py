"""Stores checkpoints in a ``Folder`` of immutable files, which has no transactions. Parquet and objects share this.

The files of an output partition form a chain: each has its first offset in its name, and its end in its metadata. An
input partition has one replaceable checkpoint file, which also names the last file of each of its chains. A write

1. notes the name of the next file there, by a compare-and-set, which fences other tasks;
2. creates that file, unless it exists. Then another attempt has created it, and its records are skipped;
3. after the last file, stores the new checkpoint.

So all attempts use the same name for the same records, and files may be merged or moved once they are complete. A chain
is listed only if no checkpoint names it, as at its first file and after an upgrade.
"""

import logging
from bisect import bisect_left
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from itertools import count
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from ottla.client import ConfigError
from ottla.client.spi.records import TopicPartitionKey

from ...checkpoints import EPOCH_OFFSETS, LOST, Checkpoint, CheckpointUpdate, written_offset
from ...errors import CheckpointConflict, DestinationError
from ...model import Batch, Columns
from ...outputs import OUTPUTS_MAX, foreign_output, inputs_of, shared_output, updates_of
from ..days import end_of_day
from .folder import Denied, Folder
from .options import checkpoint_name, file_name, last_file

log = logging.getLogger("ottla.connect")


class CoveredRange(msgspec.Struct, frozen=True):
    """The input partition of a file, and the offset after its last record. Earlier releases left fields empty."""

    topic: str
    topic_id: str
    partition: int
    end: int
    history: str = ""
    slot: int = 0


class _LastFile(msgspec.Struct, frozen=True, omit_defaults=True):
    """The end of a chain. With ``planned``, the file ``name`` may not exist yet, and begins at ``end``."""

    name: str = ""
    end: int = 0
    planned: CoveredRange | None = None


class _State(msgspec.Struct):
    checkpoint: Checkpoint
    chains: dict[str, _LastFile] = {}  # by "PARTITION/TOPIC" of the output, the most recently written one last


class Output(NamedTuple):
    """The records of one chain. ``create`` writes a slice of them under a name, or returns False if that exists."""

    records: Columns
    create: Callable[[str, slice, CoveredRange], Awaitable[bool]]


class FileChains:
    """The checkpoints of the files that ``template`` names. ``read_range`` reads the metadata of such a file.

    With ``is_contiguous``, a name has the end of the previous file instead of the first record's offset.
    """

    def __init__(
        self,
        folder: Folder,
        template: str,
        read_range: Callable[[str], Awaitable[CoveredRange]],
        *,
        is_contiguous: bool,
    ) -> None:
        self._folder, self._template, self._read_range = folder, template, read_range
        self._is_contiguous = is_contiguous
        self._may_store: bool | None = None  # a login for release 0.4.0 may be unable to replace objects
        self._has_created = False
        self._unstored: dict[str, _State] = {}

    async def _check_permissions(self, partitions: Iterable[TopicPartitionKey], owner: str) -> None:
        """Decide whether checkpoints are stored. Until a file has been created, a denial may be temporary."""
        if self._may_store or self._has_created:
            return
        name = checkpoint_name(self._template, "permissions")
        # Ignoring a stored checkpoint would repeat records, so the writes must then fail until they are allowed again.
        may_store = await self._folder.may_replace(name) or await self._has_checkpoint(partitions)
        if not may_store and self._may_store is None:
            log.warning("%s may not read and replace %s, so it stores no checkpoints there.", owner, name)
        elif may_store and self._may_store is False:
            log.info("%s has regained access to its checkpoints, and stores them again.", owner)
        self._may_store = may_store

    async def _has_checkpoint(self, partitions: Iterable[TopicPartitionKey]) -> bool:
        for topic, partition in partitions:
            name = checkpoint_name(self._template, Checkpoint(topic, partition, 0).key)
            if (await self._folder.read_versioned(name))[0] is not None:
                return True
        return False

    async def _read(self, key: str) -> tuple[_State | None, object]:
        if not self._may_store:
            return self._unstored.get(key), None
        data, version = await self._folder.read_versioned(name := checkpoint_name(self._template, key))
        try:
            return None if data is None else msgspec.json.decode(data, type=_State), version
        except msgspec.DecodeError as error:
            raise DestinationError(f"{name} is damaged. Remove it: the sink then resumes after its files") from error

    async def _save(self, state: _State, version: object) -> object:
        if not self._may_store:
            self._unstored[state.checkpoint.key] = state
            return None
        name = checkpoint_name(self._template, state.checkpoint.key)
        if (version := await self._folder.replace(name, msgspec.json.encode(state), version)) is None:
            raise CheckpointConflict(f"{name} has changed")
        return version

    async def _listed(self, topic: str, partition: int) -> tuple[str, int, CoveredRange] | None:
        """Return the name, the epoch and the range of a chain's last file."""
        with suppress(Denied):  # a file that the checkpoint does not cover is then found by its name
            if found := await last_file(self._template, topic, partition, self._folder.names):
                return found[0], found[1] // EPOCH_OFFSETS, await self._read_range(found[0])
        return None

    async def load(self, partitions: Sequence[TopicPartitionKey], owner: str) -> list[Checkpoint]:
        await self._check_permissions(partitions, owner)
        self._unstored.clear()
        found = []
        for topic, partition in partitions:
            for slot in count():
                if (state := (await self._read(Checkpoint(topic, partition, 0, slot=slot).key))[0]) is None:
                    break
                found.append(await self._verified(state))
            if not slot and (last := await self._listed(topic, partition)):
                _, epoch, it = last
                if (it.topic, it.partition) in ((topic, partition), ("", 0)):
                    found.append(Checkpoint(topic, partition, it.end, it.topic_id, it.history, "", "", "", epoch=epoch))
        return found

    async def _verified(self, state: _State) -> Checkpoint:
        ends = [(last.planned or last).end for last in state.chains.values()]
        checkpoint = replace(state.checkpoint, partial_end=max(ends, default=0))
        for output, last in list(state.chains.items())[-1:]:
            if last.planned is None and await self._folder.is_missing(last.name):
                partition, _, topic = output.partition("/")
                left = await self._listed(topic, int(partition))
                return replace(checkpoint, output_end=min(left[2].end, checkpoint.offset) if left else 0)
        return checkpoint

    async def write(self, batch: Batch, outputs: Sequence[Output]) -> dict[TopicPartitionKey, int]:
        """Write the outputs of a batch, and its checkpoints. Returns their offsets, which may be ahead of the batch."""
        inputs, written = inputs_of(batch), list[tuple[_State, object]]()
        for update in updates_of(batch):
            key = update.new.topic, update.new.partition
            if self._may_store is False:
                await self._check_permissions([key], update.new.owner)
            written.append(await self._write(update, [each for each in outputs if inputs[each.records[:2]] == key]))
        # These come last, so that a store that allows one write a second to a name delays a batch only once.
        for state, version in written:
            await self._save(state, version)
        ends = (state.checkpoint for state, _ in written)
        return {(end.topic, end.partition): end.offset if self._may_store else LOST for end in ends}

    async def _write(self, update: CheckpointUpdate, outputs: Sequence[Output]) -> tuple[_State, object]:
        """Create the files of one input partition. Returns the state to save, and the version that it replaces."""
        (expected, new), (state, version) = update, await self._read(update.new.key)
        listed = None if expected is None or expected.owner else expected
        done = written_offset(update, state.checkpoint if state else listed)
        if state is None or state.checkpoint.epoch != new.epoch or done < state.checkpoint.offset:
            state = _State(replace(new, offset=min((each.records.offsets[0] for each in outputs), default=done)))
        for output in outputs:
            version = await self._append(state, version, output, done)
        state.checkpoint = replace(new, offset=max(new.offset, done))
        for chain, last in list(state.chains.items())[:-OUTPUTS_MAX]:
            if (last.planned or last).end <= new.offset:
                del state.chains[chain]
        return state, version

    async def _append(self, state: _State, version: object, output: Output, done: int) -> object:
        """Create the files for those records that a chain lacks. Returns the version of the checkpoint file."""
        (topic, partition, offsets, times_ms, *_), own = output.records, state.checkpoint
        covered = CoveredRange(own.topic, own.topic_id, own.partition, 0, own.history, own.slot)
        last = state.chains.pop(chain := f"{partition}/{topic}", None) or _LastFile()
        if not last.name and (listed := await self._listed(topic, partition)) and listed[1] >= own.epoch:
            first = max(offsets[0], done) if listed[1] == own.epoch else -1
            last = _LastFile(listed[0], _end(listed[0], listed[2], covered, own, first))
        while (begin := bisect_left(offsets, max(last.end, done))) < len(offsets):
            stop = end_of_day(offsets, times_ms, begin) if "{date}" in self._template else len(offsets)
            covered, start = replace(covered, end=offsets[stop - 1] + 1), offsets[begin]
            if last.planned is not None and last.planned.end > start:
                name, planned = last.name, replace(last.planned, end=max(last.planned.end, covered.end))
            else:
                number = own.sequence(last.end if self._is_contiguous and last.end else start)
                name, planned = file_name(self._template, topic, partition, number, times_ms[begin]), covered
            state.chains[chain] = _LastFile(name, last.end, planned)
            version, end = await self._save(state, version), covered.end
            if await output.create(name, slice(begin, stop), replace(planned, end=end)):
                self._has_created = True
            else:
                end = _end(name, await self._read_range(name), planned, own, start)
                if end <= last.end:
                    raise ConfigError(f"{name} ends at offset {end}, before its start.", hint="Restore its name.")
            last = _LastFile(name, end)
        if last.name:
            state.chains[chain] = last
        return version


def _end(name: str, found: CoveredRange, expected: CoveredRange, own: Checkpoint, first: int) -> int:
    """Return the end of a file. Raises ConfigError if the records from ``first`` on would wrongly count as written."""
    if (found.topic, found.partition) not in ((own.topic, own.partition), ("", 0)):
        raise shared_output(name, f"{found.topic}-{found.partition}", f"{own.topic}-{own.partition}")
    is_own = replace(found, end=expected.end) == expected or (own.is_adopted and found.topic_id in ("", own.topic_id))
    if found.end > first and (first < 0 or not is_own):
        raise foreign_output(name, own)
    return found.end
