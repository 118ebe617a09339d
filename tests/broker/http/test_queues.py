"""Queues over HTTP: any process leases jobs, and any node settles them."""

import json
import socket
import time
import urllib.error

import pytest

from ottla.client import connect, sync
from ottla.client.administration.configs import alter_group_configs
from ottla.client.testing import cluster

from .record_requests import JSON, ask

pytestmark = pytest.mark.slow

LEASES = "/v1/queues/jobs/groups/workers/leases"


@pytest.fixture(scope="module")
def servers():
    with cluster(nodes=1) as running, sync.connect(running) as client:
        client.admin.create_topic("jobs", partitions=3)
        yield running


def post(servers, path, body):
    return json.loads(ask(servers, path, json.dumps(body).encode(), JSON))


def lease(servers, limit=1, wait_s=50):
    return post(servers, LEASES, {"limit": limit, "wait_s": wait_s})["jobs"]


def test_jobs_are_leased_and_settled(servers):
    for number in range(4):
        post(servers, "/v1/queues/jobs", {"value": {"data": number}})
    jobs, began_s = [], time.monotonic()
    while len(jobs) < 4:
        jobs += lease(servers, limit=10)
    by_value = {job["value"]["data"]: job for job in jobs}
    assert sorted(by_value) == [0, 1, 2, 3]
    assert {job["attempt"] for job in jobs} == {1}
    taken_s = time.monotonic() - began_s
    assert all(29 - taken_s < job["lock_s"] <= 30 for job in jobs)
    leases = {value: job["lease"] for value, job in by_value.items()}
    output = {
        "ack": [leases[0]],
        "renew": [leases[1]],
        "retry": [{"lease": leases[2], "delay_s": 0}],
        "reject": [{"lease": leases[3], "reason": "bad"}],
    }
    assert post(servers, f"{LEASES}/settle", output) == {"lost": []}
    (again,) = lease(servers)
    assert (again["value"]["data"], again["attempt"]) == (2, 2)
    assert post(servers, f"{LEASES}/settle", {"ack": [leases[2]]}) == {"lost": [leases[2]]}, "an older lease"
    assert post(servers, f"{LEASES}/settle", {"ack": [again["lease"], leases[1]]}) == {"lost": []}
    assert lease(servers, wait_s=0) == []
    shown = json.loads(ask(servers, "/v1/queues/jobs/groups/workers"))
    assert (shown["waiting"], shown["held"], shown["delayed"]) == (0, 0, 0)


def test_a_retry_that_does_not_count_uses_no_attempt(servers):
    def retry(job):
        return post(servers, f"{LEASES}/settle", {"retry": [{"lease": job["lease"], "delay_s": 0, "counts": False}]})

    post(servers, "/v1/queues/jobs", {"value": {"data": "waits"}})
    assert retry(*lease(servers, wait_s=20)) == {"lost": []}
    (job,) = lease(servers, wait_s=20)
    assert job["attempt"] == 1
    assert post(servers, f"{LEASES}/settle", {"ack": [job["lease"]]}) == {"lost": []}


async def test_the_refusal_of_a_renewal_lists_the_lost_leases(servers):
    async with connect(servers) as client:
        await client.admin.create_topic("unrenewed", partitions=1)
        await alter_group_configs(client.cluster, "strict", {"share.renew.acknowledge.enable": "false"})
    path = "/v1/queues/unrenewed/groups/strict/leases"
    leases = []
    for number in range(3):
        post(servers, "/v1/queues/unrenewed", {"value": {"data": number}})
        leases += [job["lease"] for job in post(servers, path, {"wait_s": 50})["jobs"]]
    renewed, lost, done = leases
    assert post(servers, f"{path}/settle", {"retry": [{"lease": lost, "delay_s": 600}]}) == {"lost": []}
    with pytest.raises(urllib.error.HTTPError) as refused:
        post(servers, f"{path}/settle", {"renew": [renewed], "ack": [lost, done]})
    with refused.value:
        problem = json.load(refused.value)
    assert (problem["status"], problem["code"], problem.get("lost")) == (400, "OTTLA-POLICY-VIOLATION", [lost])
    assert post(servers, f"{path}/settle", {"retry": [done, renewed]}) == {"lost": [done]}


def test_a_delayed_job_comes_later(servers):
    sent_s = time.time()
    post(servers, "/v1/queues/jobs", {"value": {"data": "later"}, "delay_s": 1.5})
    (job,) = lease(servers, wait_s=0) or lease(servers)  # on a busy machine, it may be due at the first request
    assert time.time() - sent_s > 1.49  # the node counts in whole milliseconds
    assert job["value"]["data"] == "later"
    post(servers, f"{LEASES}/settle", {"ack": [job["lease"]]})


@pytest.mark.parametrize(
    ("path", "body", "message"),
    [
        (LEASES, b'{"limit": 0}', "limit"),
        (LEASES, b'{"wait": 1}', "wait"),
        (f"{LEASES}/settle", b'{"ack": ["no lease"]}', "not the name of a lock"),
        (f"{LEASES}/settle", b'{"done": []}', "done"),
        ("/v1/queues/jobs", b"", "empty"),
        ("/v1/queues/jobs", b'{"value": 1}', "value"),
        ("/v1/queues/jobs", b'{"value": {"data": 1}, "delay_s": -1}', "delay_s"),
    ],
)
def test_wrong_bodies_are_refused_with_the_reason(servers, path, body, message):
    with pytest.raises(urllib.error.HTTPError) as refused:
        ask(servers, path, body, JSON)
    assert refused.value.code == 400
    assert message in json.loads(refused.value.read())["detail"]


def test_a_queue_without_topic_or_group_is_not_found(servers):
    for path in ("/v1/queues/none/groups/workers", "/v1/queues/jobs/groups/nobody"):
        with pytest.raises(urllib.error.HTTPError) as refused:
            ask(servers, path)
        refused.value.close()
        assert refused.value.code == 404


@pytest.mark.parametrize(("start", "waiting"), [("earliest", 2), ("latest", 0), ("by_duration:PT1H", 1)])
def test_a_declared_queue_counts_its_jobs_before_its_first_worker(servers, start, waiting):
    name = f"early-{waiting}"
    for age_s in (7_200, 0):
        post(servers, f"/v1/queues/{name}", {"partition": 0, "timestamp": int(time.time() - age_s) * 1000})
    with pytest.raises(urllib.error.HTTPError) as refused:
        ask(servers, f"/v1/queues/{name}/groups/{name}")
    assert f"ottla queue set -g {name} --start" in refused.value.read().decode()
    with sync.connect(servers) as client:
        client.admin.set_queue(name, start=start)
    assert json.loads(ask(servers, f"/v1/queues/{name}/groups/{name}"))["waiting"] == waiting


def test_only_a_key_that_would_get_quotes_by_default_is_refused(servers):
    with pytest.raises(urllib.error.HTTPError) as caught:
        post(servers, "/v1/queues/keyed", [{"value": {"data": 1}}, {"key": {"data": "ann"}}])
    with caught.value as refusal:
        assert (refusal.code, "STRING" in json.load(refusal)["hint"]) == (400, True)
    keys = [{"data": "ann", "type": "STRING"}, {"data": "ann", "type": "JSON"}, {"data": 7}]
    stored = post(servers, "/v1/queues/keyed", [{"key": key, "partition_id": 0} for key in keys])
    assert [each["offset"] for each in stored] == [0, 1, 2]


def test_a_worker_that_disconnects_while_it_waits_takes_no_job(servers):
    path, body = "/v1/queues/left/groups/gone/leases", b'{"wait_s": 50}'
    with sync.connect(servers) as client:
        client.admin.create_topic("left", partitions=1)
    assert post(servers, path, {"wait_s": 0})["jobs"] == []
    host, port = servers.servers[0].split(":")
    with socket.create_connection((host, int(port))) as gone:
        head = f"POST {path} HTTP/1.1\r\nHost: {host}\r\ncontent-type: application/json\r\ncontent-length: {len(body)}"
        gone.sendall(f"{head}\r\n\r\n".encode() + body)
        time.sleep(0.5)
    time.sleep(1.5)
    post(servers, "/v1/queues/left", {"value": {"data": 1}})
    assert [job["attempt"] for job in post(servers, path, {"wait_s": 50})["jobs"]] == [1]
