"""Up to which offset a leader trims a topic with ``retention.groups``. test_trimming.py does so with real workers."""

from types import SimpleNamespace

from structlog.testing import CapturingLogger

from ottla.broker.share import retention
from ottla.broker.share.in_flight_state import InFlightRecords
from ottla.broker.share.limits import ShareLimits
from ottla.broker.share.record_states import AcknowledgeType
from ottla.raft.metadata.commands import CreateTopic
from tests.broker.small_quorum import OTHER, TOPIC, A, OneBroker, SmallQuorum
from tests.log.builders import batch
from tests.manual.worked_examples import example

JOBS = 20


def having_finished(offsets):
    jobs = InFlightRecords(0, ShareLimits, lambda: 0.0)
    jobs.add_scanned(JOBS, range(JOBS), {}, 0)
    jobs.acquire("worker", JOBS)
    for offset in offsets:
        jobs.acknowledge(offset, AcknowledgeType.ACK, 0.0, 0, member="worker")
    return SimpleNamespace(committed_start=jobs.write().start)


async def starts_after_a_trim(policies, **finished):
    """Return the log start offsets of topics with these cleanup policies. ``finished`` has the offsets by group."""
    quorum = SmallQuorum(A, flush="os")
    topics = dict(zip((TOPIC, OTHER), policies, strict=False))
    for topic, policy in topics.items():
        configs = {"cleanup.policy": policy, "retention.groups": ",".join(finished)}
        quorum.decide(CreateTopic(policy, topic, 1, 1, configs=configs, level=5))
    broker = OneBroker(quorum)
    await broker.start()
    for topic in topics:
        broker.replica(topic).append(memoryview(batch(JOBS, timestamps=[1])), need_all=False)
    queues = SimpleNamespace(share_partition=lambda key: having_finished(finished[key.group]))
    retention.ConsumedRetention(broker.manager, queues).trim()
    return [broker.replica(topic).log.log_start_offset for topic in topics]


async def test_a_partition_starts_at_the_first_job_that_any_group_has_not_finished():
    first, last, unfinished, start = example(
        "jobs.md", "finished the jobs {} to {}, and another all of them except {}. ... starts at offset {}."
    )
    jobs = set(range(first, last + 1))
    assert await starts_after_a_trim(["delete"], mails=jobs, bills=jobs - {unfinished}) == [start]


async def test_a_topic_that_refuses_the_trim_is_logged_and_holds_no_other_back(monkeypatch):
    monkeypatch.setattr(retention, "log", log := CapturingLogger())
    assert await starts_after_a_trim(["compact", "delete"], mails=range(5)) == [0, 5]
    assert [(*call.args, call.kwargs["partition"]) for call in log.calls] == [("queue.not_trimmed", "compact-0")]
