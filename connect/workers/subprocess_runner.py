"""Runs a function in a subprocess, so that the worker's own process never imports the code of connectors."""

import asyncio
from collections.abc import Callable
from multiprocessing.connection import Connection
from typing import Any

from ottla.client import ConfigError

from .task_process import PROCESSES

TIMEOUT_S = 60.0


async def separately[**P, T](function: Callable[P, T], *arguments: P.args, **named: P.kwargs) -> T:
    """Call a function in a new process, and return its result. Raises ConfigError if it fails or hangs."""
    ours, theirs = PROCESSES.Pipe(duplex=False)
    process = PROCESSES.Process(target=_call, args=(theirs, function, arguments, named))
    await asyncio.to_thread(process.start)
    theirs.close()
    response = asyncio.create_task(asyncio.to_thread(ours.recv))
    try:
        await asyncio.wait([response], timeout=TIMEOUT_S)
    finally:
        process.kill()
        await asyncio.wait([response])
        process.join()
        ours.close()
    if response.exception() is not None:
        raise ConfigError("the connector's code has ended its process, or hangs.")
    result, problem = response.result()
    if problem is not None:
        raise ConfigError(problem[0], hint=problem[1])
    return result  # type: ignore[no-any-return]


def _call(responses: Connection, function: Callable[..., Any], arguments: Any, named: Any) -> None:
    try:
        responses.send((function(*arguments, **named), None))
    except ConfigError as error:
        responses.send((None, (str(error.args[0]), error.hint)))
