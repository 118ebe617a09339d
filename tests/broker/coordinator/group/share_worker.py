"""A member of a share group that behaves like a client, and the initialization of the group's share state, step by
step.
"""

from dataclasses import dataclass, field

from ottla.broker.coordinator.group.share.offsets import StateChanges
from ottla.broker.coordinator.group.share.records import ShareStartPosition
from ottla.log.model import TopicIdPartition
from ottla.protocol.share_groups import ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse

from .worlds import GROUP, World


@dataclass
class Worker:
    """A member. ``shared`` are the partitions that it reads."""

    world: World
    member_id: str
    topics: tuple[str, ...] = ("t",)
    epoch: int = 0
    shared: frozenset[TopicIdPartition] = frozenset()

    def beat(self, *, lost: bool = False, **fields):
        """Send a heartbeat. With ``lost``, its answer never comes."""
        names = self.topics if self.epoch == 0 else None
        request = ShareGroupHeartbeatRequest(GROUP, self.member_id, self.epoch, subscribed_topic_names=names)
        response = self.world.ask(request)
        if lost:
            return response
        if not isinstance(response, ShareGroupHeartbeatResponse):
            self.epoch, self.shared = 0, frozenset()
            return response
        self.epoch = response.member_epoch
        if response.assignment is not None:
            self.shared = frozenset(
                TopicIdPartition(topic.topic_id, n) for topic in response.assignment for n in topic.partitions
            )
        return response

    def leave(self):
        return self.world.ask(ShareGroupHeartbeatRequest(GROUP, self.member_id, -1))


@dataclass
class Progress:
    """The stored progress of the group: the state epoch and the start of each partition."""

    world: World
    stored: dict[TopicIdPartition, tuple[int, ShareStartPosition]] = field(default_factory=dict)
    births: int = 0

    def left(self, done: StateChanges = StateChanges()) -> StateChanges:  # noqa: B008
        """Note the finished work, and return the rest."""
        left: list[StateChanges] = []
        self.world.carry_out(self.world.shard.share.done(GROUP, done, object(), left))
        return left[0] if left else StateChanges()

    def carry_out(self, work: StateChanges) -> None:
        for partition, epoch, start in work.make:
            if partition not in self.stored or self.stored[partition][0] < epoch:
                self.stored[partition] = epoch, start
                self.births += 1
        for partition, epoch in work.remove:
            if partition in self.stored and self.stored[partition][0] <= epoch:
                del self.stored[partition]

    def settle(self) -> None:
        """Do all work that is left."""
        work = StateChanges()
        while (work := self.left(work)) != StateChanges():
            self.carry_out(work)
