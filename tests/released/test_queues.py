"""This version delivers exactly the unfinished jobs of a release's queues. queues.py describes the recording."""

import asyncio

import pytest

import ottla.client as ottla
from tests.helpers.polling import DEADLINE_S

from .queues import MANY, SOON_S, WORKERS, counts
from .releases import with_recording
from .workspace import LEVELS_OF_TESTS, opened

pytestmark = [pytest.mark.slow, pytest.mark.processes]

JOBS = {"retried twice": 3, "postponed": 1, "locked": 2, "waiting": 1} | {f"soon {number}": 1 for number in MANY}
"""The attempt with which each job must come."""
STEPS = [("ann 1", 2), ("ann 2", 1), ("ann 3", 1), ("eve 2", 1), ("max 0", 1), ("max 1", 1)]


def work(node, topic, count):
    """Finish so many jobs. Return their names and attempts, by key and then in the order of their deliveries."""

    async def finish():
        async with (
            asyncio.timeout(DEADLINE_S),
            ottla.connect(node.http) as client,
            client.queue(topic, group=WORKERS[topic], key=str, value=str) as queue,
        ):
            await queue.run(jobs.append, concurrency=20, limit=count)

    jobs = []
    asyncio.run(finish())
    return [(job.value, job.attempt) for job in sorted(jobs, key=lambda job: job.key or "")]


def expire_recorded_lock(workspace, node):
    """A leader renews the locks that it loads. Let it load them with a short duration, so that the test is quick."""
    node.client.admin.set_queue(WORKERS["jobs"], lock_s=1)
    workspace.wait_until(lambda: counts(node, "jobs")[1] == 0, "the recorded lock has expired")
    node.client.admin.set_queue(WORKERS["jobs"], lock_s=SOON_S)


@pytest.mark.parametrize("level", LEVELS_OF_TESTS)
@pytest.mark.parametrize("commit", with_recording("queues"))
def test_jobs_come_once_with_their_attempts_delays_and_order(commit, level):
    with opened(commit, "queues") as workspace, workspace.node() as node:
        if level == "newest":
            workspace.finalize(node)
        expire_recorded_lock(workspace, node)
        assert sorted(work(node, "jobs", len(JOBS))) == sorted(JOBS.items())
        assert work(node, "steps", len(STEPS)) == STEPS
        for topic, name in (("jobs", "dead"), ("steps", "eve 0")):
            assert [record.value for record in node.records(f"dlq.{topic}", value=str)] == [name]
            workspace.ottla(node, f"queue dead {topic} -g {WORKERS[topic]} --retry -y")
            assert work(node, topic, 1) == [(name, 1)]
        assert counts(node, "jobs") == (0, 0, len(MANY))
        assert counts(node, "steps") == (1, 0, 1)  # Bob's second step is blocked by his first
