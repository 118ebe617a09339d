"""Every partition of a decided transaction gets its marker."""

from collections.abc import Callable

import pytest

from ottla.broker.coordinator.transaction.markers import MarkerSender
from ottla.broker.coordinator.transaction.records import TransactionMetadata, TransactionState
from ottla.broker.peers.coordinator_messages import (
    CoordinatorRequest,
    CoordinatorResponse,
    WriteMarkersRequest,
    WriteMarkersResponse,
)
from ottla.broker.peers.node_streams import CoordinatorClient
from ottla.log.model import ProducerId, TopicPartition
from ottla.protocol.error_codes import ErrorCode
from ottla.raft.metadata.image import MetadataImage
from tests.broker.small_quorum import TOPIC, A, SmallQuorum

PARTITION = TopicPartition("t", 0)
DECIDED = TransactionMetadata(
    ProducerId(5), 1, 60_000, TransactionState.PREPARE_COMMIT, frozenset({PARTITION}), version=2
)


def sender(image: Callable[[], MetadataImage], count: Callable[[str], int | None]) -> tuple[MarkerSender, list[int]]:
    """A sender on the only broker, and the partitions that have got markers. ``count`` answers for the quorum."""
    written: list[int] = []

    async def handle(question: CoordinatorRequest) -> CoordinatorResponse:
        assert isinstance(question, WriteMarkersRequest)
        written.extend(marker.partition for marker in question.markers)
        return WriteMarkersResponse((ErrorCode.NONE,) * len(question.markers))

    async def ask_quorum(topic: str) -> int | None:
        return count(topic)

    async def dial(broker: object) -> None:
        raise AssertionError(broker)

    return MarkerSender(image, CoordinatorClient(A, dial, handle), ask_quorum), written  # type: ignore[arg-type]


@pytest.mark.parametrize("exists", [True, False])
async def test_a_topic_that_this_node_does_not_know_may_be_new(exists: bool) -> None:
    quorum = SmallQuorum(A)
    image = quorum.image
    quorum.create("t", TOPIC, A)

    def count(topic: str) -> int:
        nonlocal image
        image = quorum.image if exists else image
        return int(exists)

    markers, written = sender(lambda: image, count)
    assert await markers.end("id", DECIDED, 1, lambda: True)
    assert written == ([0] if exists else [])


async def test_a_topic_may_have_been_made_again_with_fewer_partitions() -> None:
    quorum = SmallQuorum(A)
    quorum.create("t", TOPIC, A)
    responses = iter([None, 1])
    markers, written = sender(lambda: quorum.image, lambda topic: next(responses))
    both = frozenset({PARTITION, TopicPartition("t", 1)})
    assert await markers.end("id", DECIDED._replace(partitions=both), 1, lambda: True)
    assert written == [0]
    assert next(responses, "none left") == "none left", "without an answer, the partition may exist"
