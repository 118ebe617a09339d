"""Keeps this cluster's schema registry from assigning an id that a source's registry also assigns.

All mirrors of a cluster share its registry, so it stays in mode IMPORT until the last of them has ended. A source may
still be in use after that: by a team whose mirror begins later, or after a return to Kafka. So a range of ids above the
source's highest one is left to it.
"""

from contextlib import suppress

from ottla.client.administration.schemas import SchemaNotFound, ask_registry
from ottla.client.cluster.metadata import Cluster
from ottla.client.reports.mirrors import read_state
from ottla.common.messages import some_of
from ottla.protocol.mirror_state import MirrorState
from ottla.protocol.mirrors import is_state_topic
from ottla.protocol.sites import RESERVED_IDS, last_reserved_id

from .destination import Destination, mirror_of
from .registries import own_versions, set_mode

PLACEHOLDER = "_mirror.reserved-ids"


async def _other_mirrors(destination: Destination, name: str) -> list[MirrorState]:
    """Return the states of the other mirrors whose last promotion has not begun."""
    await destination.refresh()
    names = {mirror_of(each) for each in destination.topics.values() if is_state_topic(each.name, each.configs)}
    states = [(await read_state(destination.client, other)).state for other in sorted(names - {name})]
    # Otherwise two concurrent promotions would each leave the registry to the other.
    return [s for s in states if not s.ended_ms and (s.promotion is None or s.topics.keys() - set(s.promotion.topics))]


async def release_registry(destination: Destination, state: MirrorState) -> list[str]:
    """Let the registry assign ids, unless other mirrors import into it. Returns them. Raises OttlaError."""
    name, cluster = state.name, destination.client.cluster
    if state.promotion is not None and state.promotion.is_forced and state.promotion.term:
        # Saved and buffered records may have ids that the failover has lost, also from the range of an earlier term.
        highest = max((each["id"] for each in (await own_versions(cluster)).values()), default=0)
        if last := last_reserved_id(highest + state.promotion.term * RESERVED_IDS):
            await set_mode(cluster, "IMPORT")
            await remove_placeholder(cluster)
            await reserve_ids(cluster, last)
    if not (importing := [each.name for each in await _other_mirrors(destination, name) if each.has_schemas]):
        await set_mode(cluster, "READWRITE")
    return importing


async def dependent_mirrors(destination: Destination, state: MirrorState) -> list[str]:
    """Return a reason to refuse a mirror's last promotion if others rely on it for their schemas. Raises OttlaError."""
    others = await _other_mirrors(destination, state.name) if state.has_schemas else []
    others = [each for each in others if each.source_id == state.source_id and each.topics]
    if not others or any(each.has_schemas for each in others):
        return []
    names = some_of([each.name for each in others])
    return [
        f"These mirrors of the source would get no more schemas: {names}. Let one copy them, or promote them first."
    ]


async def reserve_ids(cluster: Cluster, last: int) -> None:
    """Have a registry in mode IMPORT assign only ids above ``last`` from now on. Raises OttlaError."""
    # The registry remembers its highest id, also after a permanent deletion.
    await ask_registry(cluster, "POST", "subjects", PLACEHOLDER, "versions", body={"schema": '"null"', "id": last})
    await remove_placeholder(cluster)


async def remove_placeholder(cluster: Cluster) -> None:
    """Delete the subject that ``reserve_ids`` adds for a moment, and leaves if it is interrupted. Raises OttlaError."""
    for query in (None, {"permanent": "true"}):
        with suppress(SchemaNotFound):  # another mirror does the same
            await ask_registry(cluster, "DELETE", "subjects", PLACEHOLDER, query=query)
