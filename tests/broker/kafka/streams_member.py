"""A member of a group of Kafka Streams that sends Kafka's requests, with the topology of a word count."""

from datetime import timedelta
from typing import Any

from kio.schema.streams_group_heartbeat.v0.request import (
    KeyValue,
    StreamsGroupHeartbeatRequest,
    Subtopology,
    TopicInfo,
    Topology,
)

from ottla.broker.kafka.versions import ApiKey

from .kio_bytes import request_class
from .node import Raw

REPARTITION = TopicInfo(
    name="app-words-repartition",
    partitions=0,
    replication_factor=-1,
    topic_configs=(KeyValue(key="cleanup.policy", value="delete"),),
)
CHANGELOG = TopicInfo(
    name="app-counts-changelog",
    partitions=0,
    replication_factor=1,
    topic_configs=(KeyValue(key="cleanup.policy", value="compact"),),
)


def subtopology(name: str, **topics: Any) -> Subtopology:
    empty: dict[str, Any] = {"repartition_source_topics": (), "state_changelog_topics": (), "copartition_groups": ()}
    return Subtopology(subtopology_id=name, **(empty | topics))


TOPOLOGY = Topology(
    epoch=0,
    subtopologies=(
        subtopology("0", source_topics=("lines",), repartition_sink_topics=(REPARTITION.name,)),
        subtopology("1", repartition_source_topics=(REPARTITION,), state_changelog_topics=(CHANGELOG,)),
    ),
)


def heartbeat(epoch: int, **more: Any) -> StreamsGroupHeartbeatRequest:
    tasks: dict[str, Any] = dict.fromkeys(("active_tasks", "standby_tasks", "warmup_tasks"), () if epoch == 0 else None)
    joins: dict[str, Any] = {"topology": TOPOLOGY, "rebalance_timeout": timedelta(minutes=1), "process_id": "p"}
    given = {
        **tasks,
        "client_tags": None,
        "task_offsets": None,
        "task_end_offsets": None,
        **(joins if epoch == 0 else {}),
        **more,
    }
    return StreamsGroupHeartbeatRequest(
        group_id="app", member_id="m", member_epoch=epoch, endpoint_information_epoch=-1, **given
    )


def ask_coordinator(raw: Raw, request: Any) -> Any:
    raw.ask(request_class(ApiKey.FIND_COORDINATOR, 2)(key="app", key_type=0))  # creates the coordinator's topic
    while (response := raw.ask(request)).error_code in (14, 15, 16):
        pass
    return response
