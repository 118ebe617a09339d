"""Lets a test hand batches to a sink directly, with the checkpoints that a task would add."""

from ottla.client.spi.origins import ALL, ancestry_of
from ottla.connect.tasks.sink.decision import Log
from ottla.connect.tasks.sink.positions import InputTopic, SinkPositions
from ottla.connect.testing.memory_cluster import MemoryCluster


class Driven:
    """Stands for a sink. ``offsets`` is an assignment of partitions, which ``write`` makes if there was none."""

    def __init__(self, sink):
        sink.connector_name = sink.connector_name or "sink"
        cluster = MemoryCluster(())
        vars(self).update(sink=sink, cluster=cluster, positions=SinkPositions(sink, cluster))

    def __getattr__(self, name):
        return getattr(self.sink, name)

    def __setattr__(self, name, value):
        setattr(self.sink, name, value)

    async def offsets(self, partitions):
        """Return the offsets that the destination has."""
        for name in dict(partitions):
            topic_id = self.sink.topic_ids.get(name, "first")
            logs = {number: Log(0, ALL, ancestry_of(topic_id, None)) for topic, number in partitions if topic == name}
            await self.positions.begin(name, InputTopic(topic_id, 100, logs, {}))
        return {key: offset for key in partitions if (offset := self.cluster.commits[key].written) is not None}

    async def write(self, batch):
        await self.offsets([key for key in batch.ends if key not in self.cluster.commits])
        return await self.positions.write(batch, batch.ends)

    async def verify(self):
        for key in self.cluster.commits:
            await self.positions.verify([key])
