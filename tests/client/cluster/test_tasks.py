"""The supervisor of background tasks."""

import asyncio

import pytest

from ottla.client.cluster.tasks import TaskSupervisor


async def test_close_ends_if_a_task_is_done_but_its_callback_has_not_run(monkeypatch: pytest.MonkeyPatch) -> None:
    rounds = []

    async def gather_of_python_312(*tasks, return_exceptions):
        rounds.append(tasks)
        assert all(task.done() for task in tasks)
        assert len(rounds) < 100, "close loops without running the callbacks"

    async def nothing():
        pass

    supervisor = TaskSupervisor(lambda: None)
    task = supervisor.start("nothing", nothing())
    await asyncio.sleep(0)
    with monkeypatch.context() as patched:
        patched.setattr(asyncio, "gather", gather_of_python_312)
        await supervisor.close()
    assert rounds == [(task,)]
