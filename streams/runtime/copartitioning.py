"""Stops an application whose inputs are not co-partitioned as a join or store needs, judging by the keys that it reads.

The topics of a subtopology must have each key in the same partition. Java and Ottla place keys by murmur2, librdkafka
by CRC-32, and a producer may have any other partitioner. Any partitioner works if all inputs use it, so keys outside of
their murmur2 partition stop the worker only with one of two findings:

* Keys were read from two partitions each. One such key suffices if known partitioners explain all keys. Otherwise it
  takes several, since a producer may send a record to every partition to advance the watermarks.
* The keys of one topic fit a known partitioner too well for chance, but no known partitioner fits both it and another
  topic. This also works if a key's two partitions are on different workers. Repartition topics always use murmur2.

A worker checks the newest records of all partitions before it starts, and then each batch before it is processed.
"""

import math
import zlib
from collections.abc import Iterable, Mapping
from itertools import combinations, islice

from ottla.client import ConfigError, partition_for_key
from ottla.client.spi.records import Partitioner

from ..dsl.topology import Topology
from ..rows import InputBatch

SAMPLE = 100
"""Up to so many new keys of each batch are checked."""
START_RECORDS = 50
"""So many of the newest records of each partition are checked before a worker starts."""
KEYS_MAX = 10_000
"""The number of keys whose partition is remembered for each topic."""
EVIDENCE_BITS = 13
"""Keys fit a partitioner significantly if random partitions would do so once in 2**13 cases."""
SETTLED_BITS, SETTLED_SHARE = 5_000, 16
"""With so much evidence, which takes some thousand keys, only one in SETTLED_SHARE keys is checked."""
EXCEPTIONS_MAX = 2
"""So many keys may be in several partitions on purpose."""


def _crc32(key: bytes, count: int) -> int:
    return zlib.crc32(key) % count


class _Placement:
    """The sampled keys of one topic, and how well the known partitioners explain them."""

    def __init__(self, topic: str, *, is_repartition: bool) -> None:
        self.topic = topic
        self.partitions: dict[int, int] = {}  # by the hash of a key, which may be large
        known: list[Partitioner] = [partition_for_key] if is_repartition else [partition_for_key, _crc32]
        # For each partitioner that is not ruled out, the hashes of the keys that it would have placed elsewhere.
        self.fitting: dict[Partitioner, set[int]] = {partitioner: set() for partitioner in known}
        self.bits = math.inf if is_repartition else 0.0  # of evidence for the partitioners in ``fitting``

    def note(self, key: bytes, partition: int, count: int) -> None:
        """Record that ``key`` was read from ``partition``, and rule out the partitioners that place it elsewhere."""
        if len(self.partitions) == KEYS_MAX:
            self.partitions.clear()
        if hash(key) not in self.partitions:
            self.bits += math.log2(count)
        self.partitions[hash(key)] = partition
        for partitioner, exceptions in list(self.fitting.items()):
            if partitioner(key, count) != partition:
                exceptions.add(hash(key))
                if len(exceptions) > EXCEPTIONS_MAX:
                    del self.fitting[partitioner]

    def fits_exactly(self, partitioner: Partitioner) -> bool:
        return self.fitting.get(partitioner) == set()

    def contradicts(self, other: "_Placement") -> bool:
        """Return whether the sampled keys give significant evidence that two topics have different partitioners."""
        bits = sum(placement.bits for placement in (self, other) if not all(placement.fitting.values()))
        return not self.fitting.keys() & other.fitting.keys() and bits >= EVIDENCE_BITS


class CopartitionCheck:
    """Samples the keys of the inputs of stores. ``topics`` are these inputs."""

    def __init__(self, graph: Topology) -> None:
        self._graph = graph
        self._inputs: dict[str, tuple[_Placement, list[_Placement]]] = {}  # by topic, with all of its subtopology
        self._split: dict[str, set[int]] = {}  # by subtopology, the hashes of keys that were in two partitions
        for subtopology in {graph.subtopology_of(topic) for topic in graph.changelogs.values()}:
            topics = graph.subtopologies[subtopology]
            group = [_Placement(topic, is_repartition=topic in graph.repartition_topics) for topic in topics]
            self._inputs |= {each.topic: (each, group) for each in group if each.topic not in graph.repartition_topics}
        self.topics = sorted(self._inputs)

    def check(self, batch: InputBatch, partitions: Mapping[str, int]) -> None:
        """Raise ConfigError if a batch shows mixed partitioners. ``partitions`` is each topic's partition count."""
        if batch.topic not in self._inputs or (count := partitions[batch.topic]) == 1:
            return
        (own, group), number = self._inputs[batch.topic], batch.partition
        split = self._split.setdefault(group[0].topic, set())
        keys: Iterable[bytes] = filter(None, dict.fromkeys(batch.keys))
        if own.bits > SETTLED_BITS:  # the same keys in all topics, so that a key in two partitions is still found
            keys = (key for key in keys if zlib.crc32(key) < (1 << 32) // SETTLED_SHARE)
        new = (key for key in keys if own.partitions.get(hash(key)) != number)
        for key in (sample := list(islice(new, SAMPLE))):
            if any(each.partitions.get(hash(key), number) != number for each in group):
                split.add(hash(key))
            own.note(key, number, count)
        if not sample:
            return
        is_explained = all(each.fits_exactly(partition_for_key) or each.fits_exactly(_crc32) for each in group)
        is_split = len(split) > (0 if is_explained else EXCEPTIONS_MAX)
        if is_split or any(one.contradicts(other) for one, other in combinations(group, 2)):
            raise self._refusal(group)

    def _refusal(self, group: list[_Placement]) -> ConfigError:
        suspects = [each for each in group if not each.fits_exactly(partition_for_key)] or group
        first, others = suspects[0], " and ".join(each.topic for each in group if each is not suspects[0])
        effect = f"is not co-partitioned with {others}, so joins would miss matches"
        if not others:
            effect = "has the same key in several partitions, so each of them would have its own state for it"
        cause = "by another partitioner than murmur2, or before the topic got more partitions"
        if first.fits_exactly(_crc32):
            cause = "by CRC-32, the default partitioner of librdkafka (confluent-kafka, kcat), and not by murmur2"
        lines = " and ".join(
            f'app.stream("{topic}", ...).repartition()' + f'.table("{topic}")' * (topic in self._graph.tables)
            for topic in (each.topic for each in suspects)
        )
        return ConfigError(
            f"{first.topic} {effect}: keys were placed {cause}.",
            code="OTTLA-NOT-COPARTITIONED",
            hint=f'Use {lines}, and give the joins after it a name="...". If the application has handled records '
            "before, then run ottla streams reset, which deletes the stores, rebuilds them from what the inputs still "
            "have, and repeats the outputs.",
        )
