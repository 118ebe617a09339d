"""The stage for workloads on real processes: this process's event loop and its clock."""

import asyncio
import time
from collections.abc import Coroutine
from typing import Any

from msgspec.structs import replace

from ..group.messages import Order
from ..group.runners import Hear, RealHand
from ..history import History
from .arena import ProcessArena


class ProcessStage:
    """Clients run in the runner's process, at 127.0.0.1. The only fault of the network that reaches them is loss."""

    has_threads = True

    def __init__(self, arena: ProcessArena, seed: int, *, rate: float, clients: int) -> None:
        self.servers = arena.servers
        self.kafka_servers = arena.kafka_servers
        self.directory = arena.programs
        self.seed = seed
        self.rate = rate
        self.clients = clients
        self.history = History(lambda: int(arena.now_s() * 1e9))
        self._arena = arena

    def spawn(self, work: Coroutine[Any, Any, Any]) -> "asyncio.Task[Any]":
        return asyncio.create_task(work)

    def now_s(self) -> float:
        return self._arena.now_s()

    members_max = 8  # each is a process, on however few cores

    async def hire(self, order: Order, hear: Hear) -> RealHand:
        began_ns = time.monotonic_ns() - int(self._arena.now_s() * 1e9)
        order = replace(order, data=str(self.directory / "stores"))
        async with self._arena.hiring:
            hand = await RealHand.hire(order, hear, began_ns, self._arena.directory / "members.log")
            self._arena.hands.append(hand)
        return hand

    async def start_standby(self) -> list[str]:
        return await self._arena.start_standby()
