"""The parked and paused keys of a queue continue after a restore."""

import pytest

from ottla.cli.main import run
from ottla.client import sync
from ottla.client.testing import cluster

pytestmark = pytest.mark.slow

JOBS = 3_000  # of each key, which is more than a key may have without being parked


def test_no_parked_job_is_lost_or_repeated(tmp_path, monkeypatch) -> None:
    def work(name: str, count: int) -> list[int]:
        offsets: list[int] = []
        with client.queue(name, group=name) as queue:
            queue.run(lambda job: offsets.append(job.offset), limit=count)
        return sorted(offsets)

    with cluster(1) as servers, sync.connect(servers) as client:
        monkeypatch.setenv("OTTLA_SERVERS", ",".join(servers))
        client.admin.create_topic("jobs", partitions=1)
        with client.producer() as producer:
            for key in [b"big", b"other"] * JOBS:
                producer.send_nowait("jobs", b"", key=key)
        client.admin.pause_queue("jobs", "jobs", key="big")
        assert work("jobs", JOBS) == list(range(1, 2 * JOBS, 2))
        assert run(["backup", "create", str(tmp_path)]) == 0
        assert run(["backup", "restore", str(tmp_path), "--topic", "jobs", "--as", "b."]) == 0
        assert client.admin.describe_queue("b.jobs", "b.jobs").waiting == JOBS
        assert client.admin.pause_queue("b.jobs", "b.jobs", paused=False, key="big")
        assert work("b.jobs", JOBS) == list(range(0, 2 * JOBS, 2))
        assert client.admin.describe_queue("b.jobs", "b.jobs").waiting == 0
