"""`ottla connect pause`, `resume`, `stop`, `restart` and `rm`."""

from ottla.connect.workers.changes import DecideConfigChange, change
from ottla.connect.workers.configs import ConfigRecords, Configs, TargetState, removed, restarted, targeted
from ottla.connect.workers.groups import group_of
from ottla.connect.workers.properties import Properties

from ..options import confirm
from ..output import talk
from ..sdk import advised, run_async
from .connectors import no_connector
from .held_back import tell_held_back


def _change(name: str, decide: DecideConfigChange, servers: str, group: str) -> Properties:
    """Write records about a connector, and return its settings. Raises NotFound if there is none."""
    found: Properties = {}

    def find_and_decide(configs: Configs) -> ConfigRecords:
        nonlocal found
        if name not in configs.connectors:
            raise no_connector(name)
        found = configs.connectors[name]
        return decide(configs)

    with advised(servers):
        run_async(change(servers, group_of(group), find_and_decide))
    return found


def set_target(name: str, target: str, servers: str, group: str) -> None:
    """Start, pause or stop a connector."""
    properties = _change(name, lambda _: targeted(name, TargetState(target)), servers, group)
    if target == TargetState.STOPPED:
        tell_held_back(name, properties, servers, group_of(group).offsets)


def restart(name: str, servers: str, group: str) -> None:
    """Restart all tasks of a connector."""
    _change(name, lambda _: restarted(name, include_tasks=True, only_failed=False), servers, group)


def remove(name: str, servers: str, group: str, *, yes: bool) -> None:
    """Remove a connector."""
    confirm(f"Remove the connector {name}?", yes)
    _change(name, lambda configs: removed(name, configs.connectors[name]), servers, group)
    talk(
        f"Removed {name}. If it comes back, it goes on where it was, unless it had a replication slot or MQTT session."
    )
