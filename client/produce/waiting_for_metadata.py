"""The producer's staging area for records whose topic metadata, or schema, are not known yet."""

import asyncio
from collections.abc import Callable

from ..cluster.metadata import Cluster
from ..errors import BufferFull, OttlaError, TopicNotFound
from .accumulator import Accumulator
from .failures import FailureReporter
from .options import ProducerOptions
from .outcome import SendWaiter
from .placement import EncodedRecord, EncodedRecords, Placement, ProducerTopic
from .progress import DeliveryProgress
from .schema_ids import framed
from .sender import unsent


class Staging:
    """Keeps records until their topic's metadata arrive, then adds them to batches.

    ``held_bytes`` counts the staged records as if they were in a batch. ``progress`` is told when records have failed.
    """

    def __init__(
        self,
        cluster: Cluster,
        options: ProducerOptions,
        accumulator: Accumulator[SendWaiter],
        placement: Placement,
        failures: FailureReporter,
        progress: DeliveryProgress,
        wake: Callable[[], None],
    ) -> None:
        self._cluster = cluster
        self._options = options
        self._accumulator = accumulator
        self._placement = placement
        self._failures = failures
        self._progress = progress
        self._wake = wake
        self.held_bytes = 0

    def stage(self, topic: ProducerTopic, record: EncodedRecord | EncodedRecords) -> None:
        """Keep a record, or several, until their topic's metadata are known. Raises BufferFull."""
        cost = record.cost
        held = self.held_bytes + self._accumulator.buffered_bytes
        if held and held + cost > self._options.buffer_bytes:
            raise BufferFull(f"{held} bytes wait for {topic.name}'s metadata.", hint="Await send() instead.")
        topic.staged.append(record)
        self.held_bytes += cost
        if topic.opening is None:
            topic.opening = asyncio.create_task(self._open_topic(topic), name=f"open-{topic.name}")

    async def _open_topic(self, topic: ProducerTopic) -> None:
        try:
            await self._cluster.topic(topic.name, auto_create=True, timeout_s=self._options.delivery_timeout_s)
            await self._append_staged(topic)
        except OttlaError as error:
            self.fail(topic, error)
        except Exception as error:  # a bug, which the waiting senders must learn of
            self.fail(topic, unsent(topic.name, error))
            raise
        finally:
            topic.opening = None

    async def _append_staged(self, topic: ProducerTopic) -> None:
        while topic.staged:
            layout = self._placement.layout(topic)
            if layout is None:
                raise TopicNotFound(f"there is no topic {topic.name}.")
            record = topic.staged[0]
            try:
                record = await framed(record)
                if isinstance(record, EncodedRecord):
                    self._placement.append(topic, layout, record)
                else:
                    self._placement.extend(topic, layout, record)
            except BufferFull:
                await self._progress.wait()
                continue
            except Exception as error:  # only this record is faulty, or the partitioner failed for it
                self._failures.report(record.waiters, error)
            self.held_bytes -= topic.staged.popleft().cost
        self._wake()

    def fail(self, topic: ProducerTopic, error: OttlaError) -> None:
        """Fail all staged records of the topic."""
        while topic.staged:
            record = topic.staged.popleft()
            self.held_bytes -= record.cost
            self._failures.report(record.waiters, error)
        self._progress.note()
