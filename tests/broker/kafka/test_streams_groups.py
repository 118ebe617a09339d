"""Groups of Kafka Streams on a real node: by Kafka's requests, the SDK and the command line."""

import json
from collections.abc import Iterator

import pytest
from kio.schema.streams_group_describe.v0.request import StreamsGroupDescribeRequest
from kio.schema.streams_group_heartbeat.v0.request import TopicInfo, Topology

from ottla.cli.main import run
from ottla.client import sync
from ottla.client.errors import RequestFailed
from ottla.client.testing import LocalCluster, cluster
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.streams_groups import MISSING_INTERNAL_TOPICS

from .node import Raw
from .streams_member import CHANGELOG, REPARTITION, ask_coordinator, heartbeat, subtopology

pytestmark = pytest.mark.slow


@pytest.fixture
def servers() -> Iterator[LocalCluster]:
    with cluster(nodes=1, kafka=True, group_streams_initial_rebalance_delay_ms=0) as running:
        with sync.connect(running) as client:
            client.admin.create_topic("lines", partitions=3)
        yield running


def test_a_member_gets_its_topics_and_tasks_and_everybody_can_see_them(
    servers: LocalCluster, capsys: pytest.CaptureFixture[str]
) -> None:
    with Raw(servers.kafka_servers[0]) as raw, sync.connect(servers) as client:
        response = ask_coordinator(raw, heartbeat(0))
        assert [status.status_code for status in response.status] == [MISSING_INTERNAL_TOPICS]
        for topic, policy in ((REPARTITION.name, "delete"), (CHANGELOG.name, "compact")):
            assert ("cleanup.policy", policy) in [(each.name, each.value) for each in client.admin.topic_config(topic)]
        response = raw.ask(heartbeat(response.member_epoch))
        assert (response.error_code, response.status) == (0, ())
        assert [(each.subtopology_id, each.partitions) for each in response.active_tasks] == [
            ("0", (0, 1, 2)),
            ("1", (0, 1, 2)),
        ]
        [found] = raw.ask(StreamsGroupDescribeRequest(group_ids=("app",), include_authorized_operations=False)).groups
        assert (found.error_code, found.group_state, len(found.members)) == (0, "Stable", 1)
        assert found.topology.subtopologies[1].state_changelog_topics[0].partitions == 3
        assert found.members[0].assignment.active_tasks == found.members[0].target_assignment.active_tasks

        described = client.admin.describe_group("app")
        assert (described.group_type, described.state) == ("streams", "Stable")
        assert [len(member.partitions or ()) for member in described.members] == [6]
        assert run(["group", "ls", "--servers", ",".join(servers), "-o", "json"]) == 0
        [listed] = json.loads(capsys.readouterr().out)
        assert (listed["group"], listed["type"], listed["members"]) == ("app", "streams", 1)
        with pytest.raises(RequestFailed) as refused:
            client.admin.delete_group("app")
        assert refused.value.error is ErrorCode.NON_EMPTY_GROUP
        assert raw.ask(heartbeat(-1)).error_code == 0
        client.admin.delete_group("app")
        assert client.admin.list_groups().groups == ()


def test_what_the_cluster_cannot_create_is_reported(servers: LocalCluster) -> None:
    topic = TopicInfo(name="app-x-changelog", partitions=0, replication_factor=5, topic_configs=())
    part = subtopology("0", source_topics=("lines",), state_changelog_topics=(topic,))
    with Raw(servers.kafka_servers[0]) as raw:
        response = ask_coordinator(raw, heartbeat(0, topology=Topology(epoch=0, subtopologies=(part,))))
        [status] = response.status
        assert status.status_code == MISSING_INTERNAL_TOPICS
        assert "app-x-changelog cannot be created" in status.status_detail
