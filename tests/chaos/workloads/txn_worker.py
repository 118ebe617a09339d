"""A process that uses the SDK's transactions."""

from collections.abc import Iterator
from dataclasses import dataclass, field

from ottla.client.errors import ConfigError, Fenced, OttlaError, TransactionAborted
from ottla.client.producer import RecordFuture

from ..coordinated import transactional_id_of
from ..history import Op
from .queue import POLL_S, SEND_TIMEOUT_S, QueueWorkload, Worker, place_of

SENDS_MAX = 4
ABORT_PROBABILITY = 0.1
POLL_PROBABILITY = 0.25
TAKEOVER_PROBABILITY = 0.02
TIMEOUT_S = 8.0
"""After this time the coordinator aborts the open transaction of a dead process. Until then it delays all readers."""
OFFSETS_KEY = 0
"""The groups commit offsets of this key's partition."""


class ChangedMind(Exception):
    """Aborts a transaction that could have been committed."""


@dataclass
class Transaction:
    """One transaction. It fills ``offsets`` with the places of its records, and ``got`` with those of a poll."""

    op: Op
    owner: int  # of the transactional id
    sends: list[tuple[int, int]]  # keys and values
    aborts: bool
    number: int | None  # to commit in place of an offset, if it polls
    offsets: list[int | None] = field(default_factory=list)
    got: dict[int, list[list[int]]] = field(default_factory=dict)


def group_of(owner: int) -> str:
    """Return the group whose offsets the transactions of this client's id commit."""
    return f"of-{transactional_id_of(owner)}"


class TransactionalWorker(Worker):
    """A worker that begins a new process after it was fenced, as a program would."""

    def __init__(self, load: QueueWorkload, number: int, numbers: Iterator[int]) -> None:
        super().__init__(load, number)
        self._numbers = numbers

    async def _send(self) -> None:
        sends = [
            self._load.keys.value_for(self._rng.randrange(1 << 20)) for _ in range(self._rng.randint(1, SENDS_MAX))
        ]
        polls = self._rng.random() < POLL_PROBABILITY
        aborts = self._rng.random() < ABORT_PROBABILITY
        takes_over = self._rng.random() < TAKEOVER_PROBABILITY
        owner = self._rng.randrange(self._stage.clients) if takes_over else self._number
        number = next(self._numbers) if polls else None
        asked = [["send", key, value] for key, value in sends]
        committed = [["commit", owner, number]] if polls else []
        op = self._stage.history.invoke(self._process, "txn", [*asked, *committed, *([["poll"]] if polls else [])])
        transaction = Transaction(op, owner, sends, aborts, number)
        kind, error = await self._transact(transaction)
        done: list[object] = list(asked)
        if kind == "ok":
            stored = list(zip(sends, transaction.offsets, strict=True))
            done = [["send", key, [offset, value]] for (key, value), offset in stored]
            for (key, _), offset in stored:
                if offset is not None:
                    self._load.keys.reported(key, offset)
        done += committed
        if polls:
            done.append(["poll", [[key, records] for key, records in sorted(transaction.got.items())]])
        self._stage.history.complete(op, kind, done, error=error)
        if error is not None and error.startswith(Fenced.code):
            await self._crash()
        elif polls and kind != "ok":  # the consumer's position has moved, though the operation does not count
            await self._assign(sorted(self._consumers), from_beginning=True)

    async def _prepare(self, asked: Transaction) -> None:
        """Create the topics. Raises OttlaError."""
        client = await self._connected()
        for key, _ in [*asked.sends, (OFFSETS_KEY, 0)]:
            await self._load.make(client, key)

    async def _transact(self, asked: Transaction) -> tuple[str, str | None]:
        """Return the outcome and the error. It is ``fail`` if the commit was never requested, or was refused."""
        commits, waits = False, self._rng.random() < 0.5
        try:
            await self._prepare(asked)
            async with (await self._connected()).transaction(
                transactional_id_of(asked.owner), timeout_s=TIMEOUT_S, delivery_timeout_s=SEND_TIMEOUT_S, linger_ms=1
            ) as transaction:
                sent: list[RecordFuture] = []
                for key, value in asked.sends:
                    topic, partition = place_of(key)
                    sent.append(transaction.send_nowait(topic, value=b"%d" % value, partition=partition))
                    if waits:
                        await sent[-1]
                if asked.number is not None:
                    await self._take(asked.got, POLL_S)
                    await transaction.commit_offsets({place_of(OFFSETS_KEY): asked.number}, group_of(asked.owner))
                if asked.aborts:
                    raise ChangedMind
                self._stage.history.commits(asked.op)
                commits = True
            asked.offsets += [(await each).offset for each in sent]
        except ChangedMind:
            return "fail", None
        except OttlaError as error:
            refused = not commits or isinstance(error, ConfigError | TransactionAborted)
            return "fail" if refused else "info", f"{error.code}: {error}"[:200]
        return "ok", None
