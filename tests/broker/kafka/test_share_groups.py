"""Share groups on a real node: by Kafka's requests, the SDK and the command line."""

import json
from collections.abc import Iterator

import pytest
from kio.schema.alter_share_group_offsets.v0.request import (
    AlterShareGroupOffsetsRequest,
    AlterShareGroupOffsetsRequestPartition,
    AlterShareGroupOffsetsRequestTopic,
)
from kio.schema.delete_groups.v2.request import DeleteGroupsRequest
from kio.schema.delete_share_group_offsets.v0.request import (
    DeleteShareGroupOffsetsRequest,
    DeleteShareGroupOffsetsRequestTopic,
)
from kio.schema.describe_share_group_offsets.v1.request import (
    DescribeShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsRequestGroup,
    DescribeShareGroupOffsetsRequestTopic,
)
from kio.schema.share_group_describe.v1.request import ShareGroupDescribeRequest

from ottla.cli.main import run
from ottla.client import sync
from ottla.client.errors import ConfigError, RequestFailed
from ottla.client.testing import LocalCluster, cluster
from ottla.protocol.error_codes import ErrorCode

from .node import Raw
from .share_member import heartbeat
from .streams_member import ask_coordinator

pytestmark = pytest.mark.slow


@pytest.fixture
def servers(monkeypatch: pytest.MonkeyPatch) -> Iterator[LocalCluster]:
    monkeypatch.setattr("ottla.broker.coordinator.group.share.service.JOIN_S", 25.0)  # or a busy node assigns nothing
    with cluster(nodes=1, kafka=True) as running:
        with sync.connect(running) as client:
            client.admin.create_topic("jobs", partitions=2)
            with client.producer() as producer:
                for _ in range(5):
                    producer.send("jobs", b"x", partition=1)
        yield running


def offsets(raw: Raw, *topics: str) -> dict[tuple[str, int], tuple[int, int]]:
    """Return the start and the lag of each partition."""
    named = tuple(DescribeShareGroupOffsetsRequestTopic(topic_name=name, partitions=(0, 1)) for name in topics)
    group = DescribeShareGroupOffsetsRequestGroup(group_id="workers", topics=named or None)
    [found] = raw.ask(DescribeShareGroupOffsetsRequest(groups=(group,))).groups
    assert found.error_code == 0
    return {(t.topic_name, p.partition_index): (p.start_offset, p.lag) for t in found.topics for p in t.partitions}


def test_a_member_gets_all_partitions_and_everybody_can_see_them(
    servers: LocalCluster, capsys: pytest.CaptureFixture[str]
) -> None:
    with Raw(servers.kafka_servers[0]) as raw, sync.connect(servers) as client:
        joined = ask_coordinator(raw, heartbeat(0))
        assert [each.partitions for each in joined.assignment.topic_partitions] == [(0, 1)]
        assert raw.ask(heartbeat(joined.member_epoch)).assignment is None
        [found] = raw.ask(ShareGroupDescribeRequest(group_ids=("workers",), include_authorized_operations=False)).groups
        assert (found.error_code, found.group_state, found.assignor_name) == (0, "Stable", "simple")
        assert found.members[0].assignment.topic_partitions[0].topic_name == "jobs"

        described = client.admin.describe_group("workers")
        assert (described.group_type, described.state, described.lag) == ("share", "Stable", 0)
        assert [member.partitions for member in described.members] == [(("jobs", 0), ("jobs", 1))]
        assert [each.committed for each in described.partitions] == [0, 5]
        assert run(["group", "ls", "--servers", ",".join(servers), "-o", "json"]) == 0
        [listed] = json.loads(capsys.readouterr().out)
        assert (listed["group"], listed["type"], listed["members"]) == ("workers", "share", 1)
        assert run(["group", "show", "workers", "--servers", ",".join(servers)]) == 0
        assert "share" in capsys.readouterr().out
        with pytest.raises(RequestFailed) as refused:
            client.admin.delete_group("workers")
        assert refused.value.error is ErrorCode.NON_EMPTY_GROUP
        assert raw.ask(heartbeat(-1)).error_code == 0
        client.admin.delete_group("workers")
        assert client.admin.list_groups().groups == ()


def test_offsets_are_shown_changed_and_removed(servers: LocalCluster) -> None:
    with Raw(servers.kafka_servers[0]) as raw:
        ask_coordinator(raw, heartbeat(0))
        assert offsets(raw) == {("jobs", 0): (0, 0), ("jobs", 1): (5, 0)}
        partition = AlterShareGroupOffsetsRequestPartition(partition_index=1, start_offset=2)
        topic = AlterShareGroupOffsetsRequestTopic(topic_name="jobs", partitions=(partition,))
        alter = AlterShareGroupOffsetsRequest(group_id="workers", topics=(topic,))
        assert raw.ask(alter).error_code == ErrorCode.NON_EMPTY_GROUP
        raw.ask(heartbeat(-1))
        changed = raw.ask(alter)
        assert (changed.error_code, changed.responses[0].partitions[0].error_code) == (0, 0)
        assert offsets(raw, "jobs") == {("jobs", 0): (0, 0), ("jobs", 1): (2, 3)}
        delete = DeleteShareGroupOffsetsRequest(
            group_id="workers", topics=(DeleteShareGroupOffsetsRequestTopic(topic_name="jobs"),)
        )
        assert [each.error_code for each in raw.ask(delete).responses] == [0]
        assert offsets(raw) == {}
        assert offsets(raw, "jobs") == dict.fromkeys((("jobs", 0), ("jobs", 1)), (-1, -1))


def test_an_idle_worker_of_the_sdk_protects_its_group_from_kafkas_requests(servers: LocalCluster) -> None:
    partition = AlterShareGroupOffsetsRequestPartition(partition_index=1, start_offset=2)
    altered = AlterShareGroupOffsetsRequestTopic(topic_name="jobs", partitions=(partition,))
    deleted = DeleteShareGroupOffsetsRequestTopic(topic_name="jobs")
    with Raw(servers.kafka_servers[0]) as raw, sync.connect(servers) as client, client.queue("jobs", group="workers"):
        for request in (
            AlterShareGroupOffsetsRequest(group_id="workers", topics=(altered,)),
            DeleteShareGroupOffsetsRequest(group_id="workers", topics=(deleted,)),
        ):
            refused = raw.ask(request)
            assert refused.error_code == ErrorCode.NON_EMPTY_GROUP
            assert refused.error_message.startswith("workers has 1 worker: worker-")
        [result] = raw.ask(DeleteGroupsRequest(groups_names=("workers",))).results
        assert result.error_code == ErrorCode.NON_EMPTY_GROUP


def test_the_sdk_changes_progress_too(servers: LocalCluster, capsys: pytest.CaptureFixture[str]) -> None:
    with Raw(servers.kafka_servers[0]) as raw, sync.connect(servers) as client:
        ask_coordinator(raw, heartbeat(0))
        with pytest.raises(RequestFailed) as refused:
            client.admin.set_offsets("workers", "earliest")
        assert refused.value.error is ErrorCode.NON_EMPTY_GROUP
        raw.ask(heartbeat(-1))
        at = ["--servers", ",".join(servers), "-y"]
        assert run(["group", "seek", "workers", "--to", "start", "--dry-run", *at]) == 0
        assert client.admin.describe_group("workers").lag == 0
        assert run(["group", "seek", "workers", "--to", "start", *at]) == 0
        assert client.admin.describe_group("workers").lag == 5
        with pytest.raises(ConfigError, match="whole topics"):
            client.admin.delete_offsets("workers", [("jobs", 1)])
        assert run(["group", "forget", "workers", "jobs", *at]) == 0
        assert client.admin.describe_group("workers").partitions == ()
        assert run(["group", "rm", "workers", *at]) == 0
        assert client.admin.list_groups().groups == ()


def test_refusals_have_the_errors_that_clients_expect(servers: LocalCluster) -> None:
    with Raw(servers.kafka_servers[0]) as raw:
        ask_coordinator(raw, heartbeat(0))
        for request, error in (
            (heartbeat(0, member_id=""), ErrorCode.INVALID_REQUEST),
            (heartbeat(0, group_id=""), ErrorCode.INVALID_REQUEST),
            (heartbeat(-5), ErrorCode.INVALID_REQUEST),
            (heartbeat(3, group_id="none"), ErrorCode.UNKNOWN_MEMBER_ID),
            (heartbeat(99), ErrorCode.FENCED_MEMBER_EPOCH),
        ):
            assert ask_coordinator(raw, request).error_code == error
