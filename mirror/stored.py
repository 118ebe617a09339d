"""The mirror process's access to its stored state. Writes fail once a newer process has taken the mirror over."""

from collections.abc import Callable, Mapping

from msgspec.structs import replace

from ottla.client.errors import OttlaError
from ottla.protocol.mirror_state import MirrorState, PartitionStatus, TopicStatus

from .copier import PartitionCopy
from .destination import Destination, StateStore, mirror_of
from .source import Key


class Replaced(OttlaError):
    """Another process runs this mirror now."""

    code = "OTTLA-MIRROR-REPLACED"


class Outdated(Replaced):
    """The cluster's role has changed, so what the process knows of it and of the logs is void."""


class OwnedState:
    """The state of a mirror that this process runs. Each change also stores the status of ``copies``."""

    def __init__(self, destination: Destination, name: str) -> None:
        self.owner = destination.nodes.new_id()
        self.copies: Mapping[Key, PartitionCopy] = {}
        self._destination = destination
        self._store = StateStore(destination, name)
        self._restarts = 0

    @property
    def state(self) -> MirrorState:
        return self._store.state

    async def take_over(self, change: Callable[[MirrorState], MirrorState]) -> MirrorState:
        """Store this process as the mirror's owner, and apply ``change`` in the same write. Raises OttlaError."""
        now_ms = self._destination.clock.now_ms()
        taken = await self._store.update(
            lambda state: change(
                replace(state, knows_roles=True, owner=self.owner, seen_ms=now_ms, whole_ms=state.whole_ms or now_ms)
            )
        )
        self._restarts = taken.restarts
        return taken

    async def refresh(self) -> MirrorState:
        """Reload the state, which `ottla mirror` commands may have changed. Raises Replaced or another OttlaError."""
        return self._checked(await self._store.refresh())

    async def update(self, change: Callable[[MirrorState], MirrorState] = lambda state: state) -> MirrorState:
        """Apply ``change`` and store the state, with the current copy progress. Raises OttlaError, such as Replaced."""
        return await self._store.update(lambda state: change(self._with_status(self._checked(state))))

    def _checked(self, state: MirrorState) -> MirrorState:
        if state.owner != self.owner:
            raise Replaced(f"another process has taken over the mirror {state.name}, so this one ends.")
        if state.restarts != self._restarts:
            raise Outdated(f"the mirror {state.name} begins again.")
        return state

    def _with_status(self, state: MirrorState) -> MirrorState:
        here = self._destination.topics
        topics = {
            name: status if (name, 0) in self.copies else _not_copied(status)
            for name, status in state.topics.items()
            if name in here and here[name].topic_id == status.topic_id and mirror_of(here[name]) == state.name
        }
        partitions: dict[str, list[PartitionStatus]] = {}
        for (name, _), copy in self.copies.items():  # each topic's partitions are added in their order
            partitions.setdefault(name, []).append(copy.status())
        for name, statuses in partitions.items():
            if name not in state.promoted:
                topics[name] = TopicStatus(self.copies[name, 0].target.topic_id, tuple(statuses))
        return replace(state, topics=topics, seen_ms=self._destination.clock.now_ms())


def _not_copied(status: TopicStatus) -> TopicStatus:
    """Drop the errors of the last fetches from a topic that is not being copied. A Notice explains why."""
    partitions = (each if each.is_stopped else replace(each, problem="") for each in status.partitions)
    return replace(status, partitions=tuple(partitions))
