"""`GET /v1/history` returns the sums of all nodes' figures."""

from collections.abc import Iterator

import pytest

from ottla.broker.metrics import topic_traffic
from ottla.client import sync
from ottla.client.testing import LocalCluster, cluster
from tests.connect.workers.running import until_answered

from .requests import ask, refused

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(topic_traffic, "STEP_S", 0.1)
        patch.setattr("ottla.broker.http.rest.context.TIMEOUT_S", 60.0)  # a busy node would be left out
        with cluster(nodes=2) as running:
            yield running


def written(servers: LocalCluster, node: int | None = None) -> list[float]:
    series = ask(servers, "/v1/history" if node is None else f"/v1/history?node={node}")["series"]["bytes_in"]
    return [value or 0 for value in series]


def test_it_exists_before_the_first_request(servers: LocalCluster) -> None:
    with sync.connect(servers) as client, client.producer() as producer:
        client.admin.create_topic("orders", partitions=4)  # so that both nodes lead some
        for number in range(4):
            producer.send("orders", b"x" * 10_000, partition=number)
        until_answered(lambda: all(any(written(servers, node)) for node in (1, 2)))
        until_answered(
            lambda: sum(written(servers)) == pytest.approx(sum(written(servers, 1)) + sum(written(servers, 2)))
        )
        found = ask(servers, "/v1/history?minutes=15")
        assert (found["unanswered"], len(found["series"]["cpu"])) == ([], 180)
        topic = ask(servers, "/v1/history?minutes=1&topic=orders", node=1)["series"]
        assert sorted(topic) == ["bytes_in", "bytes_out", "records_in"]
        assert len(topic["bytes_in"]) == 12
        assert ask(servers, "/v1/history?topic=quiet")["series"] == {}
    assert refused(servers, "/v1/history?minutes=16")[0] == 400


def test_what_has_not_changed_is_not_sent_again(servers: LocalCluster) -> None:
    import urllib.request
    from urllib.error import HTTPError

    url = f"http://{next(iter(servers))}/openapi.json"
    request = urllib.request.Request(url, headers={"Accept-Encoding": "gzip"})
    with urllib.request.urlopen(request) as response:
        assert response.headers["Content-Encoding"] == "gzip"
        assert len(response.read()) < 20_000
        tag = response.headers["ETag"]
    with pytest.raises(HTTPError) as unchanged:
        urllib.request.urlopen(urllib.request.Request(url, headers={"If-None-Match": tag}))
    unchanged.value.close()
    assert unchanged.value.code == 304
