"""A node with a small memory budget, and requests that exhaust it."""

import asyncio
import contextlib
import io
import json

import aiohttp

from ottla.broker.node import Node
from ottla.broker.resources.memory_budget import MemoryBudget
from ottla.broker.settings import Settings
from tests.helpers.polling import until

MB = 1 << 20
RECORDS = "/v1/topics/t/records"
JSON = {"Content-Type": "application/json"}
TIME_S = 120


@contextlib.asynccontextmanager
async def served(tmp_path, **settings):
    """Yield a node that runs in this event loop, and a session for its HTTP port."""
    ports = {"http": "127.0.0.1:0", "kafka": "127.0.0.1:0"}
    node = Node(Settings(data=str(tmp_path / "data"), num_partitions=1, **ports, **settings), version="0")
    try:
        await node.start()
        async with asyncio.timeout(TIME_S), aiohttp.ClientSession(f"http://127.0.0.1:{node.port}") as session:
            yield node, session
            await until(lambda: not any(map(node.budgets.memory.held_bytes, node.budgets.memory.queues)))
    finally:
        await node.stop()


def waiting(budget: MemoryBudget, purpose: str) -> int:
    return sum(len(queue.waiting) for queue in budget.queues[purpose])


@contextlib.contextmanager
def exhausted(budget: MemoryBudget, purpose: str, size: int):
    """Fill the queue for reservations of this size."""
    with contextlib.ExitStack() as stack:
        while stack.enter_context(budget.reservation(purpose)).try_resize(size):
            pass
        yield


def body_of(count: int, size: int) -> bytes:
    return json.dumps([{"value": {"type": "STRING", "data": f"{n:0{size}}"}} for n in range(count)]).encode()


async def post(session, body, **headers):
    data = io.BytesIO(body) if isinstance(body, bytes) else body
    async with session.post(RECORDS, data=data, headers=JSON | headers) as response:
        return response.status, await response.json(content_type=None)
