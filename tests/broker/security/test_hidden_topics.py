"""Neither a pattern nor the description of a group reveals a topic that the client may not see."""

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest

from ottla.broker.api.security.hidden_topics import classic_without_hidden_topics, without_hidden_topics
from ottla.broker.kafka.versions import ApiKey
from ottla.broker.security.access import AccessControl, Caller
from ottla.broker.security.accounts import Authentication
from ottla.broker.security.visibility import Visibility
from ottla.client import sync
from ottla.client.testing import LocalCluster, cluster
from ottla.protocol import share_groups as share, streams_groups as streams
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.group_admin import DescribedGroup, DescribedMember
from ottla.protocol.subscriptions import MemberSubscription, encode_assignment_by_topic, encode_subscription
from ottla.raft.metadata.image import AclEntry, Security
from tests.broker.kafka.kio_bytes import request_class
from tests.broker.kafka.node import Raw
from tests.broker.kafka.streams_member import ask_coordinator
from tests.helpers.polling import wait_until

from .accounts import Cluster

pytestmark = pytest.mark.slow

NAMES = ("a.own", "b.hidden")


@pytest.fixture
def servers(tmp_path: Any) -> Iterator[LocalCluster]:
    file = tmp_path / "cluster.key"
    file.write_text("0123456789abcdef0123456789abcdef\n")
    file.chmod(0o600)
    settings = {"offsets_topic_num_partitions": 1, "group_consumer_heartbeat_interval_ms": 100}
    with cluster(kafka=True, secret_file=str(file), **settings) as running:
        with sync.connect(running) as client:
            for name in NAMES:
                client.admin.create_topic(name, partitions=1)
            client.admin.add_user("admin", "secret", is_super=True)
            client.admin.add_user("a", "secret")
            client.admin.grant("a", "consume", "a.*", groups="a.*")
            client.admin.set_security_mode("on")
        yield running


def test_patterns_of_both_protocols_follow_topics_and_permissions(servers: LocalCluster) -> None:
    def assigned(client: sync.Client, group: str) -> set[str]:
        return {topic for member in client.admin.describe_group(group).members for topic, _ in member.partitions}

    with (
        sync.connect(servers, user="admin", password="secret") as admin,
        sync.connect(servers, user="a", password="secret") as team,
        team.consumer(pattern=".*", group="a.sdk") as consumer,
        Raw(servers.kafka_servers[0]) as raw,
    ):

        def reads(*topics: str) -> bool:
            consumer.poll(timeout_s=0.05)
            return assigned(admin, "a.sdk") == set(topics)

        wait_until(lambda: consumer.poll(timeout_s=0.05) or admin.admin.list_groups().groups)
        wait_until(lambda: reads("a.own"))
        admin.admin.create_topic("a.new", partitions=1)
        wait_until(lambda: reads("a.own", "a.new"))
        admin.admin.grant("a", "consume", "b.*")
        wait_until(lambda: reads("a.own", "a.new", "b.hidden"))

        admin.admin.add_user("c", "secret")
        admin.admin.grant("c", "consume", "a.own", groups="a.*")
        with sync.connect(servers, user="c", password="secret") as other:
            assert assigned(other, "a.sdk") == {"a.own"}
        assert raw.ask(request_class(ApiKey.SASL_HANDSHAKE, 1)(mechanism="PLAIN")).error_code == 0
        assert raw.ask(request_class(ApiKey.SASL_AUTHENTICATE, 1)(auth_bytes=b"\0c\0secret")).error_code == 0
        join = request_class(ApiKey.CONSUMER_GROUP_HEARTBEAT, 1)(
            group_id="a.kafka", member_id="m", member_epoch=0, subscribed_topic_regex=".*", topic_partitions=()
        )
        assert len(ask_coordinator(raw, join).assignment.topic_partitions) == 1
        assert assigned(admin, "a.kafka") == {"a.own"}


def test_share_and_streams_groups_are_described_without_hidden_topics() -> None:
    security = Security("on", acls=frozenset({AclEntry("topic", "a.", "prefixed", "User:a", "*", "read", "allow")}))
    caller = Caller(AccessControl(lambda: security), Cluster().accounts, "10.0.0.1", Authentication("a", 1))
    shared: Any = tuple(share.SharedPartitions(f"id-{name}", name, (0,)) for name in NAMES)
    worker = share.DescribedShareMember("m", 1, subscribed_topic_names=NAMES, assignment=shared)
    read = tuple(streams.TopicNumbers(name, (0,)) for name in NAMES)
    member = streams.DescribedStreamsMember("m", 1, 1, "p", *[streams.StreamsAssignment()] * 2, partitions=read)
    topology = streams.Topology(1, (streams.Subtopology("0", NAMES),))
    for response in (
        share.ShareGroupDescribeResponse(
            (share.DescribedShareGroup("g", ErrorCode.NONE, members=(worker,), topics=shared),)
        ),
        streams.StreamsGroupDescribeResponse(
            (streams.DescribedStreamsGroup("g", ErrorCode.NONE, topology=topology, members=(member,)),)
        ),
    ):
        shown = repr(asyncio.run(without_hidden_topics(response, caller, None)))
        assert "a.own" in shown
        assert "hidden" not in shown


def test_a_classic_group_is_described_without_hidden_topics() -> None:
    subscription = encode_subscription(MemberSubscription(NAMES, frozenset(), user_data=b"b.hidden"))
    member = DescribedMember("m", None, "", subscription, encode_assignment_by_topic([(n, (0,)) for n in NAMES]))
    group = DescribedGroup("g", ErrorCode.NONE, "Stable", "consumer", "range", (member,))
    (shown,) = asyncio.run(classic_without_hidden_topics(group, Visibility(frozenset({("a.", True)})))).members
    for data in (shown.metadata, shown.assignment):
        assert b"a.own" in data
        assert b"hidden" not in data
