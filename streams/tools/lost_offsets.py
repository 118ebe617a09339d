"""Finds stores whose inputs have lost their committed offsets. Reading such an input again would apply it twice."""

from collections.abc import Collection, Mapping

from ottla.client import Client, ConfigError
from ottla.client.spi.cluster import group_if_any, partitions_with_offsets

from ..dsl.topology import Topology
from ..errors import START_OVER
from ..registry.topologies import Program
from ..state.changelog import TIMES
from ..state.store import StoreSpec


class LostOffsetsCheck:
    """Compares an application's stores with its group's offsets. Methods raise OttlaError.

    ``last`` is the topology that ran last, if known. ``present`` has the partition count of each existing topic.
    """

    def __init__(self, client: Client, graph: Topology, last: Program, present: Mapping[str, int]) -> None:
        self._client = client
        self._graph = graph
        self._last = last
        self._present = present

    async def refusal(self, spec: StoreSpec) -> ConfigError | None:
        """Return an error if a store has entries, but no offset in an input partition from which they came."""
        graph = self._graph
        own = graph.subtopology_of(graph.changelogs[spec.changelog])
        repartitioned = (topic for topic in graph.subtopologies[own] if topic in graph.repartition_topics)
        upstream = {each for topic in repartitioned for each in graph.subtopologies_upstream(topic)} - {own}
        for subtopology in (*sorted(upstream), own):
            if lost := await self._lost_partition(spec, subtopology, is_upstream=subtopology != own):
                return ConfigError(
                    f"the store {spec.name} has entries, but the group {graph.app} has no offset in "
                    f"{lost[0]}-{lost[1]}, so records could be applied twice. The offsets were deleted, or the topic "
                    "was created again.",
                    hint="To keep the store, name the first record that it lacks, by an offset, a time, start or "
                    f"end: ottla group seek {graph.app} -t {lost[0]} --to POSITION. {START_OVER}",
                )
        return None

    async def _lost_partition(self, spec: StoreSpec, subtopology: str, *, is_upstream: bool) -> tuple[str, int] | None:
        for topic, numbers in (await self._without_offsets(subtopology)).items():
            if is_upstream and len(numbers) < self._present.get(topic, 0):
                continue  # these partitions may have got their first records since the last commit
            numbers = await self._written(topic, numbers)
            if not numbers or await self._is_running():
                continue
            # Through a repartition topic, a record may have reached any task of the store.
            tasks = range(self._present[spec.changelog]) if is_upstream else numbers
            for task in await self._written(spec.changelog, tasks):
                number = numbers[0] if is_upstream else task
                # The offsets are read again, since another worker may have made its first commit meanwhile.
                if await self._has_entries(spec, task) and number in (await self._without_offsets(subtopology))[topic]:
                    return topic, number
        return None

    async def _without_offsets(self, subtopology: str) -> dict[str, list[int]]:
        """Return the partitions that should have an offset, but have none, for each input of a subtopology."""
        graph = self._graph
        inputs = graph.subtopologies[subtopology]
        counts = {topic: self._present.get(topic, 0) for topic in graph.topics}
        known = await partitions_with_offsets(self._client.cluster, graph.app, counts)
        topics = {topic for topic, _ in known}
        tasks = {number for topic, number in known if topic in inputs}
        read_before = {topic for each in self._last for topic in each.topics}
        # A version may add an input. And a task's first commit lacks an input whose leader had not responded yet.
        return {
            topic: [number for number in range(counts[topic]) if topic not in topics or number not in tasks]
            if topic in read_before or not (self._last or known)
            else []
            for topic in inputs
        }

    async def _is_running(self) -> bool:
        """Whether other workers run. They have passed this check, and may be about to commit in a new input."""
        group = await group_if_any(self._client.admin, self._graph.app)
        return group is not None and bool(group.members)

    async def _written(self, topic: str, numbers: Collection[int]) -> list[int]:
        """Return the partitions among ``numbers`` that may ever have had records."""
        partitions = (await self._client.admin.describe_topic(topic)).partitions if numbers else ()
        return [number for number in numbers if number < len(partitions) and partitions[number].end_offset != 0]

    async def _has_entries(self, spec: StoreSpec, number: int) -> bool:
        async with self._client.consumer(spec.changelog, partitions=[number]) as consumer:
            async for record in consumer.read_to_end():
                if not (spec.keeps_times and record.key == TIMES):
                    return True
        return False
