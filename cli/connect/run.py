"""The commands that need no worker: `ottla connect run`, `try`, `settings` and `offsets`."""

from contextlib import suppress
from pathlib import Path
from shlex import quote
from typing import Any

from ottla.client import Client, ConfigError, NotAuthorized
from ottla.client.cluster.worker_authentication import is_loopback
from ottla.common.addresses import address_setting
from ottla.common.command_errors import NotFound
from ottla.common.messages import counted, eprint, visible
from ottla.connect.configuration import find_connector, installed_connectors, read_file, table_header
from ottla.connect.needs import check_may_reset
from ottla.connect.preview import preview
from ottla.connect.run import run as run_connectors
from ottla.connect.secrets import errors_without_secrets, hide, log_to_stderr
from ottla.connect.settings import SettingDescription, describe_settings
from ottla.connect.tasks.offsets_topic import check_not_deleted, is_sink_entry
from ottla.connect.tasks.source.offset_store import (
    begin_anew,
    forget_positions,
    move_to_group,
    position_text,
    positions_if_any,
    records_in_group,
)
from ottla.connect.tasks.source.other_groups import group_with_positions, has_left, positions_elsewhere
from ottla.connect.workers.configs import ConfigRecords, Configs, restarted
from ottla.connect.workers.groups import DEFAULT_GROUP, WorkerGroup, completing_hints, group_of
from ottla.connect.workers.overview import change

from ..options import confirm
from ..output import Output, Row, show_rows
from ..sdk import advised, announcing_stop, run_async, with_client
from .hints import in_group


def run(
    file: str, servers: str, metrics: str | None = None, group: str = DEFAULT_GROUP, *, insecure: bool = False
) -> None:
    """Run the connectors configured in ``file`` until a signal stops the process."""
    if (
        metrics is not None
        and not insecure
        and not is_loopback(address_setting("--metrics", metrics, "127.0.0.1:9404")[0])
    ):
        raise ConfigError(
            f"every client that reaches {metrics} could read the metrics, which name the connectors.",
            code="OTTLA-INSECURE",
            hint="Listen on 127.0.0.1, or add --insecure.",
        )
    connectors = read_file(Path(file))
    log_to_stderr()
    with advised(servers), errors_without_secrets():
        run_async(announcing_stop(run_connectors(connectors, servers, metrics, group_of(group))))


def show_first(file: str, servers: str, count: int) -> None:
    """Preview the first ``count`` records of each connector in ``file``, for `ottla connect try`."""
    for connector in read_file(Path(file)):
        eprint(table_header(connector.name))
        with advised(servers), errors_without_secrets():
            lines = run_async(preview(connector, servers, count))
        for line in lines:
            print(visible(hide(line)))


# --- settings and offsets ---------------------------------------------------------------------------------------------


def show_settings(use: str | None, output: Output) -> None:
    """Print the settings of one connector, or of all that are installed."""
    rows: list[Row] = []
    for name in [use] if use else installed_connectors():
        try:
            kind = find_connector(name)
        except ConfigError as error:
            if use or not error.hint:
                raise
            eprint(f"{name} is left out. {error.hint}")  # its library is missing
            continue
        rows += ({"connector": name, **_setting_row(setting)} for setting in describe_settings(kind))
    show_rows(rows, ("connector", "setting", "type", "default", "meaning"), output)


def _setting_row(found: SettingDescription) -> Row:
    default = "(required)" if found.default is None else found.default
    return {"setting": found.name, "type": found.type, "default": default, "meaning": found.meaning.replace("``", "")}


def show_offsets(name: str, servers: str, group: str, output: Output) -> None:
    """Print each source partition (unit) of a source connector with its stored position. Raises NotFound."""
    rows = [
        {"unit": position_text(unit), "position": position_text(position)}
        for unit, position in _found(name, servers, group)
    ]
    show_rows(rows, ("unit", "position"), output)


def reset_offsets(name: str, servers: str, group: str, *, yes: bool) -> None:
    """Delete a connector's positions, so that a source starts over. A sink forgets its topic ids. Raises NotFound."""
    worker_group = group_of(group)
    with_client(servers, lambda client: check_may_reset(client, name, worker_group))
    done = other = None
    if not (positions := _stored(name, servers, group)):
        if other := with_client(servers, lambda client: group_with_positions(client, name, worker_group.offsets)):
            done = f"Its positions in the worker group {other} are unchanged."
        elif has_left(name, with_client(servers, lambda client: records_in_group(client, name, worker_group.offsets))):
            done = "The positions that were moved away are unchanged."
    reset = forget_positions if done is None else begin_anew
    if done is None:
        found = counted(len(positions or _found(name, servers, group)), "position")
        question, done = f"Delete {found} of {name} for good?", f"Forgot {found}."
    else:
        question = f"Begin {name} anew in the worker group {worker_group.name}?"
    # A sink stores only the ids of its topics here. Its position is that of its group.
    if positions and all(is_sink_entry(*each) for each in positions):
        effect, start = "accepts its topics as they are", "continues at the offsets of its group"
    else:
        effect, start = "writes again all that its source system still has", "starts from the beginning"
    confirm(f"{question} It then {effect}.", yes)
    with_client(servers, lambda client: reset(client, name, worker_group.name, worker_group.offsets))
    later = "" if restart_in_workers(name, servers, worker_group) else " at its next start. If it runs now, restart it"
    eprint(f"{done} {name} {start}{later}.")
    if other:
        eprint(
            f"If it needs the same replication slot as in {other}, it is refused until you stop it there, and delete "
            f"those positions too: ottla connect offsets {name} --group {quote(other)} --reset"
        )


def move_offsets(name: str, servers: str, old_group: str, group: str, *, yes: bool) -> None:
    """Move the positions of a source connector to another worker group, and fence the connector in ``old_group``."""
    old, new = group_of(old_group), group_of(group)
    with_client(servers, lambda client: _check_may_move(client, name, old, new))
    confirm(f"Stop {name} in the worker group {old.name}, and move its positions to {new.name}?", yes)
    with completing_hints(name, new):
        count = with_client(
            servers, lambda client: move_to_group(client, name, (old.name, old.offsets), (new.name, new.offsets))
        )
    # An idle task does not notice that it is fenced, and keeps what the new one needs, such as a replication slot.
    is_stopped, is_started = restart_in_workers(name, servers, old), restart_in_workers(name, servers, new)
    later = "" if is_started else " at its next start"
    eprint(f"Moved {counted(count, 'position')}. {name} continues in the worker group {new.name}{later}.")
    if not is_stopped:
        eprint(
            f"If it still runs in {old.name}, stop it there, since it holds a replication slot until its next write. "
            f"In workers: ottla connect stop {name} --group {quote(old_group)}"
        )
    if not is_started:
        eprint(
            f"It was not found in workers of {new.name}: apply or run it with --group {quote(group)}. If that name is "
            f"wrong, move it again, with --move-from {quote(group)}."
        )


async def _check_may_move(client: Client, name: str, old: WorkerGroup, new: WorkerGroup) -> None:
    try:
        await check_may_reset(client, name, old, new)
    except NotAuthorized as error:
        found = [group async for group, _ in positions_elsewhere(client, name, "")]
        if found and old.name not in found:
            error.hint = f"Check the name {old.name}: {name} has positions in {', '.join(found)}.\n{error.hint}"
        raise


def restart_in_workers(name: str, servers: str, group: WorkerGroup) -> bool:
    """Restart a connector in a worker group. Returns False if it is not there, or the user lacks permission."""

    def restart(configs: Configs) -> ConfigRecords:
        return restarted(name, include_tasks=True, only_failed=False) if name in configs.connectors else {}

    with advised(servers), suppress(NotAuthorized):  # `ottla connect run` needs no permission on the workers' topics
        return run_async(change(servers, group, restart)) >= 0
    return False


def _stored(name: str, servers: str, group: str) -> list[tuple[Any, Any]]:
    return with_client(servers, lambda client: positions_if_any(client, name, group_of(group).offsets))


def _found(name: str, servers: str, group: str) -> list[tuple[Any, Any]]:
    found = _stored(name, servers, group)
    if not found:
        if group_of(group).offsets == group_of(DEFAULT_GROUP).offsets:
            with_client(servers, lambda client: check_not_deleted(client, name))
        hint = (
            f"If it runs in another worker group, name that: {in_group(f'offsets {name}', 'GROUP')}\n"
            f"The position of a sink is in its group: ottla group show connect-{name}. To move one, which skips or "
            f"repeats records, run: ottla connect resolve {name} --to POSITION"
        )
        raise NotFound(f"no source {name} has stored a position in the worker group {group_of(group).name}", hint=hint)
    return found
