"""Records two queues with jobs in every state. A job's value is its name.

The jobs that are due SOON were delayed when the node stopped, and are due whenever the recording is opened. Those that
are due in FAR are still delayed then. MANY delayed jobs make the leader store them in buckets.
"""

import json
from datetime import UTC, datetime

from .connector_cases import request

SOON_S, FAR = 45, datetime(2200, 1, 1, tzinfo=UTC)
MANY = range(1200)
WORKERS = {"jobs": "workers", "steps": "shippers"}
"""The group of each topic. That of ``steps`` is ordered."""


def queue_of(node, topic):
    return node.client.queue(topic, group=WORKERS[topic], key=str, value=str)


def counts(node, topic):
    """Return how many jobs are waiting, held and delayed."""
    found = node.client.admin.describe_queue(topic, WORKERS[topic])
    return found.waiting, found.held, found.delayed


def take(queue, name):
    job = queue.take()
    assert job.value == name
    return job


def _record_jobs(node, producer):
    with queue_of(node, "jobs") as queue:

        def sent(name):
            producer.send("jobs", name)
            return take(queue, name)

        sent("retried twice").retry(delay_s=0)
        take(queue, "retried twice").retry(delay_s=SOON_S)
        sent("done").ack()
        sent("postponed").retry(delay_s=SOON_S, counts=False)
        sent("dead").reject("broken")
    producer.send("jobs", "locked")
    leases = f"http://{node.http}/v1/queues/jobs/groups/workers/leases"  # unlike the SDK, this never releases its job
    assert len(json.loads(request("POST", leases, '{"limit": 1, "wait_s": 20}'))["jobs"]) == 1
    for number in MANY:
        producer.send_nowait("jobs", f"soon {number}", delay_s=SOON_S)
        producer.send_nowait("jobs", f"far {number}", deliver_at=FAR)
    producer.flush()
    producer.send("jobs", "done behind the delayed ones")
    with queue_of(node, "jobs") as queue:
        take(queue, "done behind the delayed ones").ack()
    producer.send("jobs", "waiting")


def _record_steps(node, producer):
    """Ann's second step is retried, Bob's first is due in FAR, Eve's first is dead, and Max's first is due SOON."""
    with queue_of(node, "steps") as queue:
        for step in range(4):
            producer.send("steps", f"ann {step}", key="ann")
        take(queue, "ann 0").ack()
        take(queue, "ann 1").retry(delay_s=SOON_S)
        producer.send("steps", "bob 0", key="bob", deliver_at=FAR)
        producer.send("steps", "max 0", key="max", delay_s=SOON_S)
        for key, step in (("bob", 1), ("max", 1), ("eve", 0), ("eve", 1)):
            producer.send("steps", f"{key} {step}", key=key)
        take(queue, "eve 0").reject("broken")
        take(queue, "eve 1").ack()
    producer.send("steps", "eve 2", key="eve")


def record(workspace):
    with workspace.node() as node, node.client.producer(key=str, value=str) as producer:
        node.keep_records()
        node.create(*WORKERS)
        node.client.admin.set_queue("workers", lock_s=SOON_S)
        node.client.admin.set_queue("shippers", ordered=True)
        _record_steps(node, producer)
        _record_jobs(node, producer)
        workspace.wait_until(lambda: all(node.records(f"dlq.{topic}") for topic in WORKERS), "the dead letters")
        assert counts(node, "jobs") == (1, 1, 2 * len(MANY) + 2)
