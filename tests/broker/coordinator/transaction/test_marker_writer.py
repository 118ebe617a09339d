"""Markers count only after they are committed, also those that are sent again."""

import asyncio

from ottla.broker.coordinator.transaction.markers import write_markers
from ottla.broker.peers.coordinator_messages import PartitionMarker
from ottla.broker.replication.replica import Replica
from ottla.broker.replication.replica_session import ReplicaSession
from ottla.log.batch.markers import Marker
from ottla.log.model import Offset, ProducerEpoch, ProducerId
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.fetch import FetchPartition, ReplicaFetchRequest
from tests.broker.small_quorum import TOPIC, A, B, C, OneBroker, SmallQuorum

MARKER = PartitionMarker("t", 0, Marker(ProducerId(5), ProducerEpoch(1), True, 1), True)


def append(replica: Replica, asked: PartitionMarker) -> Offset:
    return replica.append_marker(asked.marker, raises_epoch=asked.raises_epoch)


async def test_a_marker_that_is_sent_again_waits_for_the_first_one() -> None:
    quorum = SmallQuorum(A, B, C)
    quorum.create("t", TOPIC, A, B, C)
    broker = OneBroker(quorum)
    await broker.start()
    writing = [asyncio.create_task(write_markers(broker.manager, [MARKER], append, 60.0)) for _ in range(2)]
    for _ in range(5):
        await asyncio.sleep(0)
    assert broker.replica().log.log_end_offset == 1
    assert not any(task.done() for task in writing)
    for follower in (B, C):
        session = ReplicaSession(follower, quorum.epochs[follower], broker.manager.find, broker.clock)
        session.receive(ReplicaFetchRequest(0, 1, (FetchPartition(TOPIC, 0, 1, broker.replica().leader_epoch),)))
    assert await asyncio.gather(*writing) == [[ErrorCode.NONE], [ErrorCode.NONE]]
