"""Mirrors in the REST API."""

import asyncio
import json
import urllib.request
from collections.abc import Callable, Iterator
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock
from urllib.error import HTTPError

import pytest

from ottla.broker.http.rest import mirrors
from ottla.cli.cluster.dev_nodes import write_secret
from ottla.client import sync
from ottla.client.reports import mirrors as reports
from ottla.client.testing import cluster
from ottla.protocol.mirror_state import Notice, PartitionStatus, TopicStatus, encode_state
from tests.mirror.states import behind, running, store

pytestmark = pytest.mark.slow

Get = Callable[[str, str], tuple[int, Any]]


@pytest.fixture(scope="module")
def get(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Get]:
    directory = tmp_path_factory.mktemp("secret")
    write_secret(directory)
    with cluster(secret_file=str(next(directory.iterdir()))) as servers:
        topics = {"a": behind(0), "b": behind(7, "it has no leader"), "c": behind(3)}
        notices = (Notice("No quota."), Notice("No schemas.", "Set registry.", blocks=True))
        store(servers, running(topics=topics, notices=notices, promoted=frozenset({"d"})))
        store(servers, running("old", seen_ms=1, whole_ms=1))
        with sync.connect(servers) as client:
            client.admin.create_topic("_mirror.mine", 1)
            client.admin.add_user("admin", "a long password", is_super=True)
            client.admin.add_user("watcher", "a long password")
            client.admin.grant("watcher", "describe", "topic:*")
            client.admin.grant("watcher", "read", "topic:_mirror.old")
            tokens = {name: client.admin.add_token(name, expires_s=3600) for name in ("admin", "watcher")}
            client.admin.set_security_mode("on")

        def request(user: str, path: str) -> tuple[int, Any]:
            url, headers = f"http://{servers.servers[0]}/v1/mirrors{path}", {"Authorization": f"Bearer {tokens[user]}"}
            try:
                response = urllib.request.urlopen(urllib.request.Request(url, headers=headers))
            except HTTPError as error:
                response = error
            with response:
                return response.status, json.load(response)

        yield request


def test_each_mirror_has_its_state_lag_and_notices(get: Get) -> None:
    main, old = get("admin", "")[1]["mirrors"]
    assert main == {
        "mirror": "main",
        "state": "running",
        "source": "old1:9092",
        "lag_s": 0,
        "lagging": False,
        "cut_age_s": 0,
        "groups": 0,
        "topics": 3,
        "promoted": 1,
        "notices": [
            {"problem": "No schemas.", "remedy": "Set registry.", "blocks": True},
            {"problem": "No quota.", "remedy": "", "blocks": False},
        ],
    }
    assert (old["state"], old["lagging"]) == ("stopped", True)


def test_the_topics_come_in_pages(get: Get) -> None:
    first = get("admin", "/main/topics?sort=-behind&limit=1")[1]
    assert first["topics"] == [{"topic": "b", "partitions": 1, "behind": 7, "problem": "it has no leader"}]
    rest = get("admin", f"/main/topics?sort=-behind&after={first['next']}")[1]
    assert ([row["topic"] for row in rest["topics"]], rest["total"], rest["next"]) == (["c", "a"], 3, None)
    assert [get("admin", f"/{name}/topics")[0] for name in ("mine", "never")] == [404, 404]


def test_a_caller_sees_only_the_mirrors_whose_state_it_may_read(get: Get) -> None:
    assert [each["mirror"] for each in get("watcher", "")[1]["mirrors"]] == ["old"]
    assert [get("watcher", f"/{name}/topics")[0] for name in ("old", "main")] == [200, 403]


def test_a_state_that_cannot_be_read_is_unknown(get: Get, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(mirrors, "TIMEOUT_S", 0)
    main, _ = get("admin", "")[1]["mirrors"]
    assert (main["state"], main["lag_s"]) == ("unknown", None)
    assert "not read in time" in main["notices"][0]["problem"]


async def test_a_large_state_is_decoded_in_turns(monkeypatch: pytest.MonkeyPatch) -> None:
    stopped = TopicStatus("id", (PartitionStatus(problem="it diverges", is_stopped=True), PartitionStatus(skipped=2)))
    state = running(topics={f"t{number}": behind(number) for number in range(10_000)} | {"s": stopped})
    client = SimpleNamespace(cluster=SimpleNamespace(clock=SimpleNamespace(now_ms=lambda: state.seen_ms)))
    monkeypatch.setattr(reports, "_last_record", AsyncMock(return_value=(encode_state(state), 1)))
    describing, turns = asyncio.create_task(reports.describe_mirror(client, "main", ())), 0
    while not describing.done():
        turns += 1
        await asyncio.sleep(0)
    assert turns > 3
    assert describing.result() == reports.report_of(state, state.seen_ms)
