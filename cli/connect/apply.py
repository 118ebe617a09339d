"""`ottla connect apply`: lets the workers run the connectors of a file."""

from collections.abc import Iterator, Mapping
from pathlib import Path

from ottla.client import Client, ConfigError, OttlaError
from ottla.connect.configuration import read_tables
from ottla.connect.workers.changes import change, check_may_change
from ottla.connect.workers.configs import ConfigRecords, Configs, created
from ottla.connect.workers.groups import create_topics, group_of
from ottla.connect.workers.overview import Overview, overview
from ottla.connect.workers.properties import Properties, check_properties, properties_of

from ..options import confirm
from ..output import counted, talk, visible
from ..sdk import advised, run_async, with_client


def apply(file: str, servers: str, group_text: str, *, dry_run: bool, yes: bool) -> None:
    """Show the difference between a file and the workers' connectors, and make it so. Others stay as they are."""
    group, wanted = group_of(group_text), read(Path(file))

    async def look(client: Client) -> Overview:
        await create_topics(client, group, validate_only=dry_run)
        return await overview(client, group)

    found = with_client(servers, look)
    before = {name: each.properties for name, each in found.connectors.items()}
    changed = {name: properties for name, properties in wanted.items() if before.get(name) != properties}
    for name, properties in changed.items():
        for line in difference(name, before.get(name, {}), properties):
            print(visible(line))
    if not changed:
        talk("Nothing changes.")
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
    talk("Done. See them: ottla connect ls" if found.workers else "No worker runs yet. Start one: ottla connect start")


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
            raise ConfigError(f"{path}: [{name}]: {error.args[0]}", hint=error.hint) from error
    return found


def difference(name: str, before: Properties, after: Mapping[str, str]) -> Iterator[str]:
    """Yield the lines that say what changes in a connector."""
    yield f"[{name}]" if before else f"[{name}] is new"
    for key in sorted({*before, *after} - {"name"}):
        if before.get(key) != after.get(key):
            if key in before:
                yield f"  - {key} = {before[key]}"
            if key in after:
                yield f"  + {key} = {after[key]}"
