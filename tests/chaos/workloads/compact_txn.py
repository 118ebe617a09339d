"""The workload of compacted logs, with many keys written in transactions. Some of these last long or are aborted.

No reader may ever get an aborted value, and it must not replace the value before it.
"""

import asyncio

from ottla.client.client import Client
from ottla.client.errors import TransactionAborted
from ottla.client.producer import Producer

from ..history import OpType
from .compact import COMPACTED, KEYS, SEND_TIMEOUT_S, CompactWorkload
from .txn_worker import TIMEOUT_S, ChangedMind

PLAIN_SHARE = 0.6
ABORT_SHARE = 0.4
"""The share of aborted transactions."""
PAUSES_S = (0.0, 0.0, 3.0)
"""The pauses between the two records of a transaction. After 2 s a log begins its next segment."""


class CompactTxnWorkload(CompactWorkload):
    name = "compact-txn"
    kinds = ("coordinator", "held-request")
    has_transactions = True

    async def _act(self, client: Client, producer: Producer, process: int, dice: float, key: int) -> None:
        if dice < PLAIN_SHARE:
            await super()._act(client, producer, process, dice, key)
            return
        aborts = dice > 1 - ABORT_SHARE * (1 - PLAIN_SHARE)
        await self._transact(client, process, key, PAUSES_S[int(dice * 1000) % len(PAUSES_S)], aborts=aborts)

    async def _transact(self, client: Client, process: int, key: int, pause_s: float, *, aborts: bool) -> None:
        """Write two keys of one partition. Raises OttlaError if the outcome is not known."""
        keys = (key, (key + 2) % KEYS)
        contents = [{"place": f"{COMPACTED}-{key % 2}", "key": each, "value": next(self._values)} for each in keys]
        puts = [self._stage.history.invoke(next(self._processes), "put", content) for content in contents]
        kind: OpType = "info"
        try:
            async with client.transaction(
                f"compact-{process}", timeout_s=TIMEOUT_S, delivery_timeout_s=SEND_TIMEOUT_S, linger_ms=0
            ) as transaction:
                for content in contents:
                    sent = await transaction.send(
                        COMPACTED, value=b"%d" % content["value"], key=b"%d" % content["key"], partition=key % 2
                    )
                    content["offset"] = sent.offset
                    await asyncio.sleep(pause_s)
                if aborts:
                    raise ChangedMind
            kind = "ok"
        except ChangedMind, TransactionAborted:
            kind = "fail"
        finally:
            for put, content in zip(puts, contents, strict=True):
                self._stage.history.complete(put, kind, content)
