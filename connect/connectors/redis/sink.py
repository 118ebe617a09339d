"""The sink for Redis streams, which writes exactly once.

The id of an entry follows from its offset, so Redis rejects a repeated one. The hash ``STREAM:checkpoint`` has the
checkpoints of the input partition whose stream that would be without transforms, each with the last ids of its streams.
It changes in the transaction that adds the entries. Redis may lose single keys, so a checkpoint counts only as far as
its streams confirm it. The field ``writer`` has the key of the checkpoint whose records the stream has.

In a Redis Cluster, a transaction covers only one hash slot. So each input partition has its own transaction, and the
hash is named ``{STREAM}:checkpoint``, which has the slot of its stream.
"""

import logging
import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import cached_property
from itertools import chain, groupby
from typing import Any

import msgspec
from msgspec.structs import replace
from redis.asyncio import Redis
from redis.crc import key_slot
from redis.exceptions import NoPermissionError, ResponseError, WatchError

from ottla.client import ConfigError

from ...checkpoints import EPOCH_OFFSETS, LOST, Checkpoint, CheckpointUpdate, Strategy
from ...connector import Sink
from ...errors import CheckpointConflict, DestinationError
from ...model import Batch, Record
from ...outputs import OUTPUTS_MAX, foreign_output, shared_output, updates_of
from ...secrets import Secret
from .servers import Servers

log = logging.getLogger("ottla.connect")

OFFSET_MAX = 10**12
"""A larger entry id is no offset. Redis has generated it from the time in milliseconds, for another program."""
OLDER = "equal or smaller"
"""Part of the error with which Redis rejects an entry if the stream has it, or a later one."""
RESERVED = re.compile(r"(header\.)*(key|value)")
"""Names of headers that get the prefix ``header.``, so that no two names become the same."""
SUFFIX, WRITER = ":checkpoint", b"writer"

Hashes = dict[str, dict[bytes, bytes]]
"""The fields of ``STREAM:checkpoint``, by stream."""
Entries = dict[tuple[str, int], dict[str, list[Record]]]
"""The records of a batch, by input partition and stream."""


class _State(msgspec.Struct):
    checkpoint: Checkpoint
    streams: dict[str, int] = {}  # their last ids, the most recently written one last

    def verified(self, lasts: Mapping[str, int]) -> Checkpoint:
        """Return the checkpoint, lowered to where the first stream that has lost entries ends."""
        base = self.checkpoint.sequence(0)
        ends = (lasts[name] - base for name, last in self.streams.items() if lasts[name] < last)
        offset = min([self.checkpoint.offset, *(end if end > 0 else LOST for end in ends)])
        partial_end = max((lasts[name] - base for name in self.streams), default=0)
        return replace(self.checkpoint, offset=offset, partial_end=max(partial_end, 0))


class RedisSink(Sink):
    """Appends records to streams. Each entry has the fields ``key``, ``value`` and those of the headers.

    The id of an entry is the record's offset plus 1, so that Redis rejects duplicates.
    """

    url: Secret
    """Such as ``redis://localhost:6379/0`` or ``rediss://:${urlencode:env:PASSWORD}@db``."""
    stream: str = "{topic}-{partition}"
    """A partition's stream. It needs ``{partition}``, and for several topics ``{topic}``. Nothing else may write it."""
    length: int = 0
    """The approximate number of entries that Redis keeps in each stream. By default it keeps all."""

    checkpoint_strategy = Strategy.STORED_CHECKPOINT
    only_appends = True
    _may_store: bool | None = None  # the ACLs for release 0.4.0 allow no hashes
    _has_nomkstream = False

    async def open(self) -> None:
        if "{partition}" not in self.stream:
            raise ConfigError("stream needs {partition}: each partition has a stream.")
        self._servers = Servers(self.url)
        await self._servers.open()

    async def close(self) -> None:
        if hasattr(self, "_servers"):
            await self._servers.close()

    def destination_identity(self) -> object:
        return self.stream

    def _name(self, topic: str, partition: int) -> str:
        return self.stream.replace("{partition}", str(partition)).replace("{topic}", topic)

    def _hash_of(self, stream: str) -> str:
        if not self._servers.is_cluster or _slot(stream + SUFFIX) == _slot(stream):
            return stream + SUFFIX
        if _slot(tagged := f"{{{stream}}}{SUFFIX}") != _slot(stream):
            raise ConfigError(f"the braces in the stream {stream} are no hash tag.", hint="Set stream.")
        return tagged

    def _by_slot(self, partitions: Iterable[tuple[str, int]]) -> Iterable[list[tuple[str, int]]]:
        """Return the groups of input partitions that can share a transaction."""
        groups: dict[int, list[tuple[str, int]]] = {}
        for key in partitions:
            groups.setdefault(_slot(self._name(*key)) if self._servers.is_cluster else 0, []).append(key)
        return groups.values()

    @cached_property
    def _unstored(self) -> Hashes:
        """The hashes of a sink that may not store them. They outlast a reconnection."""
        return {}

    async def _check_permissions(self, redis: Redis, stream: str) -> bool:
        try:
            async with redis.pipeline() as pipeline:
                await pipeline.watch(self._hash_of(stream))
                pipeline.multi()  # type: ignore[no-untyped-call]
                pipeline.hgetall(self._hash_of(stream))
                pipeline.hset(self._hash_of(stream), "version", "1")
                await pipeline.execute()
        except NoPermissionError:
            text = "%s takes its position from the last ids. Allow it WATCH, UNWATCH, HGETALL and HSET on *%s."
            log.warning(text, self.connector_name, SUFFIX)
            return False
        except WatchError, ResponseError:  # which the first write reports, if it lasts
            pass
        return True

    async def _read(self, redis: Redis, streams: Collection[str]) -> tuple[Hashes, dict[str, _State], dict[str, int]]:
        """Return the hashes of streams, the states in them by key, and the last id of each stream that either names."""
        async with redis.pipeline(transaction=False) as pipeline:
            for name in streams if self._may_store else ():
                pipeline.hgetall(self._hash_of(name))
            found = await pipeline.execute() or [dict(self._unstored.get(name, ())) for name in streams]
            texts = ((key.decode(), text) for fields in found for key, text in fields.items() if b"/" in key)
            states = {key: msgspec.json.decode(text, type=_State) for key, text in texts}
            lasts = dict.fromkeys(chain(streams, *(state.streams for state in states.values())), 0)
            for name in lasts:
                pipeline.xinfo_stream(name)
            responses = await pipeline.execute(raise_on_error=False)
        for name, info in zip(lasts, responses, strict=True):
            if not isinstance(info, Exception):
                lasts[name] = int(info["last-generated-id"].partition(b"-")[0])
                self._has_nomkstream = "entries-added" in info
            elif "no such key" not in str(info):
                raise DestinationError(f"Redis refuses to describe the stream {name}: {info}") from info
            if lasts[name] % EPOCH_OFFSETS > OFFSET_MAX:
                raise ConfigError(f"another program writes to the stream {name}.", hint="Set stream.")
        return dict(zip(streams, found, strict=True)), states, lasts

    async def load_checkpoints(self, partitions: Sequence[tuple[str, int]]) -> Iterable[Checkpoint]:
        return [found for some in self._by_slot(partitions) for found in await self._load(some)]

    async def _load(self, partitions: Sequence[tuple[str, int]]) -> list[Checkpoint]:
        names = {self._name(*key): key for key in partitions}
        redis = await self._servers.owner_of(next(iter(names)))
        if self._may_store is None:
            self._may_store = await self._check_permissions(redis, next(iter(names)))
        hashes, states, lasts = await self._read(redis, names)
        found = [state.verified(lasts) for state in states.values()]
        for name, key in names.items():
            epoch, offset = divmod(lasts[name], EPOCH_OFFSETS)
            bare = Checkpoint(*key, offset, transforms="", epoch=epoch)
            if offset and WRITER not in hashes[name] and bare.key not in states:
                found.append(bare)
        return found

    def _by_stream(self, batch: Batch) -> Entries:
        """Group records by their input partition, and then by their stream."""
        entries: Entries = {key: {} for key in batch.ends}
        inputs: dict[str, tuple[str, int]] = {}
        for (output, key), some in groupby(batch, lambda it: ((it.topic, it.partition or 0), it.coordinates[:2])):
            if inputs.setdefault(name := self._name(*output), key) != key:
                raise shared_output(name, "{}-{}".format(*inputs[name]), "{}-{}".format(*key))
            if self._servers.is_cluster and _slot(name) != _slot(self._name(*key)):
                raise ConfigError(
                    f"Redis Cluster cannot write {name} together with the checkpoint of {self._name(*key)}.",
                    hint='Give the streams of a partition one hash tag: stream = "{topic}-{{partition}}".',
                )
            entries[key].setdefault(name, []).extend(some)
        return entries

    async def write(self, batch: Batch) -> None:
        entries, updates = self._by_stream(batch), list(updates_of(batch))
        for some in self._by_slot(entries):
            await self._write({key: entries[key] for key in some}, [it for it in updates if _input(it) in some])

    async def _write(self, entries: Entries, updates: Iterable[CheckpointUpdate]) -> None:
        names = {*(self._name(*key) for key in entries), *chain.from_iterable(entries.values())}
        redis = await self._servers.owner_of(next(iter(names)))
        try:
            async with redis.pipeline() as pipeline:
                if self._may_store:
                    await pipeline.watch(*map(self._hash_of, names), *(() if self._has_nomkstream else names))
                    pipeline.multi()  # type: ignore[no-untyped-call]
                hashes, states, lasts = await self._read(redis, names)
                for update in updates:
                    streams = entries[_input(update)]
                    self._advance(update, states.get(update.new.key), streams, hashes, lasts)
                    for name, records in streams.items():
                        self._add(pipeline, name, records, update.new, exists=lasts[name] > 0)
                for name, fields in hashes.items() if self._may_store else ():
                    pipeline.execute_command("HSET", self._hash_of(name), *chain.from_iterable(fields.items()))
                responses = await pipeline.execute(raise_on_error=False)
        except WatchError as error:
            raise CheckpointConflict from error
        except ResponseError as error:  # such as a replica, or maxmemory
            reason = str(error).rpartition("caused error: ")[2]  # without the command, which varies by attempt
            raise DestinationError(f"Redis refuses entries: {reason}") from error
        self._unstored.update({} if self._may_store else hashes)
        if None in responses:
            raise CheckpointConflict("a stream was evicted during a write. Set maxmemory-policy to noeviction")
        if errors := [each for each in responses if isinstance(each, Exception) and OLDER not in str(each)]:
            raise DestinationError(f"Redis refuses entries: {errors[0]}") from errors[0]

    def _advance(
        self,
        update: CheckpointUpdate,
        state: _State | None,
        streams: Mapping[str, list[Record]],
        hashes: Hashes,
        lasts: dict[str, int],
    ) -> None:
        """Check an update and the writers of its streams, and put both into ``hashes``."""
        (expected, new), home = update, self._name(update.new.topic, update.new.partition)
        if state is None and expected is not None and not expected.owner:
            state, hashes[home][WRITER] = _State(expected, {home: expected.sequence(expected.offset)}), new.key.encode()
        update.check(state.verified(lasts) if state else None)
        ends = {name: lasts[name] for name in (state.streams if state else ()) if lasts[name] > new.sequence(0)}
        for name, records in streams.items():
            if lasts[name] > new.sequence(0):
                is_own = name in ends or lasts[name] <= new.sequence(records[0].coordinates.offset)
                self._check_writer(name, hashes[name].get(WRITER, b"").decode(), update, is_own=is_own)
            hashes[name][WRITER] = new.key.encode()
            ends[name] = max(ends.pop(name, 0), new.sequence(records[-1].coordinates.offset + 1))
        hashes[home][new.key.encode()] = msgspec.json.encode(_State(new, dict(list(ends.items())[-OUTPUTS_MAX:])))

    def _check_writer(self, name: str, writer: str, update: CheckpointUpdate, *, is_own: bool) -> None:
        """Raise ConfigError if a stream would reject new entries as duplicates of another writer's."""
        expected, new = update
        if writer and writer.rpartition("/")[0] != new.key.rpartition("/")[0]:
            raise shared_output(name, "-".join(writer.split("/")[:2]), f"{new.topic}-{new.partition}")
        is_known = writer == new.key and expected is not None
        is_adopted = writer in ("", new.key) and (new.is_adopted or not self._may_store)
        if not (is_own or is_known or is_adopted):
            raise foreign_output(name, new)

    def _add(self, pipeline: Any, name: str, records: Sequence[Record], own: Checkpoint, *, exists: bool) -> None:
        # Redis may evict the stream to make room for this transaction. Creating it again would hide the gap.
        options = ["NOMKSTREAM"] if exists and self._has_nomkstream else []
        options += ("MAXLEN", "~", str(self.length)) if self.length else ()
        for record in records:  # xadd() takes no repeated fields
            fields = chain.from_iterable(_fields(record))
            pipeline.execute_command("XADD", name, *options, _number(record, own.sequence(1)), *fields)

    def describe(self, batch: Batch) -> Iterable[str]:
        for record in batch:
            fields = ", ".join(f"{field!r}: {value!r}" for field, value in _fields(record))
            yield f"XADD {self._name(record.topic, record.partition or 0)} {_number(record, 1)} {{{fields}}}"


def _slot(key: str) -> int:
    return key_slot(key.encode())


def _input(update: CheckpointUpdate) -> tuple[str, int]:
    return update.new.topic, update.new.partition


def _number(record: Record, first: int) -> str:
    at = record.coordinates
    return f"{first + at.offset}-{at.part}"


def _fields(record: Record) -> list[tuple[str, Any]]:
    fields = [(f"header.{name}" if RESERVED.fullmatch(name) else name, value or b"") for name, value in record.headers]
    if record.key is not None:
        fields.append(("key", record.key))
    if record.value is not None or not fields:
        fields.append(("value", record.value or b""))
    return fields
