"""A member that was stopped while it asked for its offsets does not begin, since its session may be over."""

from types import SimpleNamespace
from typing import Any

from ottla.client.cluster.metadata import Cluster
from ottla.client.consume.options import ConsumerOptions
from ottla.client.consume.start_offsets import StartOffsets
from ottla.client.group.options import GroupOptions
from ottla.client.group.partitions import LATE_S, GroupPartitions
from ottla.log.model import TopicPartition
from ottla.protocol.committed_offsets import FetchedOffset

MINE = frozenset({TopicPartition("t", 0)})


class HandClock:
    now_s = 0.0

    def monotonic(self) -> float:
        return self.now_s


class Stopped:
    """Commits whose answers are read ``late_s`` after the request, once."""

    def __init__(self, clock: HandClock, late_s: float) -> None:
        self.clock, self.late_s = clock, late_s
        self.stored: dict[TopicPartition, int] = {}
        self.transacted: dict[TopicPartition, tuple[int, str]] = {}

    async def fetch(self, keys: frozenset[TopicPartition], *, are_new: bool) -> dict[TopicPartition, Any]:
        self.clock.now_s, self.late_s = self.clock.now_s + self.late_s, 0.0
        return {key: FetchedOffset(*key, 7) for key in keys}


async def test_a_late_response_is_requested_again() -> None:
    reported: list[frozenset[TopicPartition]] = []
    clock = HandClock()
    topic = SimpleNamespace(topic_id="T", configs={})
    cluster = Cluster((), clock=clock)
    cluster.known_topic = lambda name: topic
    membership = SimpleNamespace(identity=None, owned=MINE, heartbeat_soon=None)
    parts = GroupPartitions(
        cluster,  # type: ignore[arg-type]
        "g",
        StartOffsets(cluster, "earliest", ConsumerOptions(), has_one_topic=True),  # type: ignore[arg-type]
        GroupOptions(on_assigned=reported.append),
        lambda coordinator, reader: membership,  # type: ignore[arg-type,return-value]
        SimpleNamespace(add=lambda begun: None, resume=lambda begun, held_back: None),  # type: ignore[arg-type]
        SimpleNamespace(),  # type: ignore[arg-type]
    )
    parts.commits = Stopped(clock, LATE_S + 0.1)  # type: ignore[assignment]
    assert await parts.assign(MINE) == frozenset()
    assert not reported
    assert await parts.assign(MINE) == MINE
    assert reported == [MINE]
