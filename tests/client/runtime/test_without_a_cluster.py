"""``testing.attempt`` gives the outcome that a queue would."""

import pytest

import ottla.client as ottla
from ottla.client import testing


def raising(error):
    def handle(_):
        raise error

    return handle


@pytest.mark.parametrize(
    ("handler", "attempt", "expected"),
    [
        (lambda job: None, 1, ("done", "", None, True)),
        (raising(LookupError("gone")), 1, ("retry", "LookupError: gone", None, True)),
        (raising(LookupError("gone")), 20, ("dead", "LookupError: gone", None, True)),
        (raising(ottla.Retry("busy", delay_s="1m")), 1, ("retry", "busy", 60, True)),
        (raising(ottla.Retry(counts=False)), 20, ("retry", "", None, False)),
        (raising(ottla.Reject("bad")), 1, ("dead", "bad", None, True)),
        (lambda job: job.retry(delay_s=5), 1, ("retry", "", 5, True)),
        (lambda job: (job.ack(), 1 / 0), 1, ("done", "", None, True)),
    ],
)
def test_the_outcome_of_a_plain_handler(handler, attempt, expected):
    assert testing.attempt(handler, testing.job(b"", attempt=attempt))[:4] == expected


async def test_an_asynchronous_handler_may_settle_single_jobs_of_a_list():
    async def handle(jobs):
        await jobs[1].reject(jobs[1].key)

    jobs = [testing.job({}, key=key) for key in "ab"]
    assert (await testing.attempt(handle, jobs)).state == "done"
    assert [job.outcome[:2] for job in jobs] == [("done", ""), ("dead", "b")]


def test_a_record_has_its_fields_and_the_outcome_has_the_error():
    record = testing.record({"cents": 5}, key="ann", headers={"from": "shop"}, offset=7)
    assert (record.key, record.offset, record.headers) == ("ann", 7, (("from", b"shop"),))
    assert isinstance(testing.attempt(lambda found: found.value["euros"], record).error, KeyError)
