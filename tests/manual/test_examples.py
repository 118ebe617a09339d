"""The programs of examples/ do what its README says."""

import json
import os
import runpy
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from aiohttp.test_utils import TestClient as HttpClient, TestServer as HttpServer

import ottla.client as ottla
import ottla.client.sync as ottla_sync
from ottla.client.testing import cluster

pytestmark = pytest.mark.slow

EXAMPLES = Path(__file__).parents[2] / "examples"


@pytest.fixture(scope="module")
def servers():
    with cluster() as running:
        yield ",".join(running)


def output_of(name, servers, directory):
    environment = os.environ | {"OTTLA_SERVERS": servers}
    command = [sys.executable, EXAMPLES / name]
    done = subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()


async def values(servers, topic, count):
    async with ottla.connect(servers) as client, client.consumer(topic, value=dict) as consumer:
        return [(await anext(consumer)).value for _ in range(count)]


async def test_the_web_service_commits_both_records(servers, monkeypatch):
    monkeypatch.setenv("OTTLA_SERVERS", servers)
    async with HttpClient(HttpServer(runpy.run_path(str(EXAMPLES / "web_service.py"))["make_app"]())) as http:
        assert (await http.post("/orders", json={"id": "1"})).status == 400
        assert (await http.post("/orders", json={"id": "1", "cents": 450})).status == 201
    assert await values(servers, "shop-orders", 1) == [{"id": "1"}]
    assert await values(servers, "shop-payments", 1) == [{"order": "1", "cents": 450}]


def test_the_mirror_follows_its_source(servers, tmp_path):
    copies = [line for line in output_of("database_mirror.py", servers, tmp_path) if line.startswith("[(")]
    assert copies == ["[(1, 'tea', 450)]", "[(1, 'tea', 450), (2, 'coffee', 520)]"]


def test_page_views_are_counted_by_minute():
    names = runpy.run_path(str(EXAMPLES / "page_views.py"))
    with names["app"].test(start=names["datetime"].fromisoformat("2026-01-05T10:01:30Z")) as world:
        for line in (EXAMPLES / "views.jsonl").read_text().splitlines():
            fields = json.loads(line)
            world.send("views", names["View"](**fields | {"at": names["datetime"].fromisoformat(fields["at"])}))
        results = [(value["views"], value["load_ms"]) for _, value in world.read("views-per-minute")]
    assert results == [(1, 80), (2, 100), (1, 60)]


def test_a_job_is_retried_and_another_is_rejected(servers, tmp_path):
    assert output_of("job_queue.py", servers, tmp_path) == [
        "sent to ann@example.com at attempt 1",
        "sent to bob@busy.example.com at attempt 2",
    ]


def test_ordered_calls_repeat_only_what_was_running_at_a_kill(servers, tmp_path):
    example = EXAMPLES / "ordered_calls.py"
    assert len(example.read_text().splitlines()) <= 40
    with ottla_sync.connect(servers) as client:
        client.admin.set_queue("callers", lock_s=1)
    lines = []
    for count in (100, 300):
        environment = os.environ | {"OTTLA_SERVERS": servers}
        with subprocess.Popen([sys.executable, example], env=environment, stdout=subprocess.PIPE, text=True) as worker:
            while len(set(lines)) < count:
                lines.append(worker.stdout.readline())
                assert lines[-1]
            worker.kill()
            lines += worker.stdout.readlines()
    assert len(lines) <= 300 + 20
    for customer in range(30):
        calls = [int(line.split()[-1]) for line in lines if line.startswith(f"customer-{customer} ")]
        assert (calls, set(calls)) == (sorted(calls), set(range(10)))


def test_two_programs_with_eight_writers_overdraw_no_account(servers, tmp_path):
    assert len((EXAMPLES / "accounts.py").read_text().splitlines()) <= 35
    with ThreadPoolExecutor() as pool:
        outputs = list(pool.map(lambda _: output_of("accounts.py", servers, tmp_path), range(2)))
    assert outputs == [[f"account-{number} 10" for number in range(10)]] * 2
    with ottla_sync.connect(servers) as client, client.consumer("ledger", value=int) as consumer:
        assert sorted(record.value for record in consumer.read_to_end()) == [-30] * 30 + [100] * 10


def test_the_analysis_sums_the_newest_sales(servers, tmp_path):
    assert output_of("sales_analysis.py", servers, tmp_path) == ["Oslo 17.50", "Rome 0.30"]
