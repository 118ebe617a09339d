"""A RemoteStore in memory, with the faults of a real one. tests/log/remote/test_stores.py holds it to their contract.

    store.faults = StoreFaults(fail=0.1, late=0.1)     # probabilities for each request
    store.plan("create", "lose")                       # the next write takes effect, but its response is lost
    store.unreachable.add("b2")                        # all requests of this host fail

A request that was sent takes effect even if its caller is cancelled or killed meanwhile.
"""

import asyncio
import contextvars
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from random import Random
from typing import Any

from ottla.log.environment.storage import Buffer
from ottla.objects.store import PAGE, ObjectExists, ObjectMissing, StoredObject, StoreError, check_folder, check_name

from .loop import PROCESS
from .network import host_of

FAULTS = ("fail", "hang", "lose", "late", "damage")


@dataclass(frozen=True)
class StoreFaults:
    """The range of a request's duration, and the probability of each fault."""

    delay_s: tuple[float, float] = (0.001, 0.02)
    fail: float = 0.0  # an error, without an effect
    hang: float = 0.0  # no response, and no effect
    lose: float = 0.0  # an error after the effect
    late: float = 0.0  # an error, and the effect within ``late_s`` after it
    damage: float = 0.0  # a read returns a flipped bit or too few bytes; the object stays intact
    late_s: float = 30.0


class SimulatedStore:
    """``objects`` is the content. Without ``has_bucket``, requests fail as those to a missing bucket do."""

    def __init__(self, seed: int = 0) -> None:
        self.objects: dict[str, bytes] = {}
        self.faults = StoreFaults()
        self.unreachable: set[str] = set()
        self.has_bucket = True
        self.key_problem = ""
        self.requests: Counter[str] = Counter()
        self.injected: Counter[str] = Counter()
        self.created: list[str] = []  # every name that was ever written, in order
        self.repeated: list[str] = []  # the names of parts that more than one request has tried to write
        self.record_reads = 0  # successful reads of a block of records
        self.last_host = ""  # that has sent a request
        self._tried: set[str] = set()
        self._hanging: list[asyncio.Future[None]] = []
        self._planned: list[tuple[str, str, str]] = []
        self._random = Random(f"store {seed}")

    def without_claims(self) -> set[str]:
        """Return the names of all objects but the claims and places that nodes keep in the store."""
        return {name for name in self.objects if "/claims/run-" not in name and "/claims/place-" not in name}

    def places(self) -> list[str]:
        """Return the hash of each place that a node has recorded."""
        return [name.split(".")[1] for name in self.objects if "/claims/place-" in name]

    def plan(self, kind: str, fault: str, name_contains: str = "") -> None:
        """Let the next request of this kind (read, create, list, delete) with such a name have one of FAULTS."""
        assert fault in FAULTS
        self._planned.append((kind, fault, name_contains))

    def heal(self) -> None:
        """End all faults. Requests that hang go on hanging, and late ones still take effect."""
        self.faults, self.has_bucket = StoreFaults(), True
        self.unreachable.clear()
        self._planned.clear()

    def reset_connections(self) -> None:
        """Let the requests that hang fail."""
        hanging, self._hanging = self._hanging, []
        for response in hanging:
            if not response.done():
                response.set_result(None)

    async def read(self, name: str, position: int = 0, size: int | None = None) -> bytes:
        def read() -> bytes:
            if name not in self.objects:
                raise ObjectMissing(f"{name} does not exist")
            self.record_reads += size is not None and position + size < len(self.objects[name])
            return self.objects[name][position:][:size]

        return await self._request("read", check_name(name), read)

    async def create(self, name: str, parts: Sequence[Buffer]) -> None:
        data = b"".join(parts)
        if "/" in name and not name.startswith("deleted/") and name in self._tried:
            self.repeated.append(name)
        self._tried.add(name)

        def create() -> None:
            if name in self.objects:
                raise ObjectExists(f"{name} exists already")
            self.objects[name] = data
            self.created.append(name)

        await self._request("create", check_name(name), create)

    async def list(self, folder: str, after: str = "", limit: int = PAGE) -> Sequence[StoredObject]:
        def find() -> Sequence[StoredObject]:
            names = sorted(name for name in self.objects if name.startswith(folder) and name > after)
            return [StoredObject(name, len(self.objects[name])) for name in names[:limit]]

        check_folder(folder)
        return await self._request("list", folder, find)

    async def delete(self, names: Sequence[str]) -> None:
        if checked := [check_name(name) for name in names]:
            await self._request("delete", checked[0], lambda: [self.objects.pop(name, None) for name in checked])

    async def _request(self, kind: str, name: str, effect: Callable[[], Any]) -> Any:
        loop, fault = asyncio.get_running_loop(), self._fault(kind, name)
        self.requests[kind] += 1
        self.last_host = host_of(PROCESS.get())
        delay_s, outcome = self._random.uniform(*self.faults.delay_s), []

        def take_effect() -> None:
            try:
                if not self.has_bucket:
                    raise ObjectMissing("the bucket does not exist")
                outcome.append(effect())
            except StoreError as error:
                outcome.append(error)

        if fault not in ("fail", "hang"):
            effect_s = delay_s + self._random.uniform(0, self.faults.late_s) if fault == "late" else delay_s / 2
            loop.call_later(effect_s, take_effect, context=contextvars.Context())  # it belongs to no process
        if fault == "hang":
            self._hanging.append(loop.create_future())
        await (self._hanging[-1] if fault == "hang" else asyncio.sleep(delay_s))
        if fault in ("fail", "hang", "lose", "late"):
            raise StoreError(f"simulated fault: {fault}")
        if isinstance(result := outcome[0], StoreError):
            raise result
        return self._damaged(result) if fault == "damage" and result else result

    def _fault(self, kind: str, name: str) -> str | None:
        if host_of(PROCESS.get()) in self.unreachable:
            return "fail"
        if planned := next((each for each in self._planned if each[0] == kind and each[2] in name), None):
            self._planned.remove(planned)
        drawn = (each for each in FAULTS if self._random.random() < getattr(self.faults, each))
        fault = planned[1] if planned else next(drawn, None)
        if fault is None or (fault == "damage" and kind != "read"):
            return None
        self.injected[fault] += 1
        return fault

    def _damaged(self, data: bytes) -> bytes:
        position = self._random.randrange(len(data))
        if self._random.random() < 0.3:
            return data[:position]
        return data[:position] + bytes([data[position] ^ (1 << self._random.randrange(8))]) + data[position + 1 :]
