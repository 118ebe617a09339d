"""The routes under `/v1/history` return the sums of all nodes' metrics, and their events."""

from collections.abc import Iterator

import pytest

from ottla.client import sync
from ottla.client.testing import LocalCluster, cluster
from tests.connect.workers.running import until_answered

from .requests import ask, refused

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("ottla.broker.http.rest.context.TIMEOUT_S", 60.0)  # a busy node would be left out
        with cluster(nodes=2) as running:
            yield running


def written(servers: LocalCluster, node: int | None = None) -> list[float]:
    path = "/v1/history/series?seconds=900" + ("" if node is None else f"&node={node}")
    return [value or 0 for value in ask(servers, path)["series"]["bytes_in"]]


def has_whole_step(servers: LocalCluster) -> bool:
    found = ask(servers, "/v1/history/series?seconds=5")
    return found["partial"] == [False] and found["series"]["cpu"] != [None]


def test_the_traffic_of_the_cluster_is_the_sum_of_its_nodes(servers: LocalCluster) -> None:
    with sync.connect(servers) as client, client.producer() as producer:
        client.admin.create_topic("orders", partitions=4)  # so that both nodes lead some
        until_answered(lambda: has_whole_step(servers))  # the rates of a node's first step cover less time
        for number in range(4):
            producer.send("orders", b"x" * 10_000, partition=number)
        until_answered(lambda: all(any(written(servers, node)) for node in (1, 2)))
        until_answered(
            lambda: sum(written(servers)) == pytest.approx(sum(written(servers, 1)) + sum(written(servers, 2)))
        )
        found = ask(servers, "/v1/history/series?seconds=900")
        assert (found["unanswered"], len(found["series"]["cpu"])) == ([], 180)
        topic = ask(servers, "/v1/history/series?seconds=60&topic=orders", node=1)["series"]
        assert sorted(topic) == ["bytes_in", "bytes_out", "records_in"]
        assert len(topic["bytes_in"]) == 12


def test_a_week_of_series_and_events_is_served(servers: LocalCluster) -> None:
    with sync.connect(servers) as client, client.producer() as producer:
        client.admin.create_topic("counted", partitions=4)
        until_answered(lambda: has_whole_step(servers))
        for number in range(40):
            producer.send("counted", b"x", partition=number % 4)
    until_answered(lambda: any(ask(servers, "/v1/history/series?topic=counted&seconds=900")["series"]["records_in"]))
    until_answered(lambda: "counted" in ask(servers, "/v1/history/series?seconds=604800", node=1)["busiest_topics"])
    found = ask(servers, "/v1/history/series?seconds=604800&node=2")
    assert (found["step_s"], found["series"]["cpu"][0], found["unanswered"]) == (1_800, None, [])
    assert 0 < max(filter(None, found["series"]["disk_used"])) <= 1
    [event] = until_answered(lambda: ask(servers, "/v1/history/events?resource=topic:counted", node=1)["events"])
    assert (event["kind"], event["user"]) == ("change", "User:ANONYMOUS")
    assert event["text"].startswith("create by ANONYMOUS (")
    assert event["text"].endswith("): partitions=4")


@pytest.mark.parametrize(
    "query",
    [
        *("series?seconds=0", "series?seconds=9999999", "series?group=g&topic=t", "series?node=0", "series?end_ms=-1"),
        *(f"series?end_ms={2**49}", "events?kinds=nothing", "events?limit=0", "events?after=x"),
    ],
)
def test_a_wrong_query_is_refused(servers: LocalCluster, query: str) -> None:
    assert refused(servers, f"/v1/history/{query}")[0] == 400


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
