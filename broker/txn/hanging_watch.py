"""Ends hanging transactions by itself, so that readers of committed records do not wait for ever."""

import asyncio

import structlog

from ottla.broker.errors import ApiError
from ottla.log.environment.turns import in_turns
from ottla.log.model import LeaderEpoch, Offset, ProducerId

from ..replication.replica import Replica
from ..replication.replica_manager import ReplicaManager
from .hanging import HangingTransactions, OpenPartitionTransaction, open_in

log = structlog.get_logger(__name__)

LOOK_S = 5.0
GRACE_S = 300.0
"""A transaction is suspicious if it is still open this long after the longest timeout."""

_Key = tuple[Replica, LeaderEpoch, ProducerId, Offset]


class HangingTransactionMonitor:
    """Asks the coordinators about old transactions in the partitions that this broker leads.

    A new leader asks at once about those that began under an earlier one, because an unclean election may have lost
    their markers. ``timeout_max_s`` is the longest timeout that a producer may ask for.
    """

    def __init__(self, manager: ReplicaManager, hanging: HangingTransactions, timeout_max_s: float) -> None:
        self._manager = manager
        self._hanging = hanging
        self._patience_s = timeout_max_s + GRACE_S
        self._ask_at_s: dict[_Key, float] = {}

    async def run(self) -> None:
        """Look regularly until cancelled."""
        while True:
            await asyncio.sleep(LOOK_S)
            try:
                await self.look()
            except ApiError as refused:  # the next look asks again
                log.info("transactions.not_compared", problem=str(refused))
            except Exception:  # a bug; the node can do without this
                log.exception("transactions.not_compared")

    async def look(self) -> None:
        """End the hanging ones among the transactions that are due. Raises ApiError if a coordinator cannot tell.

        One that is certainly committed has only lost its marker, and gets it again.
        """
        due = await self._due()
        found = list(zip(due, await self._hanging.known(due), strict=True))
        ask_again_at_s = self._manager.clock.monotonic() + self._patience_s
        for each, known in found:
            if known is not None and not known.is_committed:
                self._ask_at_s[_key(each)] = ask_again_at_s
        await asyncio.gather(
            *(
                self._end(each, commits=known is not None)
                for each, known in found
                if known is None or known.is_committed
            )
        )

    async def _due(self) -> list[OpenPartitionTransaction]:
        """Return the transactions about which to ask now."""
        before, self._ask_at_s = self._ask_at_s, {}
        now_s = self._manager.clock.monotonic()
        due = []
        async for some in in_turns(self._manager.led):
            for each in (each for replica in some for each in open_in(replica)):
                key = _key(each)
                at_s = self._ask_at_s[key] = before.get(key, now_s if _is_inherited(each) else now_s + self._patience_s)
                if at_s <= now_s:
                    due.append(each)
        return due

    async def _end(self, hanging: OpenPartitionTransaction, *, commits: bool) -> None:
        described = hanging.described
        place = {"partition": str(hanging.replica.name), "producer": described.producer_id, "commits": commits}
        try:
            await self._hanging.end(hanging, commits=commits)
        except ApiError as refused:
            log.warning("transaction.hanging", **place, problem=str(refused))
        else:
            log.warning("transaction.hanging.ended", **place, first_offset=described.first_offset)


def _key(each: OpenPartitionTransaction) -> _Key:
    return each.replica, each.leader_epoch, each.transaction.producer_id, each.transaction.first_offset


def _is_inherited(each: OpenPartitionTransaction) -> bool:
    return each.replica.log.epoch_of(each.transaction.first_offset) != each.leader_epoch
