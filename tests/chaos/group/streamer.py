"""A worker of a streams application, which a supervisor starts again whenever it fails."""

import asyncio
import contextlib
import operator

import ottla.client as sdk
from ottla.streams import App, tumbling
from ottla.streams.runtime.worker import ApplicationWorker

from .messages import Order

NUMBERS, COUNTS, SUMS, WINDOWS, LATE = "numbers", "counts", "sums", "windows", "late"
"""The topic that the application reads, and those that it writes."""
STORE = "calculator-counts-changelog"
RESIDUES = 5
AGAIN_S = 0.3


def calculator() -> App:
    """Counts and adds numbers: by their own keys, by other keys, and in windows."""
    app = App("calculator", idle="3s")
    numbers = app.stream(NUMBERS, key=int, value=int)
    numbers.count("counts").to(COUNTS)
    moved = numbers.key_by(lambda number: number % RESIDUES, key=int)
    moved.reduce("sums", operator.add, value=int).to(SUMS)
    windows = numbers.window(tumbling("2s", grace="1s")).count("windows")
    windows.final().to(WINDOWS)
    windows.late().to(LATE)
    return app


async def calculate(order: Order) -> None:
    own = {"identity": order.transactional_id} if order.data is None else {"data": order.data}
    while True:
        with contextlib.suppress(sdk.OttlaError):
            await ApplicationWorker(calculator(), ",".join(order.servers), None, **own).run()
        await asyncio.sleep(AGAIN_S)
