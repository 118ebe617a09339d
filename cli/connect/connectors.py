"""`ottla connect ls` and `show`."""

import sys
import time
from typing import Any

from ottla.client import Client, OttlaError
from ottla.connect.workers.groups import group_of
from ottla.connect.workers.overview import ConnectorOverview, Overview, overview
from ottla.connect.workers.properties import is_sink, use_of

from ..cluster.status import CLEAR, REDRAW_S
from ..output import Output, show_document, show_rows, show_table, talk, visible
from ..problems import NotFound
from ..sdk import with_client
from .held_back import tell_held_back

COLUMNS = ("connector", "type", "use", "state", "tasks", "workers")


def list_all(servers: str, group: str, output: Output) -> None:
    """Print a row for each connector."""
    found = with_client(servers, lambda client: overview(client, group_of(group)))
    show_rows([_row(each) for each in found.connectors.values()], COLUMNS, output)
    if found.connectors and not found.workers:
        talk("No worker runs. Start one: ottla connect start")


def _row(each: ConnectorOverview) -> dict[str, Any]:
    return {
        "connector": each.name,
        "type": "sink" if is_sink(each.properties) else "source",
        "use": use_of(each.properties),
        "state": str(each.state),
        "tasks": len(each.tasks),
        "workers": sorted({task.worker_id for task in each.tasks.values() if task.worker_id}),
    }


def show(name: str, servers: str, group: str, output: Output, watch: bool) -> None:
    """Print a connector with a row for each task. With ``watch``, repeat this every second. Raises NotFound."""

    async def look(client: Client) -> tuple[Overview, int | None]:
        found = await overview(client, group_of(group))
        known = found.connectors.get(name)
        return found, await _lag(client, name) if known is not None and is_sink(known.properties) else None

    while True:
        found, lag = with_client(servers, look)
        if name not in found.connectors:
            raise no_connector(name)
        if watch and sys.stdout.isatty():
            sys.stdout.write(CLEAR)
        _print(found.connectors[name], lag, output)
        tell_held_back(name, found.connectors[name].properties, servers, group_of(group).offsets)
        if not watch:
            return
        sys.stdout.flush()
        time.sleep(REDRAW_S)


def no_connector(name: str) -> NotFound:
    """Return the error for a connector that the workers do not have."""
    return NotFound(f"the workers have no connector {name}.", hint="List them: ottla connect ls")


async def _lag(client: Client, name: str) -> int | None:
    try:
        return (await client.admin.describe_group(f"connect-{name}")).lag
    except OttlaError as error:
        if error.code != "OTTLA-GROUP-ID-NOT-FOUND":  # otherwise it has not begun
            talk(f"The lag is unknown: {error}")
        return None


def _print(each: ConnectorOverview, lag: int | None, output: Output) -> None:
    tasks = [
        {
            "task": number,
            "state": str(task.state),
            "worker": task.worker_id,
            "error": task.summary,
            "waiting": task.waiting,
        }
        for number, task in each.tasks.items()
    ]
    if output is not Output.table:
        traces = [{**row, "trace": each.tasks[number].trace} for number, row in zip(each.tasks, tasks, strict=True)]
        about = {**_row(each), "topics": each.topics, "lag": lag, "config": dict(each.properties), "tasks": traces}
        show_document(about, output)
        return
    behind = "" if lag is None else f"  lag {lag}"
    topics = f"  topics {', '.join(each.topics)}" if each.topics else ""
    print(visible(f"{each.name}  {use_of(each.properties)}  {each.state}{behind}{topics}"))
    if tasks:
        show_table(tasks, ("task", "state", "worker", "error"))
    for number, task in each.tasks.items():
        if task.waiting:
            print(visible(f"Task {number} is waiting for {task.waiting.removesuffix('.')}."))
