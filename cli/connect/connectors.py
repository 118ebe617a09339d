"""The commands that manage the connectors of a worker group.

`ottla connect ls`, `show`, `apply`, `pause`, `resume`, `stop`, `restart` and `rm`.
"""

import asyncio
from collections.abc import Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import Any, cast

from ottla.client import Client, ConfigError, OttlaError
from ottla.common.command_errors import NotFound
from ottla.common.messages import counted, eprint, show_bytes, visible
from ottla.connect.configuration import find_connector, installed_connectors, read_tables, table_header
from ottla.connect.connector import Source
from ottla.connect.secrets import shown_settings, shown_value
from ottla.connect.tasks.calls import call
from ottla.connect.tasks.source.leftovers import TIMEOUT_S, reason_to_keep, what_stays
from ottla.connect.tasks.source.offset_store import OFFSETS, stored_positions
from ottla.connect.workers.configs import ConfigRecords, Configs, TargetState, created, removed, restarted, targeted
from ottla.connect.workers.groups import (
    WorkerGroup,
    changer_needs,
    create_topics,
    creator_needs,
    group_of,
    reader_needs,
    require_for_group,
)
from ottla.connect.workers.overview import (
    ConnectorOverview,
    DecideConfigChange,
    Overview,
    change,
    check_may_change,
    overview,
)
from ottla.connect.workers.properties import (
    Properties,
    check_properties,
    check_storable,
    checked,
    is_sink,
    properties_of,
    type_of,
    use_of,
)
from ottla.protocol.progress import Progress

from ..cluster.status import updates
from ..options import confirm
from ..output import Output, show_document, show_rows, show_table
from ..progress import lag_fields, lag_text, print_progress, progress_json
from ..sdk import advised, run_async, with_client
from .hints import in_group

# --- data that another system retains for a source, such as WAL -------------------------------------------------------


def _source_with(method: str, name: str, properties: Properties) -> Source | None:
    """Instantiate a connector if it is a source that is installed here and overrides ``method``. Else return None."""
    use = use_of(properties)
    if is_sink(properties) or use not in installed_connectors():
        return None
    kind = find_connector(use)
    if not issubclass(kind, Source) or getattr(kind, method) is getattr(Source, method):
        return None
    own = {key: value for key, value in properties.items() if not key.startswith(("transforms", "predicates"))}
    return cast("Source", checked(name, own).make())


def report_retained(name: str, properties: Properties, servers: str | None = None, offsets: str = OFFSETS) -> None:
    """Print how many bytes (of WAL, say) an external system retains for a source connector that is installed here."""
    try:
        if (source := _source_with("held_back", name, properties)) is None:
            return
        if servers is not None:
            source.stored_positions = with_client(
                servers, partial(stored_positions, name=name, topic=offsets, waits=False)
            )
        size = run_async(_retained_bytes(source))
    except Exception as error:  # such as a secret that only the workers have, or a driver error
        eprint(f"The data retained for {name} cannot be determined from here: {type(error).__name__}.")
        return
    if size is not None:
        eprint(f"The other system keeps {show_bytes(size)} until {name} has read them, or is removed.")


def _report_leftovers(name: str, properties: Properties, servers: str, group: WorkerGroup) -> None:
    """Print what removing a source leaves in the external system, such as a replication slot, if that is known."""

    async def warning(source: Source, client: Client) -> str:
        source.stored_positions = await stored_positions(client, name, group.offsets, waits=False)
        reason = await reason_to_keep(client, source, name, group.name, group.offsets)
        return reason and await what_stays(source, reason)

    try:
        source = _source_with("remove", name, properties)
        found = "" if source is None else with_client(servers, partial(warning, source))
    except Exception as error:  # such as a secret that only the workers have
        found = f"The workers' log says if a slot or session stays. It is unknown from here: {type(error).__name__}."
    for line in found.splitlines():
        eprint(visible(line))


async def _retained_bytes(source: Any) -> int | None:
    async with asyncio.timeout(TIMEOUT_S):
        found: int | None = await call(source.held_back)
        return found


# --- ls and show ------------------------------------------------------------------------------------------------------

COLUMNS = ("connector", "type", "use", "state", "tasks", "workers")


def list_all(servers: str, group: str, output: Output) -> None:
    """Print a row for each connector."""
    found = with_client(servers, lambda client: overview(client, group_of(group)))
    show_rows([_row(each) for each in found.connectors.values()], COLUMNS, output)
    if found.connectors and not found.workers:
        eprint(f"No worker runs. Start one: {in_group('start', group)}")


def _row(each: ConnectorOverview) -> dict[str, Any]:
    return {
        "connector": each.name,
        "type": type_of(each.properties),
        "use": use_of(each.properties),
        "state": str(each.state),
        "tasks": len(each.tasks),
        "workers": sorted({task.worker_id for task in each.tasks.values() if task.worker_id}),
    }


def show(name: str, servers: str, group: str, output: Output, watch: bool) -> None:
    """Print a connector with a row for each task. With ``watch``, repeat this every second. Raises NotFound."""

    async def fetch(client: Client) -> tuple[ConnectorOverview, Progress | None]:
        found = await overview(client, group_of(group))
        if (known := found.connectors.get(name)) is None:
            raise no_connector(name, group)
        return known, await _progress(client, name) if is_sink(known.properties) else None

    for connector, progress in updates(lambda: with_client(servers, fetch), watch):
        _print(connector, progress, output)
        report_retained(name, connector.properties, servers, group_of(group).offsets)


def no_connector(name: str, group: str) -> NotFound:
    """Return the error for a connector that the workers do not have."""
    hint = f"List those of the group {group_of(group).name}: {in_group('ls', group)}"
    return NotFound(f"the workers have no connector {name}.", hint=hint)


async def _progress(client: Client, name: str) -> Progress | None:
    try:
        return (await client.admin.describe_group(f"connect-{name}")).progress
    except OttlaError as error:
        if error.code != "OTTLA-GROUP-ID-NOT-FOUND":  # otherwise the sink has not started yet
            eprint(f"The lag is unknown: {error}")
        return None


def _print(each: ConnectorOverview, progress: Progress | None, output: Output) -> None:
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
        about = {
            **_row(each),
            "topics": each.topics,
            **lag_fields(progress),
            "progress": progress_json(progress),
            "config": shown_settings(each.properties),
            "tasks": traces,
        }
        show_document(about, output)
        return
    behind = "" if progress is None else f"  lag {lag_text(progress)}"
    topics = f"  topics {', '.join(each.topics)}" if each.topics else ""
    print(visible(f"{each.name}  {use_of(each.properties)}  {each.state}{behind}{topics}"))
    print_progress(progress)
    if tasks:
        show_table(tasks, ("task", "state", "worker", "error"))
    for number, task in each.tasks.items():
        for line in task.advice:
            print(visible(line))
        if task.waiting:
            print(visible(f"Task {number} is waiting for {task.waiting.removesuffix('.')}."))


# --- apply ------------------------------------------------------------------------------------------------------------


def apply(file: str, servers: str, group_text: str, *, dry_run: bool, yes: bool) -> None:
    """Show a diff, then create or update the connectors in ``file``. Connectors that it does not list are kept."""
    group, wanted = group_of(group_text), read(Path(file))

    async def fetch_overview(client: Client) -> Overview:
        changing = (need._replace(is_optional=True) for need in changer_needs(group))  # nothing may change
        needs = [*reader_needs(group), *creator_needs(group), *changing]
        await require_for_group(client, group, "applying connectors to", needs)
        await create_topics(client, group, validate_only=dry_run)
        return await overview(client, group)

    found = with_client(servers, fetch_overview)
    before = {name: each.properties for name, each in found.connectors.items()}
    changed = {name: properties for name, properties in wanted.items() if before.get(name) != properties}
    for name, properties in changed.items():
        try:
            check_storable(properties, before.get(name, {}))
        except ConfigError as error:
            raise ConfigError(f"{file}: {table_header(name)}: {error.args[0]}", hint=error.hint) from error
    for name, properties in changed.items():
        for line in difference(name, before.get(name, {}), properties):
            print(visible(line))
    if not changed:
        eprint("Nothing changes.")
        return
    if dry_run:
        with_client(servers, lambda client: check_may_change(client, group))
        return
    confirm(f"Change {counted(len(changed), 'connector')}?", yes)

    def decide(configs: Configs) -> ConfigRecords:
        records: ConfigRecords = {}
        for name, properties in changed.items():
            if configs.connectors.get(name) != before.get(name):
                raise OttlaError(f"{name} was changed meanwhile.", hint="Run the command again.")
            records |= created(name, properties)
        return records

    with advised(servers):
        run_async(change(servers, group, decide))
    text, command = ("Done. See them", "ls") if found.workers else ("No worker runs yet. Start one", "start")
    eprint(f"{text}: {in_group(command, group_text)}")


def read(path: Path) -> dict[str, Properties]:
    """Return the settings of each connector in a file, as workers store them. Raises ConfigError."""
    found: dict[str, Properties] = {}
    for name, given in read_tables(path).items():
        try:
            if not isinstance(given.get("use"), str):
                raise ConfigError("use is missing.", hint='Name a connector: use = "files-source".')
            found[name] = properties_of(name, given)
            check_properties(name, found[name])
        except ConfigError as error:
            raise ConfigError(f"{path}: {table_header(name)}: {error.args[0]}", hint=error.hint) from error
    return found


def difference(name: str, before: Properties, after: Mapping[str, str]) -> Iterator[str]:
    """Yield the lines of the diff of a connector's settings."""
    yield table_header(name) + ("" if before else " is new")
    for key in sorted({*before, *after} - {"name"}):
        if before.get(key) != after.get(key):
            if key in before:
                yield f"  - {key} = {shown_value(key, before[key])}"
            if key in after:
                yield f"  + {key} = {shown_value(key, after[key])}"


# --- pause, resume, stop, restart and rm ------------------------------------------------------------------------------


def _change(name: str, decide: DecideConfigChange, servers: str, group: str) -> Properties:
    """Write the config records from ``decide``, and return the connector's earlier settings. Raises NotFound."""
    found: Properties = {}

    def find_and_decide(configs: Configs) -> ConfigRecords:
        nonlocal found
        if name not in configs.connectors:
            raise no_connector(name, group)
        found = configs.connectors[name]
        return decide(configs)

    with advised(servers):
        run_async(change(servers, group_of(group), find_and_decide))
    return found


def set_target(name: str, target: str, servers: str, group: str) -> None:
    """Start, pause or stop a connector."""
    properties = _change(name, lambda _: targeted(name, TargetState(target)), servers, group)
    if target == TargetState.STOPPED:
        report_retained(name, properties, servers, group_of(group).offsets)


def restart(name: str, servers: str, group: str) -> None:
    """Restart all tasks of a connector."""
    _change(name, lambda _: restarted(name, include_tasks=True, only_failed=False), servers, group)


def remove(name: str, servers: str, group: str, *, yes: bool) -> None:
    """Remove a connector."""
    confirm(
        f"Remove the connector {name} with its settings? What it has written stays. A replication slot or MQTT session "
        f"is dropped, and what waits there is lost; {in_group('stop', group)} keeps it. It also stays if another "
        "worker group may use it, or the source has stored no position in this one.",
        yes,
    )
    properties = _change(name, lambda configs: removed(name, configs.connectors[name]), servers, group)
    eprint(f"Removed {name}. If it is added again, it resumes, unless its replication slot or MQTT session is dropped.")
    _report_leftovers(name, properties, servers, group_of(group))
