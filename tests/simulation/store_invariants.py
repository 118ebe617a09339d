"""Invariants of tiered storage: the store, the pointers and the logs agree. They read all three from outside."""

from collections.abc import Iterator
from itertools import pairwise
from typing import Any

from ottla.broker.replication.replica import Replica
from ottla.log.batch.records import RecordBatch, batches_in
from ottla.log.partition.producer_state import ProducerStateManager
from ottla.log.remote.part import Footer, PartName, decode_footer, matching_parts, partition_folder
from ottla.log.remote_pointer import NO_POINTER, RemotePart, RemotePointer
from ottla.raft.metadata.image import MetadataImage

from .invariants import bytes_between, last_batches, unexpired
from .world import SimulatedCluster, Violation

RISING = ("start_offset", "end_offset", "next_number", "kept_number", "deleted_number")


class StoreInvariants:
    """The checks raise Violation. They do not allow for a recovery of the quorum, which sets pointers back."""

    def __init__(self, cluster: SimulatedCluster) -> None:
        assert cluster.store is not None
        self._cluster = cluster
        self._store = cluster.store
        self._image: MetadataImage | None = None  # the newest that any node has had
        self._pointers: dict[Any, RemotePointer] = {}
        self._kept: dict[Any, dict[str, RemotePart]] = {}  # the parts of each pointer by name, in order
        self._names: dict[Any, str] = {}  # by partition and number, of all parts that a pointer has had
        self._footers: dict[str, Footer] = {}

    def check(self) -> None:
        """Check what must hold at every moment. Call it often."""
        for _, manager in self._managers():
            if self._image is None or manager.image.index > self._image.index:
                self._follow(manager.image)
        for kept in self._kept.values():
            self._hold(kept.keys() <= self._store.objects.keys(), "the store lacks a part that a pointer has")
        self._hold(not self._store.repeated, f"names of parts were used twice: {self._store.repeated}")
        for where, key, replica in self._replicas():
            log, own, newest = replica.log, replica.pointer, self._pointers.get(key)
            if newest is not None:
                end = max(newest.start_offset, newest.end_offset)
                self._hold(log.local_start_offset <= end, f"{where} has deleted records that are not uploaded")
            if replica.leader is not None and own.has_records:
                self._hold(log.log_start_offset == own.start_offset, f"{where} starts elsewhere than its pointer")
                self._hold(log.log_end_offset >= own.end_offset, f"{where} leads, and ends below the remote end")

    def unused(self) -> list[str]:
        """Return the objects that no pointer has."""
        used = {"store-id", *(name for kept in self._kept.values() for name in kept)}
        for key, pointer in self._pointers.items():  # a trim does not always pass it at once
            used |= {self._name(key, pointer.oldest)} if pointer.oldest and pointer.has_records else set()
        return sorted(self._store.without_claims() - used)

    async def check_at_rest(self, seconds: float = 60) -> None:
        """Wait until no object is unused. Then compare each replica with the store."""
        try:
            await self._cluster.until(lambda: not self.unused(), "swept", seconds)
        except Violation:
            raise Violation(f"objects are unused: {self.unused()}") from None
        self.check()
        for where, key, replica in self._replicas():
            if replica.pointer == self._pointers.get(key) and replica.pointer.has_records:
                self._compare(where, replica, self._kept[key])

    def _compare(self, where: str, replica: Replica, kept: dict[str, RemotePart]) -> None:
        """Check that local batches equal remote ones, and that a replica knows the epochs and producers of both."""
        log, end = replica.log, replica.pointer.end_offset
        remote = _batches(b"".join(self._store.objects[name][: part.record_bytes] for name, part in kept.items()))
        local = _batches(bytes_between(log, log.local_start_offset, log.log_end_offset))
        for offset, (_, data) in local.items():
            self._hold(offset >= end or remote[offset][1] == data, f"{where} and the store differ at {offset}")
        producers = ProducerStateManager()
        for offset, (batch, _) in (remote | local).items():
            producers.update(batch, 0)
            is_known = offset < log.log_start_offset or log.epoch_of(offset) == batch.leader_epoch
            self._hold(is_known, f"{where} has the wrong epoch for offset {offset}")
        if not log.log_start_offset:
            stored, known = (unexpired(self._cluster, last_batches(each)) for each in (producers, log._producers))
            self._hold(stored == known, f"{where}: producers are not the store's")

    def _follow(self, image: MetadataImage) -> None:
        self._image, before = image, self._pointers
        self._pointers = {
            (topic_id, number): pointer
            for topic_id, pointers in image.remote.pointers.items()
            for number, pointer in pointers.items()
        }
        self._kept = {key: kept for key, kept in self._kept.items() if key in self._pointers}
        for key, pointer in self._pointers.items():
            if pointer != (old := before.get(key, NO_POINTER)):
                fallen = [name for name in RISING if getattr(pointer, name) < getattr(old, name)]
                self._hold(not fallen, f"{fallen} of a pointer fell: {old}, {pointer}")
                self._kept[key] = self._parts(key, pointer)

    def _parts(self, key: Any, pointer: RemotePointer) -> dict[str, RemotePart]:
        if pointer.newest is None or not pointer.has_records:
            return {}
        parts = list(matching_parts(pointer.newest, lambda part: self._footer(key, part), pointer.start_offset))
        self._hold(parts[0].start_offset <= pointer.start_offset, f"no part has the start of {pointer}")
        for first, second in pairwise(parts):
            follows = (first.number + 1, first.end_offset) == (second.number, second.start_offset)
            self._hold(follows, f"parts overlap or leave a gap: {first}, {second}")
        for part in parts:
            name = self._name(key, part)
            self._hold(self._names.setdefault((key, part.number), name) == name, f"{name} has replaced another part")
        return {self._name(key, part): part for part in parts}

    def _name(self, key: Any, part: RemotePart) -> str:
        assert self._image is not None
        return PartName.of(part).within(partition_folder(self._image.cluster_id or "", *key))

    def _footer(self, key: Any, part: RemotePart) -> Footer:
        if (name := self._name(key, part)) not in self._footers:
            self._hold(name in self._store.objects, "the store lacks a part that a pointer has")
            self._footers[name] = decode_footer(self._store.objects[name][part.record_bytes :])
        return self._footers[name]

    def _managers(self) -> Iterator[tuple[str, Any]]:
        for member in self._cluster.running():
            if member.node is not None and member.node.components is not None:
                yield member.host, member.node.components.manager

    def _replicas(self) -> Iterator[tuple[str, Any, Replica]]:
        for host, manager in self._managers():
            for key, replica in manager.replicas.items():
                if replica.log.config.is_tiered:
                    yield f"{replica.name} on {host}", tuple(key), replica

    def _hold(self, condition: bool, text: str) -> None:
        if not condition:
            raise Violation(f"at {self._cluster.loop.now:.3f} s: {text}")


def _batches(data: bytes) -> dict[int, tuple[RecordBatch, bytes]]:
    """Return each batch and its bytes by its base offset."""
    found, position = {}, 0
    for batch in batches_in(data):
        found[batch.base_offset] = batch, data[position : position + batch.size_bytes]
        position += batch.size_bytes
    return found
