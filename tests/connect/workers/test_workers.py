"""Workers share connectors, and continue the tasks of a dead worker."""

import os
import select
import signal
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from ottla.client.testing import LocalCluster, cluster
from ottla.connect.workers.task_program import ORPHANED
from tests.connect.workers.beating import configuration, ottla, starts, values, write
from tests.connect.workers.running import RunningWorker, process, speak_and_listen, until_answered, workers

pytestmark = [pytest.mark.slow, pytest.mark.processes]


@pytest.fixture
def servers() -> Iterator[LocalCluster]:
    with cluster(num_partitions=1) as running:
        yield running


def running_on(worker: RunningWorker, *names: str) -> Any:
    """Return the worker of each connector, once all run."""
    found = {name: worker.tasks(name) for name in names}
    if all(tasks and tasks[0]["state"] == "RUNNING" for tasks in found.values()):
        return {name: tasks[0]["worker_id"] for name, tasks in found.items()}
    return None


def is_alive(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True


def test_the_tasks_of_a_killed_worker_continue_elsewhere_and_no_other_one_restarts(
    servers: LocalCluster, tmp_path: Path
) -> None:
    names = ("a", "b", "c", "d")
    with workers(servers, tmp_path, 2) as (first, second):
        until_answered(lambda: len(set(_slots(servers).values())) == 2)
        assert ottla(servers, "apply", str(configuration(tmp_path, *names)), "--yes") == 0
        places = until_answered(lambda: running_on(first, *names), first.said)
        ids = sorted(places.values())
        assert ids[0] == ids[1] != ids[2] == ids[3]
        port = second.url.rpartition(":")[2]
        its = {name for name, worker in places.items() if worker.endswith(f":{port}")}
        before = {name: starts(tmp_path, name) for name in names}
        second.process.kill()
        second.process.join(20)
        until_answered(lambda: len(set((running_on(first, *names) or {"": "", " ": " "}).values())) == 1, first.said)
        after = {name: starts(tmp_path, name) for name in names}
        assert {name for name in names if after[name] != before[name]} == its
        assert not any(is_alive(before[name][0]) for name in its)


def test_a_frozen_worker_repeats_nothing_when_it_wakes(servers: LocalCluster, tmp_path: Path) -> None:
    with workers(servers, tmp_path, 2) as pair:
        until_answered(lambda: len(set(_slots(servers).values())) == 2)
        assert ottla(servers, "apply", str(configuration(tmp_path, "frozen", topic="frozen")), "--yes") == 0
        place = until_answered(lambda: running_on(pair[0], "frozen"), pair[0].said)["frozen"]
        owner, other = sorted(pair, key=lambda worker: not place.endswith(worker.url.rpartition(":")[2]))
        assert owner.process.pid is not None
        frozen = owner.process.pid, starts(tmp_path, "frozen")[0]
        try:
            for pid in frozen:
                os.kill(pid, signal.SIGSTOP)
            until_answered(lambda: (running_on(other, "frozen") or {"frozen": place})["frozen"] != place, other.said)
            write(tmp_path, "three")
            until_answered(lambda: b"three" in values(servers, "frozen"), other.said)
        finally:
            for pid in frozen:
                os.kill(pid, signal.SIGCONT)
        write(tmp_path, "four")
        until_answered(lambda: b"four" in values(servers, "frozen") and not is_alive(frozen[1]), owner.said)
        assert values(servers, "frozen") == [b"one", b"two", b"three", b"four"]


def test_a_worker_outlives_a_restart_of_the_cluster(tmp_path: Path) -> None:
    with cluster(num_partitions=1) as servers, workers(servers, tmp_path, 1) as (worker,):
        assert ottla(servers, "apply", str(configuration(tmp_path, "beat")), "--yes") == 0
        until_answered(lambda: b"two" in values(servers, "beats"), worker.said)
        servers.kill(1)
        write(tmp_path, "three")
        servers.start(1)
        until_answered(lambda: b"three" in values(servers, "beats"), worker.said)
        assert ottla(servers, "apply", str(configuration(tmp_path, "later", topic="later")), "--yes") == 0
        until_answered(lambda: b"three" in values(servers, "later"), worker.said)
        assert values(servers, "beats") == [b"one", b"two", b"three"]


def test_a_task_ends_with_its_worker_although_that_has_not_read_its_reports() -> None:
    ours, theirs = socket.socketpair()
    listening = process(speak_and_listen, theirs)
    listening.start()
    theirs.close()
    select.select([ours], [], [])
    ours.close()  # as the kernel does for a killed worker
    listening.join(20)
    assert listening.exitcode == ORPHANED


def _slots(servers: LocalCluster) -> dict[int, str]:
    """Return the owner of each slot."""
    import asyncio

    from ottla.client import connect
    from ottla.connect.workers.groups import group_of
    from ottla.connect.workers.overview import read_statuses

    async def read() -> dict[int, str]:
        async with connect(",".join(servers)) as client:
            return (await read_statuses(client, group_of())).owners

    return asyncio.run(read())
