"""A member of the streams protocol that behaves like a client, and the topology of a word count."""

from dataclasses import dataclass

from ottla.broker.coordinator.group.streams.records import NO_TASKS, TasksByRole, as_ids, tasks_of
from ottla.protocol.streams_groups import (
    Endpoint,
    StreamsGroupHeartbeatRequest,
    StreamsGroupHeartbeatResponse,
    StreamsTopic,
    Subtopology,
    Topology,
)

from .worlds import GROUP, World, topic_id

COUNTS = StreamsTopic("app-counts-changelog", configs=(("cleanup.policy", "compact"),))
WORDS = StreamsTopic("app-words-repartition", configs=(("cleanup.policy", "delete"),))
WORD_COUNT = Topology(
    0,
    (
        Subtopology("0", source_topics=("lines",), repartition_sink_topics=(WORDS.name,)),
        Subtopology("1", repartition_source_topics=(WORDS,), state_changelog_topics=(COUNTS,)),
    ),
)


def create(here: World, **topics: int) -> None:
    """Create topics with so many partitions. An underscore in a name stands for a dash."""
    for name, partitions in topics.items():
        here.topics[name.replace("_", "-")] = (topic_id(name), partitions)
    here.topics_changed()


def create_missing(here: World, response: StreamsGroupHeartbeatResponse) -> None:
    """Create the missing internal topics that an answer names, as a node does."""
    create(here, **{topic.name: topic.partitions for topic in response.missing_topics})


@dataclass
class Worker:
    """``owned`` are the tasks that it runs. Threads of one program have the same ``process``."""

    world: World
    member_id: str
    process: str = ""
    topology: Topology = WORD_COUNT
    endpoint: Endpoint | None = None
    instance_id: str | None = None
    epoch: int = 0
    owned: TasksByRole = NO_TASKS
    endpoint_epoch: int = -1
    shuts_down: bool = False

    def request(self) -> StreamsGroupHeartbeatRequest:
        joins = self.epoch == 0
        return StreamsGroupHeartbeatRequest(
            GROUP,
            self.member_id,
            self.epoch,
            self.endpoint_epoch,
            instance_id=self.instance_id,
            rebalance_timeout_ms=10_000 if joins else None,
            topology=self.topology if joins else None,
            active_tasks=as_ids(self.owned.active),
            standby_tasks=as_ids(self.owned.standby),
            warmup_tasks=as_ids(self.owned.warmup),
            process_id=(self.process or self.member_id) if joins else None,
            user_endpoint=self.endpoint if joins else None,
            shutdown_application=self.shuts_down,
        )

    def beat(self, *, lost: bool = False):
        """Send a heartbeat. With ``lost``, its answer never comes."""
        response = self.world.ask(self.request())
        return response if lost else self.take(response)

    def take(self, response):
        if not isinstance(response, StreamsGroupHeartbeatResponse):
            self.epoch, self.owned = 0, NO_TASKS
            return response
        self.epoch, self.endpoint_epoch = response.member_epoch, response.endpoint_epoch
        if response.active_tasks is not None:
            kinds = (response.active_tasks, response.standby_tasks, response.warmup_tasks)
            self.owned = TasksByRole(*(tasks_of(kind or ()) for kind in kinds))
        return response

    def leave(self, epoch: int = -1):
        request = StreamsGroupHeartbeatRequest(GROUP, self.member_id, epoch, instance_id=self.instance_id)
        response = self.world.ask(request)
        self.epoch, self.owned = 0, NO_TASKS
        return response


def settle(*workers: Worker, rounds: int = 6) -> None:
    for _ in range(rounds):
        for worker in workers:
            response = worker.beat()
            if isinstance(response, StreamsGroupHeartbeatResponse) and response.missing_topics:
                create_missing(worker.world, response)


def statuses(response: StreamsGroupHeartbeatResponse) -> list[int]:
    return [status.code for status in response.status]
