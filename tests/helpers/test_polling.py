"""The polling helper returns the condition's value, and explains a failure."""

import asyncio
from types import SimpleNamespace

import pytest

from tests.helpers import polling
from tests.helpers.polling import until, wait_until, while_running


async def blocking(*arguments, **options):
    return wait_until(*arguments, **options)


both_forms = pytest.mark.parametrize("form", [until, blocking])


@both_forms
async def test_the_first_true_or_accepted_value_is_returned(form):
    assert await form(iter([None, [], "first", "second"]).__next__) == "first"
    assert await form(iter([2, 1, 0, -1]).__next__, accept=lambda lag: lag == 0) == 0


@both_forms
async def test_a_failure_says_what_was_awaited_and_what_was_seen(form):
    replicas = [1, 2]
    with pytest.raises(AssertionError) as failure:
        await form(lambda: len(replicas), accept=lambda count: count == 3, explain=lambda: "the log", timeout_s=0)
    awaited, *seen = str(failure.value).splitlines()
    assert "lambda: len(replicas)" in awaited
    assert seen == ["last value: 2", "replicas = [1, 2]", "the log"]
    with pytest.raises(AssertionError, match="not within 0 s: a leader is elected\nlast value: False"):
        await form(bool, "a leader is elected", timeout_s=0)


@both_forms
async def test_an_error_of_the_condition_ends_the_wait(form):
    def condition():
        raise TimeoutError("of a request")

    with pytest.raises(TimeoutError, match="of a request"):
        await form(condition)


async def test_only_the_asyncio_form_accepts_a_coroutine():
    values = iter([0, 7])
    assert await until(lambda: asyncio.sleep(0, next(values))) == 7
    with pytest.raises(TypeError, match="await until"):
        wait_until(lambda: asyncio.sleep(0))


async def test_the_error_of_a_watched_task_ends_the_wait():
    task = asyncio.create_task(asyncio.to_thread(int, "x"))
    with pytest.raises(ValueError):
        await until(while_running(task, lambda: False))
    assert await until(while_running(task, lambda: 7)) == 7


async def test_the_deadline_ends_a_condition_that_hangs():
    with pytest.raises(AssertionError, match="never returned"):
        await until(asyncio.Event().wait, timeout_s=0)


def test_the_pauses_grow_to_the_interval(monkeypatch):
    pauses = []
    monkeypatch.setattr(polling, "time", SimpleNamespace(sleep=pauses.append, monotonic=lambda: 0))
    wait_until(lambda: len(pauses) == 5, interval_s=8)
    assert pauses == [1, 2, 4, 8, 8]
