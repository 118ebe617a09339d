"""`ottla start` with the hooks of the fault injection: python -m tests.chaos.proc.node --data D --http H:P --join ...

It runs the product's own command line and its own Node. Around it are only the parts that a test must reach: orders on
standard input (fault_control.py), failpoints, and outgoing connections from the node's own address, so that a packet
shows its sender. Its key indexes have small runs. With OTTLA_BUG=NAME, it has a bug of tests.simulation.planted.
"""

import asyncio
import contextlib
import os
import sys
from collections.abc import Coroutine
from functools import partial
from typing import Any
from unittest import mock

import aiohttp
import uvloop

from ottla.broker import main as run
from ottla.broker.node import Node
from ottla.cli.main import main
from tests.chaos.failpoints import armed
from tests.simulation.planted import PLANTED
from tests.simulation.small_key_indexes import small_key_indexes

from .fault_control import FaultControl, FaultyStorage

BUG = "OTTLA_BUG"
BOOT = "CHAOS_BOOT_ID"
"""The nodes of a run share a kernel, but each has the boot id of a machine of its own."""


def come_from(host: str) -> None:
    """Let this process's connections leave from ``host``: those of aiohttp, and those of the bare event loop."""
    connect = aiohttp.TCPConnector.__init__

    def sourced(connector: aiohttp.TCPConnector, **options: Any) -> None:
        connect(connector, **{"local_addr": (host, 0), **options})

    class SourcedLoop(uvloop.Loop):
        async def create_connection(self, factory: Any, target: Any = None, port: Any = None, **options: Any) -> Any:
            if target is not None:
                options.setdefault("local_addr", (host, 0))
            return await super().create_connection(factory, target, port, **options)

    def run_sourced(life: Coroutine[Any, Any, Any]) -> Any:
        with asyncio.Runner(loop_factory=SourcedLoop) as runner:
            return runner.run(life)

    mock.patch.object(aiohttp.TCPConnector, "__init__", sourced).start()
    mock.patch.object(uvloop, "run", run_sourced).start()


def serve(arguments: list[str]) -> None:
    """Run a node until it ends."""
    bug = os.environ.pop(BUG, None)
    fault_control = FaultControl()
    come_from(arguments[arguments.index("--http") + 1].rpartition(":")[0])
    run.Node = partial(Node, storage=FaultyStorage(fault_control, os.environ.get(BOOT)))  # type: ignore[misc, assignment]
    fault_control.listen()
    with armed(fault_control.hit), small_key_indexes(), PLANTED[bug]() if bug else contextlib.nullcontext():
        main(["start", *arguments])


if __name__ == "__main__":
    serve(sys.argv[1:])
