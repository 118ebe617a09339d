"""The values of records about share groups in `__consumer_offsets`, in Kafka's format."""

from collections.abc import Mapping
from types import MappingProxyType
from typing import TypeAlias

import msgspec

from ottla.log.model import TopicId, TopicIdPartition

from ...queue.share_states import ShareStartPosition

MEMBER, GROUP, TARGET, TARGET_MEMBER, CURRENT, PROGRESS = 10, 11, 12, 13, 14, 15
"""Versions of keys, which are the types of records. The values of TARGET and TARGET_MEMBER are those of a consumer
group."""
KINDS = frozenset({MEMBER, GROUP, TARGET, TARGET_MEMBER, CURRENT, PROGRESS})
OF_MEMBERS = frozenset({MEMBER, TARGET_MEMBER, CURRENT})


class ShareMemberValue(msgspec.Struct, frozen=True):
    """A member's own description."""

    rack_id: str | None = None
    client_id: str = ""
    client_host: str = ""
    topics: tuple[str, ...] = ()


class ShareGroupValue(msgspec.Struct, frozen=True):
    """The epoch of a share group, and the hash of the topics for which it was computed."""

    epoch: int
    metadata_hash: int = 0


class ShareCurrentValue(msgspec.Struct, frozen=True):
    """The present assignment of a member. Other members may have the same partitions."""

    epoch: int
    previous_epoch: int
    assigned: frozenset[TopicIdPartition] = frozenset()


class TopicProgress(msgspec.Struct, frozen=True):
    """The partitions of a topic for which a share group's progress is stored.

    ``state_epochs`` has the state epoch of each partition, by number. A higher one begins the partition anew.
    ``making`` has the partitions whose progress may not be stored yet, and where it begins. If ``deleting`` is true,
    the progress in all partitions is being removed.
    """

    name: str
    state_epochs: tuple[int, ...] = ()
    making: Mapping[int, ShareStartPosition] = MappingProxyType({})
    deleting: bool = False

    @property
    def made(self) -> frozenset[int]:
        """The partitions in which progress is stored for certain."""
        return frozenset() if self.deleting else frozenset(range(len(self.state_epochs))) - self.making.keys()

    @property
    def usable(self) -> int:
        """The number of partitions that members can use. Later ones follow when all before them can be used."""
        return 0 if self.deleting else min(self.making, default=len(self.state_epochs))

    @property
    def settled(self) -> bool:
        """Whether nothing is left to be done."""
        return not self.making and not self.deleting


class ProgressValue(msgspec.Struct, frozen=True):
    """The topics in which a share group has stored progress."""

    topics: Mapping[TopicId, TopicProgress] = MappingProxyType({})


ShareValue: TypeAlias = ShareMemberValue | ShareGroupValue | ShareCurrentValue | ProgressValue
