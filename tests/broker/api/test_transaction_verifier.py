"""A leader asks a transaction's coordinator about some batches, and lets the others pass."""

import asyncio
from collections.abc import Iterable

import pytest

from ottla.broker.api.transaction_verifier import TransactionVerifier
from ottla.broker.errors import ApiError
from ottla.log.batch.batch_builder import BatchBuilder
from ottla.log.batch.markers import Marker
from ottla.log.batch.records import RecordBatch
from ottla.log.model import ProducerEpoch, ProducerId
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.produce import ACKS_ALL, ProduceRequest
from ottla.protocol.transactions import AddToTransactionRequest, TransactionResponse

from ..small_quorum import TOPIC, A, OneBroker, SmallQuorum

PRODUCER = ProducerId(5)
PARTITIONS = 6


class Leader:
    """A broker that leads all partitions. Its coordinator's next answer has the error ``error``."""

    def __init__(self, broker: OneBroker) -> None:
        self._broker = broker
        self._validator = TransactionVerifier(self._join)
        self.error = ErrorCode.NONE
        self.asked: list[list[int]] = []
        """The partitions in each request to the coordinator."""

    async def _join(self, request: AddToTransactionRequest) -> TransactionResponse:
        self.asked.append([number for _, number in request.partitions])
        return TransactionResponse(self.error)

    async def produce(self, epoch: int, partitions: Iterable[int], *, begins: bool = True) -> list[ApiError | None]:
        """Send a batch to each of these partitions at once. Returns why batches were refused."""
        results = [self._one(epoch, partition, begins) for partition in partitions]
        return await asyncio.gather(*results)

    def _one(self, epoch: int, partition: int, begins: bool) -> asyncio.Future[ApiError | None]:
        replica = self._broker.replica(TOPIC, partition)
        builder = BatchBuilder()
        builder.append(None, b"v", timestamp_ms=1)
        batch = memoryview(builder.build(PRODUCER, ProducerEpoch(epoch), base_sequence=0, transactional=True))
        done: asyncio.Future[ApiError | None] = asyncio.get_running_loop().create_future()

        def then(refused: ApiError | None) -> None:
            try:
                if refused is None:
                    replica.append(batch, need_all=True, in_transaction=True)
            except ApiError as reason:
                refused = reason
            done.set_result(refused)

        self._validator.admit(ProduceRequest(ACKS_ALL, 1000, (), "id", begins), replica, RecordBatch.parse(batch), then)
        return done

    def end(self, epoch: int, partitions: Iterable[int], *, raises_epoch: bool = True) -> None:
        """Write the markers of the transaction with this epoch."""
        marker = Marker(PRODUCER, ProducerEpoch(epoch + raises_epoch), True, 1)
        for partition in partitions:
            self._broker.replica(TOPIC, partition).append_marker(marker, raises_epoch=raises_epoch)

    async def transact(self, epoch: int, partitions: Iterable[int]) -> list[list[int]]:
        """Write one transaction to these partitions, one after another. Returns the requests that it needed."""
        self.asked.clear()
        for partition in partitions:
            assert await self.produce(epoch, [partition]) == [None]
        self.end(epoch, range(PARTITIONS))
        return list(self.asked)


@pytest.fixture
async def leader() -> Leader:
    quorum = SmallQuorum(A)
    quorum.create("t", TOPIC, A, partitions=PARTITIONS)
    broker = OneBroker(quorum)
    await broker.start()
    return Leader(broker)


async def test_partitions_that_wait_at_the_same_time_share_a_request(leader: Leader) -> None:
    assert await leader.produce(0, [2, 0, 1]) == [None, None, None]
    assert leader.asked == [[2, 0, 1]]
    assert await leader.produce(0, [3]) == [None]
    assert leader.asked == [[2, 0, 1], [3]]


async def test_what_two_transactions_have_used_is_added_to_the_next(leader: Leader) -> None:
    assert await leader.transact(0, [0, 1, 2]) == [[0], [1], [2]]
    assert await leader.transact(1, [1, 2, 3]) == [[1], [2], [3]]
    assert await leader.transact(2, [4, 1, 2]) == [[4, 1, 2]]
    assert await leader.transact(3, [4, 1]) == [[4, 1, 2]]
    assert await leader.transact(4, [0, 2]) == [[0, 4, 1], [2]], "2 was added the last time, but not used"


async def test_a_partition_that_was_added_but_not_used_must_be_added_again_after_a_marker(leader: Leader) -> None:
    """With the old protocol the epoch stays, so the log would not refuse a late batch."""
    for epoch in range(2):
        await leader.transact(epoch, [0, 1])
    await leader.produce(2, [0])
    assert leader.asked[-1] == [0, 1]
    leader.end(2, [0, 1], raises_epoch=False)
    leader.error = ErrorCode.INVALID_TXN_STATE
    [refused] = await leader.produce(2, [1])
    assert refused is not None
    assert refused.error is ErrorCode.INVALID_TXN_STATE


async def test_a_refusal_concerns_all_that_share_the_request(leader: Leader) -> None:
    for epoch in range(2):
        await leader.transact(epoch, [0, 1, 2])
    leader.error = ErrorCode.PRODUCER_FENCED
    refused = await leader.produce(2, [0, 1])
    assert [each and each.error for each in refused] == [ErrorCode.INVALID_PRODUCER_EPOCH] * 2
    [refused_too] = await leader.produce(2, [2])
    assert refused_too is not None, "the coordinator has not added it either"


async def test_a_late_batch_of_an_earlier_transaction_shares_nothing(leader: Leader) -> None:
    for epoch in range(2):
        await leader.transact(epoch, [0, 1])
    await leader.produce(2, [0])
    assert leader.asked[-1] == [0, 1]
    leader.error = ErrorCode.PRODUCER_FENCED
    [refused] = await leader.produce(1, [1])
    assert refused is not None
    assert leader.asked[-1] == [1]


async def test_old_clients_add_their_partitions_themselves(leader: Leader) -> None:
    await leader.produce(0, [0, 1], begins=False)
    assert leader.asked == [[0], [1]]


async def test_a_former_leader_says_so_although_it_cannot_reach_the_coordinator(leader: Leader) -> None:
    """After any other error, librdkafka retries at the same broker until the transaction times out."""
    leader.error = ErrorCode.COORDINATOR_NOT_AVAILABLE
    leader._broker.replica(TOPIC, 0).leader = None
    [refused] = await leader.produce(0, [0])
    assert refused is not None
    assert refused.error is ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert not leader.asked
