"""A partition joins a producer's transaction before it gets records of it."""

from collections.abc import Callable

import pytest

from ottla.broker.coordinator.transaction.add_partitions import join_transaction
from ottla.broker.errors import ApiError
from ottla.broker.replication.replica import Replica
from ottla.log.batch.markers import Marker
from ottla.log.model import ProducerEpoch, ProducerId
from ottla.protocol.committed_offsets import TransactionOf
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.transactions import AddToTransactionRequest, TransactionResponse
from tests.broker.small_quorum import TOPIC, A, OneBroker, SmallQuorum

PRODUCER, EPOCH = ProducerId(5), ProducerEpoch(3)
RETRY = ErrorCode.NOT_ENOUGH_REPLICAS


@pytest.fixture
async def replica() -> Replica:
    quorum = SmallQuorum(A)
    quorum.create("t", TOPIC, A)
    broker = OneBroker(quorum)
    await broker.start()
    return broker.replica()


class Coordinator:
    """Agrees, or gives another answer. ``meanwhile`` happens while it gives its first one."""

    def __init__(self, meanwhile: Callable[[], object] = lambda: None, **response: object) -> None:
        self.asked: list[AddToTransactionRequest] = []
        self._meanwhile = meanwhile
        self._response = TransactionResponse(**{"error": ErrorCode.NONE, **response})

    async def __call__(self, request: AddToTransactionRequest) -> TransactionResponse:
        self.asked.append(request)
        if len(self.asked) == 1:
            self._meanwhile()
        return self._response


async def join(replica: Replica, coordinator: Coordinator, *, begins: bool = True) -> None:
    await join_transaction(coordinator, replica, TransactionOf("id", PRODUCER, EPOCH, begins=begins), retry=RETRY)


@pytest.mark.parametrize("begins", [True, False])
async def test_the_coordinator_adds_the_partition_or_confirms_it(replica: Replica, begins: bool) -> None:
    coordinator = Coordinator()
    await join(replica, coordinator, begins=begins)
    version = 2 if begins else 0
    assert coordinator.asked == [
        AddToTransactionRequest("id", PRODUCER, EPOCH, (("t", 0),), verifies=not begins, version=version)
    ]


async def test_a_transaction_that_ends_meanwhile_needs_another_response(replica: Replica) -> None:
    def end() -> None:
        replica.append_marker(Marker(PRODUCER, EPOCH, False, 1), raises_epoch=False)

    coordinator = Coordinator(end)
    await join(replica, coordinator)
    assert len(coordinator.asked) == 2


@pytest.mark.parametrize(
    ("answer", "error"),
    [
        ({"missing": (("t", 0),)}, ErrorCode.TRANSACTION_ABORTABLE),
        ({"error": ErrorCode.PRODUCER_FENCED}, ErrorCode.INVALID_PRODUCER_EPOCH),
        ({"error": ErrorCode.INVALID_PRODUCER_ID_MAPPING}, ErrorCode.INVALID_PRODUCER_ID_MAPPING),
        ({"error": ErrorCode.NOT_COORDINATOR}, RETRY),
    ],
)
async def test_what_the_producer_hears(replica: Replica, answer: dict[str, object], error: ErrorCode) -> None:
    with pytest.raises(ApiError) as refused:
        await join(replica, Coordinator(**answer))
    assert refused.value.error is error
