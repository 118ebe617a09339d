"""Worker groups: their topics, the permissions to use them, and the assignment of tasks to slots.

The config, offsets and status topics have the names and formats of Kafka Connect.
"""

import os
import re
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from shlex import quote
from typing import NamedTuple

from ottla.client import Client, ConfigError, NotAuthorized, OttlaError
from ottla.client.spi.cluster import Need, require_all
from ottla.client.spi.connect_topics import connect_access
from ottla.common.owners import CONNECT, Owner

from ..tasks.internal_topics import create_compacted
from ..tasks.source.offset_store import OFFSETS, OFFSETS_PARTITIONS

DEFAULT_GROUP = "connect"
SLOTS = 60
"""The number of slots. Each task is assigned to a slot, and each slot to a worker."""


class WorkerGroup(NamedTuple):
    """A group's name, and those of its topics.

    * ``configs`` has the desired state of the connectors, and the slot of each task.
    * ``offsets`` has the positions of sources.
    * ``status`` has the state of each connector and task, and which slots each worker has.
    * ``work`` is always empty. Its partitions are the slots.
    """

    name: str
    configs: str
    offsets: str
    status: str
    work: str


def group_of(text: str = DEFAULT_GROUP) -> WorkerGroup:
    """Parse a worker group: ``NAME``, or ``NAME=CONFIGS,OFFSETS,STATUS`` to name its topics. Raises ConfigError."""
    name, has_names, names = text.partition("=")
    topics = names.split(",") if has_names else [f"{name}-configs", f"{name}-offsets", f"{name}-status"]
    if not name or len(topics) != 3 or not all(topics):
        raise ConfigError(f"group is {text!r:.100}.", hint="Give NAME, or NAME=CONFIGS,OFFSETS,STATUS with its topics.")
    configs, offsets, status = topics
    return WorkerGroup(name, configs, offsets, status, f"{name}-work")


def completed_hint(name: str, group: WorkerGroup, advice: str) -> str:
    """Fill in the connector's name and ``--group`` where a text suggests ``ottla connect offsets`` or ``resolve``.

    A connector does not know its worker group, so it cannot write the whole command itself.
    """
    text = group.name
    if group != WorkerGroup(text, *(f"{text}-{kind}" for kind in WorkerGroup._fields[1:])):
        text += f"={group.configs},{group.offsets},{group.status}"
    is_implied = text == DEFAULT_GROUP == os.environ.get("OTTLA_CONNECT_GROUP", DEFAULT_GROUP)
    flag = "" if is_implied else f" --group {quote(text)}"
    command = rf"(?<=connect offsets )(?:NAME|{re.escape(name)}) (--reset|--move-from \S+)"
    advice = re.sub(
        rf"(?<=connect resolve )(?:NAME|{re.escape(name)})(?=$| --to| --adopt)",
        lambda _: quote(name) + flag,
        advice,
    )
    return re.sub(command, lambda found: f"{name} {found[1]}{flag}", advice)


@contextmanager
def completing_hints(name: str, group: WorkerGroup) -> Iterator[None]:
    """Apply ``completed_hint`` to an error of the block."""
    completed = partial(completed_hint, name, group)
    try:
        yield
    except Exception as error:
        error.args = tuple(completed(each) if type(each) is str else each for each in error.args)
        if isinstance(error, OttlaError):
            error.hint = completed(error.hint)
        raise


async def create_topics(client: Client, group: WorkerGroup, *, validate_only: bool = False) -> None:
    """Create the topics that are missing. Raises ConfigError if one is not compacted, or not Connect's."""
    for role, name, partitions in zip(group._fields[1:], group[1:], (1, OFFSETS_PARTITIONS, 5, SLOTS), strict=True):
        if name == OFFSETS and not (await connect_access(client.cluster)).writes_offsets:
            continue  # each connector gets a topic of its own
        await create_compacted(client, name, partitions, Owner(CONNECT, group.name, role), validate_only=validate_only)


def transactional_id_of(group: WorkerGroup) -> str:
    """Return the transactional id with which clients write to the group's config topic."""
    return f"connect-cluster-{group.name}"


def grant_warning(group: WorkerGroup) -> str:
    """Return a warning that grants on the shared default group expose all its connectors, or "" for other groups."""
    if group.configs != group_of().configs:
        return ""
    return (
        f"The worker group {group.name} is shared: whoever may use it can see and change the connectors of all its "
        "users, and act with its workers' login. A team needs no further grant for a group with its own prefix: pass "
        "--group PREFIX.workers, or set OTTLA_CONNECT_GROUP.\n"
    )


async def require_for_group(client: Client, group: WorkerGroup, purpose: str, needs: Iterable[Need]) -> None:
    """Raise NotAuthorized unless the client has all permissions in ``needs``. ``purpose`` is for the message."""
    try:
        await require_all(client.cluster, f"{purpose} {group.name}", needs)
    except NotAuthorized as error:
        error.hint = grant_warning(group) + error.hint
        raise


def reader_needs(group: WorkerGroup) -> list[Need]:
    """Return the permissions that listing a group's connectors needs."""
    topics = [Need("read", "topic", topic) for topic in (group.configs, group.status)]
    return [*topics, Need("describe", "group", group.name)]


def changer_needs(group: WorkerGroup) -> list[Need]:
    """Return the permissions that changing a group's connectors needs."""
    topics = [Need("read", "topic", group.configs), Need("write", "topic", group.configs)]
    return [*topics, Need("write", "transactional-id", transactional_id_of(group))]


def creator_needs(group: WorkerGroup) -> Iterator[Need]:
    """Yield the permissions that ``create_topics`` needs."""
    for topic in group[1:]:
        if topic != OFFSETS:
            yield Need("create", "topic", topic)
            yield Need("describe", "topic", topic, is_optional=True)  # once it was created
            yield Need("describe-configs", "topic", topic, is_optional=True)


def worker_needs(group: WorkerGroup) -> Iterator[Need]:
    """Yield the permissions that a worker needs besides those of its connectors."""
    yield Need("read", "group", group.name)
    for topic in (group.configs, group.status):
        yield from (Need("read", "topic", topic), Need("write", "topic", topic))
    yield Need("read", "topic", group.work)
    yield from creator_needs(group)
    yield Need("write", "transactional-id", transactional_id_of(group), is_optional=True)  # for its REST port


# --- assignment of tasks to slots -------------------------------------------------------------------------------------

ConnectorTaskId = tuple[str, int]
"""A connector's name and the number of one of its tasks."""


def assign_slots(
    wanted: Collection[ConnectorTaskId], assignment: Mapping[ConnectorTaskId, int], owners: Mapping[int, str]
) -> dict[ConnectorTaskId, int]:
    """Assign each wanted task to a slot. ``owners`` maps each slot to its worker.

    A task in ``assignment`` keeps its slot. A new task gets the emptiest slot of the worker with the fewest tasks.
    While no worker is known, new tasks stay unassigned.
    """
    result = {task: assignment[task] for task in wanted if task in assignment}
    load = Counter(result.values())
    tasks = Counter(dict.fromkeys(owners.values(), 0))
    slots: dict[str, list[int]] = {worker: [] for worker in tasks}
    for slot, worker in owners.items():
        slots[worker].append(slot)
        tasks[worker] += load[slot]
    if not owners:
        return result
    for task in sorted(set(wanted) - result.keys()):
        worker = min(tasks, key=lambda name: (tasks[name], name))
        slot = min(slots[worker], key=lambda number: (load[number], _turn(number)))
        result[task] = slot
        load[slot] += 1
        tasks[worker] += 1
    return result


def _turn(slot: int) -> int:
    """Return the sort key by which slots are filled in the order 0, 32, 16, 48 and so on.

    This bit-reversed order spreads tasks evenly. A new worker takes a range of slots from another one, and so gets a
    proportional share of its tasks.
    """
    return int(f"{slot:0{SLOTS.bit_length()}b}"[::-1], 2)
