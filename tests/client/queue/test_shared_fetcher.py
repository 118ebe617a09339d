"""Workers of one client share their requests and the jobs, also when one of them leaves."""

import asyncio
from types import SimpleNamespace

import pytest

from ottla.client.cluster.metadata import Cluster
from ottla.client.queue.job import QueueTopic
from ottla.client.queue.shared_fetcher import QueueCallbacks, SharedFetchers

TOPICS = (QueueTopic("jobs", "AAAAAAAAAAEAAAAAAAAAAg"),)


class FakeTaking:
    """Notes the jobs that are given back. ``finish`` ends when ``answered`` is set."""

    def __init__(self):
        self.given_back = []
        self.answered = asyncio.Event()
        self.closed = False
        self.ack_sender = [SimpleNamespace(acknowledge=lambda lock, how: self.given_back.append((lock, how)))]

    async def flush_acknowledgements(self):
        await self.answered.wait()

    finish = flush_acknowledgements

    async def close(self):
        self.closed = True


class FakeQueue:
    def __init__(self, idle=0, ahead=0):
        self.idle, self.ahead, self.jobs, self.errors = idle, ahead, [], []
        self.worker = QueueCallbacks(
            lambda: self.idle, lambda: self.idle + self.ahead, self.arrived, self.errors.append, lambda: None
        )

    def arrived(self, jobs):
        self.jobs += [job.lock for job in jobs]
        for _ in jobs:
            if self.idle:
                self.idle -= 1
            else:
                self.ahead -= 1


def jobs(count):
    return [SimpleNamespace(rank=0, lock=number, until_s=0.0) for number in range(count)]


@pytest.fixture
def fetchers():
    return SharedFetchers(Cluster(()))


def join(fetchers, *workers):
    shared_fetcher = [fetchers.join(TOPICS, "workers", each.worker) for each in workers][-1]
    shared_fetcher.job_fetcher = FakeTaking()
    return shared_fetcher


async def test_idle_workers_get_jobs_before_those_that_prefetch(fetchers):
    busy, idle, resting = FakeQueue(ahead=100), FakeQueue(idle=2), FakeQueue()
    shared_fetcher = join(fetchers, busy, idle, resting)
    shared_fetcher._arrived(jobs(5))
    assert (busy.jobs, idle.jobs, resting.jobs) == ([2, 3, 4], [0, 1], [])
    assert shared_fetcher.job_fetcher.given_back == []


async def test_each_worker_has_its_turn_if_there_are_too_few_jobs(fetchers):
    workers = [FakeQueue(idle=3) for _ in range(3)]
    shared_fetcher = join(fetchers, *workers)
    for _ in range(3):
        shared_fetcher._arrived(jobs(1))
    assert [worker.jobs for worker in workers] == [[0], [0], [0]]


async def test_jobs_that_nobody_wants_any_more_are_given_back(fetchers):
    workers = FakeQueue(idle=1), FakeQueue()
    shared_fetcher = join(fetchers, *workers)
    shared_fetcher._arrived(jobs(3))
    assert shared_fetcher.job_fetcher.given_back == [(1, "give_back"), (2, "give_back")]


async def test_a_worker_that_leaves_waits_for_its_responses_and_the_last_one_ends_the_requests(fetchers):
    first, last = FakeQueue(), FakeQueue(idle=1)
    shared_fetcher = join(fetchers, first, last)
    for worker in (first, last):
        shared_fetcher.job_fetcher.answered.clear()
        leaving = asyncio.create_task(shared_fetcher.leave(worker.worker))
        await asyncio.sleep(0)
        assert not leaving.done()
        shared_fetcher.job_fetcher.answered.set()
        await leaving
        assert shared_fetcher.job_fetcher.closed is (worker is last)
    shared_fetcher._arrived(jobs(1))  # its answer was on the way
    assert shared_fetcher.job_fetcher.given_back == [(0, "give_back")]
    assert fetchers.join(TOPICS, "workers", first.worker) is not shared_fetcher


async def test_an_error_ends_all_workers_of_the_group_and_no_others(fetchers):
    first, second, other = FakeQueue(), FakeQueue(), FakeQueue()
    shared_fetcher = join(fetchers, first, second)
    fetchers.join(TOPICS, "others", other.worker)
    shared_fetcher._fail("deleted")
    assert (first.errors, second.errors, other.errors) == (["deleted"], ["deleted"], [])
