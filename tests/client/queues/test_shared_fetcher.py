"""Workers of one client share their requests and the jobs, also when one of them leaves."""

import asyncio
from types import SimpleNamespace

import pytest

from ottla.client.queue.job import QueueTopic
from ottla.client.queue.shared_fetcher import QueueCallbacks, SharedFetchers
from ottla.log.environment.clock import SystemClock
from ottla.log.environment.randomness import SystemRandomSource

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
def crews():
    return SharedFetchers(SimpleNamespace(clock=SystemClock(), rng=SystemRandomSource()))


def join(crews, *workers):
    crew = [crews.join(TOPICS, "workers", each.worker) for each in workers][-1]
    crew.job_fetcher = FakeTaking()
    return crew


async def test_idle_workers_get_jobs_before_those_that_prefetch(crews):
    busy, idle, resting = FakeQueue(ahead=100), FakeQueue(idle=2), FakeQueue()
    crew = join(crews, busy, idle, resting)
    crew._arrived(jobs(5))
    assert (busy.jobs, idle.jobs, resting.jobs) == ([2, 3, 4], [0, 1], [])
    assert crew.job_fetcher.given_back == []


async def test_each_worker_has_its_turn_if_there_are_too_few_jobs(crews):
    workers = [FakeQueue(idle=3) for _ in range(3)]
    crew = join(crews, *workers)
    for _ in range(3):
        crew._arrived(jobs(1))
    assert [worker.jobs for worker in workers] == [[0], [0], [0]]


async def test_jobs_that_nobody_wants_any_more_are_given_back(crews):
    workers = FakeQueue(idle=1), FakeQueue()
    crew = join(crews, *workers)
    crew._arrived(jobs(3))
    assert crew.job_fetcher.given_back == [(1, "give_back"), (2, "give_back")]


async def test_a_worker_that_leaves_waits_for_its_responses_and_the_last_one_ends_the_requests(crews):
    first, last = FakeQueue(), FakeQueue(idle=1)
    crew = join(crews, first, last)
    for worker in (first, last):
        crew.job_fetcher.answered.clear()
        leaving = asyncio.create_task(crew.leave(worker.worker))
        await asyncio.sleep(0)
        assert not leaving.done()
        crew.job_fetcher.answered.set()
        await leaving
        assert crew.job_fetcher.closed is (worker is last)
    crew._arrived(jobs(1))  # its answer was on the way
    assert crew.job_fetcher.given_back == [(0, "give_back")]
    assert crews.join(TOPICS, "workers", first.worker) is not crew


async def test_an_error_ends_all_workers_of_the_group_and_no_others(crews):
    first, second, other = FakeQueue(), FakeQueue(), FakeQueue()
    crew = join(crews, first, second)
    crews.join(TOPICS, "others", other.worker)
    crew._fail("deleted")
    assert (first.errors, second.errors, other.errors) == (["deleted"], ["deleted"], [])
