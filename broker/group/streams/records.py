"""The values of records about streams groups in `__consumer_offsets`, in Kafka's format."""

from collections.abc import Mapping
from types import MappingProxyType
from typing import TypeAlias

import msgspec

from ottla.protocol.streams_groups import Topology

from .tasks import NO_TASKS, TaskId, TasksByRole

GROUP, MEMBER, TARGET, TARGET_MEMBER, CURRENT, TOPOLOGY = 17, 19, 20, 21, 22, 23
"""Versions of keys, which are the types of records. The value of TARGET is that of a consumer group."""
KINDS = frozenset({GROUP, MEMBER, TARGET, TARGET_MEMBER, CURRENT, TOPOLOGY})
OF_MEMBERS = frozenset({MEMBER, TARGET_MEMBER, CURRENT})


class StreamsGroupValue(msgspec.Struct, frozen=True):
    """The epoch of a streams group, and what it was computed for.

    ``metadata_hash`` is the hash of the application's topics. ``ready_epoch`` is the epoch of the topology whose topics
    all exist and have the right number of partitions, or None. ``configs`` are the settings of the assignment.
    """

    epoch: int
    metadata_hash: int = 0
    ready_epoch: int | None = None
    configs: tuple[tuple[str, str], ...] = ()


class StreamsMemberValue(msgspec.Struct, frozen=True):
    """A member's own description."""

    instance_id: str | None = None
    rack_id: str | None = None
    client_id: str = ""
    client_host: str = ""
    rebalance_timeout_ms: int = -1
    topology_epoch: int = 0
    process_id: str = ""
    endpoint: tuple[str, int] | None = None
    client_tags: tuple[tuple[str, str], ...] = ()


class StreamsTargetValue(msgspec.Struct, frozen=True):
    """The tasks that a member should have."""

    tasks: TasksByRole


class TopologyValue(msgspec.Struct, frozen=True):
    """The topology of a group's application."""

    topology: Topology


STABLE, UNREVOKED, UNRELEASED = 1, 2, 3
"""States of a member. STABLE: it has its target assignment. UNREVOKED: it must still give up tasks. UNRELEASED: it
waits for tasks that others must give up."""


class StreamsCurrentValue(msgspec.Struct, frozen=True):
    """The present assignment of a member.

    ``revoking`` has tasks that it owns until it confirms that it has given them up. ``since`` has the member epoch from
    which on it has each active task, in both.
    """

    epoch: int
    previous_epoch: int
    state: int = STABLE
    assigned: TasksByRole = NO_TASKS
    revoking: TasksByRole = NO_TASKS
    since: Mapping[TaskId, int] = MappingProxyType({})

    @property
    def held(self) -> TasksByRole:
        """All tasks that the member may still work on."""
        return self.assigned | self.revoking


StreamsValue: TypeAlias = (
    StreamsGroupValue | StreamsMemberValue | StreamsTargetValue | StreamsCurrentValue | TopologyValue
)
