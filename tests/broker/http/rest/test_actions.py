"""Undeleting, pausing and writing over HTTP, and the warnings of changes."""

from collections.abc import Iterator

import pytest

from ottla.client.testing import LocalCluster, cluster

from .requests import ask, refused

pytestmark = pytest.mark.slow

RECORD = {"value": {"data": 1}, "headers": [{"name": "h", "value": {"type": "STRING", "data": "x"}}]}


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(num_partitions=1) as running:
        yield running


def test_a_deleted_topic_is_not_created_by_a_write_and_can_be_undeleted(servers: LocalCluster) -> None:
    ask(servers, "/v1/topics", "POST", {"topic": "gone"})
    ask(servers, "/v1/topics/gone/records?create=false", "POST", RECORD)
    ask(servers, "/v1/topics/gone", "DELETE")
    assert refused(servers, "/v1/topics/gone/records?create=false", "POST", RECORD)[0] == 404
    assert refused(servers, "/v1/topics/gone/records?create=no", "POST", RECORD)[0] == 400
    path = f"/v1/trash/{ask(servers, '/v1/trash')['items'][0]['topic_id']}/undelete"
    ask(servers, "/v1/topics", "POST", {"topic": "taken"})
    assert refused(servers, path, "POST", {"name": "taken"})[0] == 409
    assert refused(servers, path, "POST", {"trimmed": True})[0] == 400
    done = ask(servers, path, "POST", {})
    assert (done["topic"], done["complete"]) == ("gone", True)
    assert [each["headers"] for each in ask(servers, "/v1/topics/gone/records")] == [RECORD["headers"]]
    assert refused(servers, "/v1/trash/unknown/undelete", "POST", {})[0] == 404


def test_a_queue_is_paused_and_resumed(servers: LocalCluster) -> None:
    queue = "/v1/queues/jobs/groups/workers"
    ask(servers, "/v1/queues/jobs", "POST", RECORD)
    assert len(ask(servers, f"{queue}/leases", "POST", {"wait_s": 60})["jobs"]) == 1
    assert [ask(servers, f"{queue}/pause", "POST")["changed"] for _ in range(2)] == [True, False]
    assert ask(servers, queue)["paused"] is True
    assert ask(servers, f"{queue}/resume", "POST") == {"done": True, "changed": True}
    assert ask(servers, queue)["paused"] is False
    assert "found no group wrokers" in ask(servers, "/v1/queues/jobs/groups/wrokers/pause", "POST")["warnings"][0]


def test_changes_have_their_warnings_in_one_field(servers: LocalCluster) -> None:
    indexed = {"key.index": "true", "retention.ms": "1d"}
    assert "warnings" not in ask(servers, "/v1/topics", "POST", {"topic": "plain"})
    grant = {"user": "biling", "operations": "read", "resources": ["topic:plain"]}
    ask(servers, "/v1/acls", "POST", grant | {"host": "127.0.0.2"})
    for expected, *request in (
        ("Keys map to other", "/v1/topics/plain/partitions", "POST", {"total": 2}),
        ("retention.ms", "/v1/topics", "POST", {"topic": "indexed", "configs": indexed}),
        ("retention.ms", "/v1/topics/plain/configs?dry_run=true", "PATCH", {"configs": indexed}),
        ("there is no group typo", "/v1/groups/typo/offsets", "POST", {"to": "start", "topic": "plain"}),
        ("there is no user biling", "/v1/acls", "POST", grant),
        ("remain for 127.0.0.2", "/v1/acls?user=biling&operations=read&resource=topic:plain", "DELETE"),
    ):
        (warning,) = ask(servers, *request)["warnings"]
        assert expected in warning


def test_a_drain_warns_of_another_node_that_is_out_of_service() -> None:
    with cluster(nodes=3) as three:
        ask(three, "/v1/topics", "POST", {"topic": "t", "partitions": 1, "replicas": 3})
        ask(three, "/v1/nodes/3/drain", "POST")
        (warning,) = ask(three, "/v1/nodes/2/drain", "POST")["warnings"]
        assert "n3 " in warning
        assert "If n2 stops too" in warning
