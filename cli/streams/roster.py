"""`ottla streams ls` and `top`: the applications of a cluster, and the tasks of their workers."""

import sys
import time
from typing import TYPE_CHECKING, Any

import msgspec

from ottla.client import OttlaError
from ottla.streams.roster.entries import STANDBY
from ottla.streams.roster.overview import Application, application, applications

from ..cluster.status import CLEAR, REDRAW_S
from ..incomplete import check_complete, leaderless_partitions
from ..output import Output, counted, show_document, show_rows, show_table, visible
from ..problems import NotFound
from ..sdk import with_client

if TYPE_CHECKING:
    from ottla.client import Client
    from ottla.client.administration.group_descriptions import GroupList

LIST_COLUMNS = ("application", "workers", "tasks", "lag")
TASK_COLUMNS = ("worker", "host", "topic", "partition", "state", "lag")
SPARE_COLUMNS = ("host",)


def list_all(servers: str, output: Output) -> None:
    """Print a row for each application. If some may be missing, OttlaError is raised last."""

    async def find(client: "Client") -> "tuple[list[Application], GroupList, list[str]]":
        found = await applications(client)
        return found, await client.admin.list_groups(), await leaderless_partitions(client, "__consumer_offsets")

    found, groups, leaderless = with_client(servers, find)
    show_rows([*map(_row, found)], LIST_COLUMNS, output)
    check_complete(groups.unanswered, "applications", leaderless)


def _row(found: Application) -> dict[str, Any]:
    tasks = sum(task.state != STANDBY for worker in found.workers for task in worker.tasks)
    return {"application": found.name, "workers": len(found.workers), "tasks": tasks, "lag": found.lag}


def top(servers: str, name: str, watch: bool, output: Output) -> None:
    """Print a row for each task of an application. With ``watch``, repeat this every second. Raises NotFound."""

    async def look(client: "Client") -> Application:
        try:
            return await application(client, name)
        except OttlaError as error:
            if error.code in ("OTTLA-NOT-FOUND", "OTTLA-GROUP-ID-NOT-FOUND"):
                raise NotFound(str(error.args[0]), hint="List all applications: ottla streams ls") from error
            raise

    while True:
        found = with_client(servers, look)
        if watch and sys.stdout.isatty():
            sys.stdout.write(CLEAR)
        _show(found, output)
        if not watch:
            return
        sys.stdout.flush()
        time.sleep(REDRAW_S)


def _show(found: Application, output: Output) -> None:
    if output is not Output.table:
        workers = [msgspec.to_builtins(worker) for worker in found.workers]
        show_document({"application": found.name, "lag": found.lag, "workers": workers}, output)
        return
    print(f"{visible(found.name)}  lag {found.lag}  {counted(len(found.workers), 'worker')}")
    rows = [
        {"worker": worker.address or worker.worker, "host": worker.host, **msgspec.to_builtins(task)}
        for worker in found.workers
        for task in worker.tasks
    ]
    if rows:
        show_table(rows, TASK_COLUMNS, SPARE_COLUMNS)
