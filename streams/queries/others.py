"""Asks the other workers of an application for what they have."""

import asyncio
import logging
import random
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Mapping
from pathlib import Path

import aiohttp
import msgspec
from msgspec.structs import astuple, replace

from ottla.client import OttlaError
from ottla.client.cluster.worker_port import Peer, WorkerTls

from ..roster.entries import RUNNING, STANDBY, WorkerEntry, is_loopback, this_network
from ..roster.reading import WorkerRegistry
from ..state.copying import fetch_copy
from .questions import QueryResult, StoreQuery

log = logging.getLogger("ottla.streams")

PATH = "/internal/stores/"
ANSWER_LIMIT = aiohttp.ClientTimeout(total=5.0)


LoginHeaders = Callable[[], Awaitable[Mapping[str, str]]]


async def no_login() -> Mapping[str, str]:
    """Return no headers: the other workers let everybody in."""
    return {}


class OtherWorkers:
    """Finds the owners of partitions in the roster, and asks them over HTTP.

    ``login`` returns the headers with which this worker logs in.
    """

    def __init__(
        self,
        roster: WorkerRegistry,
        session: aiohttp.ClientSession,
        login: LoginHeaders = no_login,
        tls: WorkerTls | None = None,
    ) -> None:
        self._tls = tls
        self._login = login
        self._roster = roster
        self._session = session
        self._network = this_network()

    async def ask(self, store: str, unit: str, question: StoreQuery) -> list[QueryResult]:
        """Return what other workers have. Those that do not answer are left out, because their tasks will move.

        Raises OTTLA-CONNECT-FAILED if a worker cannot be reached from here.
        """
        owners = self._copies(unit, question) if question.of_copies else self._owners(store, unit, question)
        questions = {address: replace(question, partitions=numbers) for address, numbers in owners.items()}
        parts = await asyncio.gather(*(self._ask(address, store, asked) for address, asked in questions.items()))
        return [part for part in parts if part is not None]

    def _owners(self, store: str, unit: str, question: StoreQuery) -> Mapping[str, frozenset[int]]:
        found: defaultdict[str, set[int]] = defaultdict(set)
        for number in question.partitions:
            if (owner := self._roster.owner(unit, number)) is not None:
                found[self._address(owner, f"partition {number} of the store {store}")].add(number)
        return {address: frozenset(numbers) for address, numbers in found.items()}

    def _copies(self, unit: str, question: StoreQuery) -> Mapping[str, frozenset[int]]:
        """Return who has a copy of each partition. If several have one, chance decides, as not all may be complete."""
        holders: defaultdict[int, list[str]] = defaultdict(list)
        for entry in self._roster.entries.values():
            for task in entry.tasks:
                if task.state == STANDBY and task.topic == unit and entry.address is not None and self._reaches(entry):
                    holders[task.partition].append(entry.address)
        found: defaultdict[str, set[int]] = defaultdict(set)
        for number in question.partitions & holders.keys():
            found[random.choice(holders[number])].add(number)
        return {address: frozenset(numbers) for address, numbers in found.items()}

    def silent(self, unit: str, partitions: Iterable[int]) -> WorkerEntry | None:
        """Return a worker that has one of these partitions, as far as is known, and is not loading it."""
        for number in partitions:
            owner = self._roster.owner(unit, number)
            if owner is not None and any(task[:3] == (unit, number, RUNNING) for task in map(astuple, owner.tasks)):
                return owner
        return None

    async def copy_file(self, task: tuple[str, int], to: Path) -> bool:
        """Copy the stores of a task from its worker. Returns whether that was possible."""
        owner = self._roster.owner(*task)
        if owner is None or owner.address is None or not self._reaches(owner):
            return False
        try:
            peer = await self._peer(owner.address)
        except ConnectionError as error:
            log.info("The stores of %s-%d are not copied from %s: %s", *task, owner.address, error)
            return False
        return await fetch_copy(self._session, peer, task, to, await self._login())

    async def _peer(self, address: str) -> Peer:
        """Return how to reach a worker. Raises ConnectionError if the cluster requires TLS, and there is none."""
        if self._tls is None:
            return Peer(f"http://{address}")
        has_tls = any(entry.has_tls for entry in self._roster.entries.values() if entry.address == address)
        return await self._tls.peer(address, has_tls=has_tls)

    def _reaches(self, worker: WorkerEntry) -> bool:
        """Whether this worker can reach the port of another one."""
        return worker.address is not None and not (is_loopback(worker.address) and worker.network != self._network)

    def _address(self, owner: WorkerEntry, what: str) -> str:
        if owner.address is None or not self._reaches(owner):
            raise OttlaError(
                f"{what} belongs to a worker on {owner.host}, which has no port for other machines.",
                code="OTTLA-CONNECT-FAILED",
                hint="Start all workers with --http HOST:PORT.",
            )
        return owner.address

    async def _ask(self, address: str, store: str, question: StoreQuery) -> QueryResult | None:
        try:
            peer = await self._peer(address)
            async with self._session.post(
                f"{peer.url}{PATH}{store}",
                ssl=peer.tls,
                data=msgspec.msgpack.encode(question),
                headers=await self._login(),
                timeout=ANSWER_LIMIT,
            ) as response:
                body = await response.read()
                return msgspec.msgpack.decode(body, type=QueryResult) if response.status == 200 else None
        except (aiohttp.ClientError, ConnectionError, TimeoutError, msgspec.MsgspecError) as error:
            log.debug("The worker at %s did not answer a query: %s", address, error)
            return None
