"""A process that runs a Parquet sink, and signals itself in the middle of a write."""

import asyncio
import logging
import os
import signal
from typing import Any

from ottla.connect.configuration import check_connector
from ottla.connect.connectors.objects.folder import ObjectFolder
from ottla.connect.connectors.parquet import sink  # noqa: F401 (the fork server imports it once)
from ottla.connect.connectors.parquet.folder import DirectoryFolder
from ottla.connect.run import run
from ottla.connect.tasks.sink import group_inputs, task as sink_task

SESSION_S = 1.0


def write(name: str, settings: dict[str, Any], servers: str, fault: str, countdown: int, env: dict[str, str]) -> None:
    """Run until the fault, which comes at that step: ``kill``, or ``pause`` before a Parquet file is created.

    The steps of a kill are the moments before and after each creation, link, and write of dead letters.
    """

    def step(kind: str = "kill") -> None:
        nonlocal countdown
        countdown -= kind == fault
        if kind == fault and not countdown:
            os.kill(os.getpid(), signal.SIGKILL if fault == "kill" else signal.SIGSTOP)

    def with_steps(method: Any) -> Any:
        async def call(*arguments: Any) -> Any:
            step()
            if str(arguments[1]).endswith(".parquet"):
                step("pause")
            result = await method(*arguments)
            step()
            return result

        return call

    def link(*paths: Any, link: Any = os.link) -> None:
        step()
        link(*paths)
        step()

    os.environ.update(env)  # the fork server has the environment of the first test that used it
    logging.disable(logging.WARNING)
    os.link, group_inputs.SESSION_S = link, SESSION_S
    for folder in (DirectoryFolder, ObjectFolder):
        folder.create = with_steps(folder.create)
    sink_task.SinkTask._write_new_dead_letters = with_steps(sink_task.SinkTask._write_new_dead_letters)
    asyncio.run(run([check_connector(name, settings)], servers))
