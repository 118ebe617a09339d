"""A process whose producer speaks Kafka's first protocol of transactions. It reads with the SDK."""

import asyncio
import contextlib
from collections.abc import Iterator

from ottla.client.errors import Fenced, OttlaError
from tests.simulation.kafka_client import Lost
from tests.simulation.kafka_transactions import FENCED, Declined, KafkaTransactions

from ..coordinated import transactional_id_of
from ..history import paired
from .queue import POLL_S, SEND_TIMEOUT_S, QueueWorkload, place_of
from .txn_worker import OFFSETS_KEY, TIMEOUT_S, Transaction, TransactionalWorker, group_of

READ_PROBABILITY = 0.1
TIMEOUTS_S = (0.2, 2.0, SEND_TIMEOUT_S)
"""With a short timeout a producer often drops a transaction while its last request is still on its way."""


class KafkaWorker(TransactionalWorker):
    """A worker that now and then also reads a group's commit, which must be the last transaction's number."""

    def __init__(self, load: QueueWorkload, number: int, numbers: Iterator[int]) -> None:
        super().__init__(load, number, numbers)
        self._producers: dict[int, KafkaTransactions] = {}  # by the owner of the transactional id

    async def _send(self) -> None:
        if self._rng.random() < READ_PROBABILITY:
            await self._read_offset(self._rng.randrange(self._stage.clients))
        else:
            await super()._send()

    async def read_all(self) -> None:
        await super().read_all()
        for owner in range(self._stage.clients):
            await self._read_offset(owner)

    async def _read_offset(self, owner: int) -> None:
        op = self._stage.history.invoke(self._process, "committed", [owner, None])
        try:
            number = await self._producer_of(self._number).committed(group_of(owner), *place_of(OFFSETS_KEY))
        except (Declined, Lost) as error:
            self._stage.history.complete(op, "info", error=str(error))
        else:
            has_expired = number is None and self._may_have_expired(owner, op.index)
            self._stage.history.complete(op, "info" if has_expired else "ok", [owner, number])

    def _may_have_expired(self, owner: int, index: int) -> bool:
        """Whether days have passed since a group's last commit before this operation. Kafka's clients then see none."""
        passed_ns = getattr(asyncio.get_running_loop(), "passed_at_s", 0) * 1e9
        return bool(passed_ns) and not any(
            list(step[:2]) == ["commit", owner]
            for pair in paired(self._stage.history.ops[:index])
            if pair.begin.f == "txn" and pair.type == "ok" and pair.begin.time_ns > passed_ns
            for step in pair.value
        )

    async def _transact(self, asked: Transaction) -> tuple[str, str | None]:
        producer, commits = self._producer_of(asked.owner), False
        producer.be_patient(self._rng.choice(TIMEOUTS_S))
        try:
            await self._prepare(asked)
            await producer.begin()
            for key, value in asked.sends:
                asked.offsets.append(await producer.send(*place_of(key), b"%d" % value))
            if asked.number is not None:
                await self._take(asked.got, POLL_S)
                await producer.commit_offset(group_of(asked.owner), *place_of(OFFSETS_KEY), asked.number)
            if not asked.aborts:
                self._stage.history.commits(asked.op)
                commits = True
            await producer.end(commits=commits)
        except (Declined, Lost, OttlaError) as error:
            if isinstance(error, Declined) and error.error in FENCED:
                kind = "info" if commits and error.unsure else "fail"
                return kind, f"{Fenced.code}: {error}"
            await self._drop(producer, aborts=not commits)
            is_declined = isinstance(error, Declined) and not error.unsure
            return "fail" if is_declined or not commits else "info", str(error)[:200]
        return "ok" if commits else "fail", None

    async def _drop(self, producer: KafkaTransactions, *, aborts: bool) -> None:
        """Begin anew with a new epoch, as these clients do after an error.

        Abort before, unless a commit was requested.
        """
        producer.be_patient(TIMEOUTS_S[0])
        with contextlib.suppress(Declined, Lost):  # if it is still open, the next transaction's first request aborts it
            await producer.drop(aborts=aborts)

    def _producer_of(self, owner: int) -> KafkaTransactions:
        if owner not in self._producers:
            self._producers[owner] = KafkaTransactions(
                self._stage.kafka_servers, transactional_id_of(owner), timeout_s=TIMEOUT_S
            )
        return self._producers[owner]

    async def close(self) -> None:
        producers, self._producers = self._producers, {}
        for producer in producers.values():
            producer.close()
        await super().close()
