"""A leader asks the coordinators about old open transactions, and ends those that are not open there."""

from types import SimpleNamespace
from typing import Any

import pytest

from ottla.broker.coordinator.transaction.hanging import (
    GRACE_S,
    HangingTransactionMonitor,
    HangingTransactions,
    OpenPartitionTransaction,
)
from ottla.broker.errors import ApiError
from ottla.broker.peers.coordinator_messages import KnownTransaction
from ottla.log.config import LogConfig
from ottla.log.model import LeaderEpoch, Offset, ProducerEpoch, ProducerId
from ottla.log.partition.producer_state import OpenTransaction
from ottla.protocol.error_codes import ErrorCode

TIMEOUT_S = 900.0
PRODUCER = 5


class Log:
    """The log of a partition whose present leader began with epoch 3 at offset 10."""

    def __init__(self, first_offset: int) -> None:
        self.config = LogConfig()
        self.remote = None
        self.open = [OpenTransaction(ProducerId(PRODUCER), ProducerEpoch(0), 0, Offset(first_offset), Offset(20))]

    def open_transactions(self) -> list[OpenTransaction]:
        return self.open

    def epoch_of(self, offset: Offset) -> LeaderEpoch:
        return LeaderEpoch(3 if offset >= 10 else 2)


class Partition:
    name = ("t", 0)
    leader_epoch = LeaderEpoch(3)

    def __init__(self, first_offset: int) -> None:
        self.log = Log(first_offset)


class Hanging(HangingTransactions):
    """``known`` maps producers to the coordinators' answers. None means that they cannot answer."""

    def __init__(self) -> None:
        self.known_by: dict[int, KnownTransaction] | None = {}
        self.asked = 0
        self.ended: list[bool] = []  # whether each was committed

    async def known(self, transactions: Any) -> Any:
        self.asked += len(transactions)
        if transactions and self.known_by is None:
            raise ApiError(ErrorCode.COORDINATOR_NOT_AVAILABLE, "one is loading")
        return [(self.known_by or {}).get(each.transaction.producer_id) for each in transactions]

    async def end(
        self, hanging: OpenPartitionTransaction, *, commits: bool, coordinator_epoch: int | None = None
    ) -> None:
        self.ended.append(commits)
        hanging.replica.log.open_transactions().clear()


class Watched:
    def __init__(self, first_offset: int) -> None:
        self.now_s = 0.0
        self.hanging = Hanging()
        clock = SimpleNamespace(monotonic=lambda: self.now_s)
        manager: Any = SimpleNamespace(led=[Partition(first_offset)], clock=clock)
        self._watch = HangingTransactionMonitor(manager, self.hanging, TIMEOUT_S)

    async def look(self, at_s: float) -> tuple[int, int]:
        """Return how often the leader has asked, and how many transactions it has ended."""
        self.now_s = at_s
        await self._watch.check()
        return self.hanging.asked, len(self.hanging.ended)


async def test_a_transaction_of_this_leader_is_suspicious_after_the_longest_timeout() -> None:
    watched = Watched(first_offset=10)
    assert await watched.look(at_s=0) == (0, 0)
    assert await watched.look(at_s=TIMEOUT_S + GRACE_S - 1) == (0, 0)
    assert await watched.look(at_s=TIMEOUT_S + GRACE_S) == (1, 1)
    assert await watched.look(at_s=10 * TIMEOUT_S) == (1, 1)


async def test_one_that_an_earlier_leader_began_is_suspicious_at_once() -> None:
    assert await Watched(first_offset=9).look(at_s=0) == (1, 1)


async def test_one_that_a_coordinator_knows_stays_open() -> None:
    watched = Watched(first_offset=9)
    watched.hanging.known_by = {PRODUCER: KnownTransaction("bill", is_committed=False)}
    assert await watched.look(at_s=0) == (1, 0)
    assert await watched.look(at_s=TIMEOUT_S) == (1, 0)
    assert await watched.look(at_s=TIMEOUT_S + GRACE_S) == (2, 0)


async def test_one_that_a_coordinator_has_committed_is_committed_here_too() -> None:
    watched = Watched(first_offset=9)
    watched.hanging.known_by = {PRODUCER: KnownTransaction("bill", is_committed=True)}
    assert await watched.look(at_s=0) == (1, 1)
    assert watched.hanging.ended == [True]


async def test_without_the_responses_of_all_coordinators_the_leader_asks_again() -> None:
    watched = Watched(first_offset=9)
    watched.hanging.known_by = None
    for _ in range(2):
        with pytest.raises(ApiError):
            await watched.look(at_s=0)
    assert not watched.hanging.ended
    watched.hanging.known_by = {}
    assert await watched.look(at_s=5) == (3, 1)
