"""A quorum of real nodes in one event loop."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import msgspec
from aiohttp import web

from ottla.common.clock import SystemClock
from ottla.common.randomness import SystemRandomSource
from ottla.log.environment.storage import SystemStorage
from ottla.raft.consensus.snapshot_manager import Captured, StateHooks
from ottla.raft.consensus.transport import VoterEndpoint
from ottla.raft.membership.quorum import MetadataQuorum, QuorumSettings
from ottla.raft.peers.handshake import PeerIdentity

WAIT_S = 20  # only a hang lasts so long
FAST = QuorumSettings(heartbeat_s=0.05, election_min_s=0.4, election_max_s=0.8)
STEP_S_MAX = 0.1


class StallFreeClock(SystemClock):
    """Leaves out the stalls of the event loop. Otherwise one of a second would depose the leader that a test uses."""

    def __init__(self) -> None:
        self._now_s = self._read_s = super().monotonic()
        self._tick()

    def _tick(self) -> None:
        self.monotonic()
        self._timer = asyncio.get_running_loop().call_later(STEP_S_MAX / 2, self._tick)

    def monotonic(self) -> float:
        before_s, self._read_s = self._read_s, super().monotonic()
        self._now_s += min(self._read_s - before_s, STEP_S_MAX)
        return self._now_s

    def close(self) -> None:
        self._timer.cancel()


class Node:
    """One voter with its own HTTP server and log directory."""

    def __init__(self, node_id: int, directory: Path, secret: bytes | None, storage: Any = None) -> None:
        self.id = node_id
        self.directory = directory
        self.secret = secret
        self.storage = storage or SystemStorage()
        self.port = 0
        self.applied: list[bytes] = []
        self.settings = FAST
        self.fatal: asyncio.Future[BaseException] = asyncio.get_running_loop().create_future()
        self.runner: web.AppRunner | None = None
        self.quorum: MetadataQuorum | None = None
        self._executor = ThreadPoolExecutor(1)
        self._clock = StallFreeClock()

    async def listen(self) -> None:
        """Open the port, with a route to the quorum that runs at the time of a request."""
        app = web.Application()

        async def relay(request: web.Request) -> web.StreamResponse:
            if self.quorum is None:
                raise web.HTTPServiceUnavailable
            return await self.quorum.raft_handler(request)

        async def relay_snapshot(request: web.Request) -> web.StreamResponse:
            if self.quorum is None:
                raise web.HTTPServiceUnavailable
            return await self.quorum.snapshot_handler(request)

        async def relay_tail(request: web.Request) -> web.StreamResponse:
            if self.quorum is None:
                raise web.HTTPServiceUnavailable
            return await self.quorum.tail_handler(request)

        app.router.add_get("/internal/raft/tail", relay_tail)
        app.router.add_get("/internal/raft", relay)
        app.router.add_get("/internal/raft/snapshot", relay_snapshot)
        self.runner = web.AppRunner(app, shutdown_timeout=0.1)
        await self.runner.setup()
        site = web.TCPSite(self.runner, "127.0.0.1", self.port)
        await site.start()
        self.port = self.runner.addresses[0][1]

    def apply(self, index: int, term: int, command: bytes) -> bytes:
        if command == b"raise":
            raise ValueError("raised")
        self.applied.append(command)
        return b"%d:" % index + command

    def capture(self) -> Captured:
        applied = tuple(self.applied)
        return Captured(1, lambda: msgspec.msgpack.encode(applied))

    def restore(self, data: bytes) -> Callable[[], None]:
        applied = msgspec.msgpack.decode(data, type=list[bytes])
        return lambda: self.applied.__setitem__(slice(None), applied)

    def run_blocking(self, function: Callable[[], Any]) -> Any:
        return asyncio.get_running_loop().run_in_executor(self._executor, function)

    async def start(self, voters: dict[int, VoterEndpoint]) -> None:
        self.applied.clear()
        self.quorum = MetadataQuorum(
            local=PeerIdentity(node_id=self.id, cluster_id="c", directory_id=f"d{self.id}"),
            voters=voters,
            directory=self.directory,
            storage=self.storage,
            clock=self._clock,
            rng=SystemRandomSource(),
            secret=self.secret,
            apply=self.apply,
            state=StateHooks(self.capture, self.restore),
            settings=self.settings,
            run_blocking=self.run_blocking,
            on_fatal=self.fatal.set_result,
        )
        await self.quorum.start()

    @property
    def q(self) -> MetadataQuorum:
        assert self.quorum is not None
        return self.quorum

    async def stop(self) -> None:
        if self.quorum is not None:
            await self.quorum.stop()
            self.quorum = None

    async def close(self) -> None:
        await self.stop()
        if self.runner is not None:
            # asyncio leaks a connection that it has accepted, but not yet set up, when its server closes.
            for site in self.runner.sites:
                for listening in site._server.sockets:
                    asyncio.get_running_loop().remove_reader(listening.fileno())
            for _ in range(4):  # the turns in which it gets its transport and its handler
                await asyncio.sleep(0)
            await self.runner.cleanup()
        self._executor.shutdown()
        self._clock.close()


async def until(nodes: list[Node], condition: Callable[[], Any]) -> Any:
    """Wait until ``condition`` is true, without asking again and again."""
    changed = asyncio.Event()
    for node in nodes:
        node.q.add_listener(changed.set)
    async with asyncio.timeout(WAIT_S):
        while not (found := condition()):
            await changed.wait()
            changed.clear()
    return found


def active(nodes: list[Node]) -> Node | None:
    return next((node for node in nodes if node.quorum is not None and node.q.is_active), None)


@contextlib.asynccontextmanager
async def cluster(directory: Path, size: int = 3, secret: bytes | None = b"s") -> AsyncIterator[list[Node]]:
    nodes = [Node(i, directory / str(i), secret) for i in range(1, size + 1)]
    try:
        for node in nodes:
            await node.listen()
        voters = endpoints(nodes)
        for node in nodes:
            await node.start(voters)
        yield nodes
    finally:
        for node in nodes:
            await node.close()


def endpoints(nodes: list[Node]) -> dict[int, VoterEndpoint]:
    return {node.id: VoterEndpoint("127.0.0.1", node.port, f"d{node.id}") for node in nodes}
