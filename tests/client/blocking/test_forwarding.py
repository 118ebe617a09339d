"""The blocking SDK's factories pass each argument on by hand. None may be dropped, swapped or changed."""

import asyncio
import inspect
import threading
from contextlib import closing
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from ottla.client import client as asyncio_sdk, sync
from ottla.client.testing import cluster
from tests.helpers.nobody import NOBODY
from tests.helpers.polling import until

FACTORIES = [
    name
    for name, method in vars(sync.Client).items()
    if inspect.isfunction(method)
    and not name.startswith("_")
    and not hasattr(method, "__wrapped__")  # ``blocking`` forwards whatever it gets
    and len(inspect.signature(method).parameters) > 1
]


class Reached(Exception):
    """Carries the arguments with which the asyncio SDK was called."""


def assert_forwards(blocking, owner, name, monkeypatch, **special):
    """Give each parameter a value of its own, and compare what arrives at the asyncio function ``name``."""
    signature = inspect.signature(getattr(owner, name))

    def spy(*arguments, **options):
        raise Reached(signature.bind_partial(*arguments).arguments | options)

    given = {each: special.get(each, f"the {each}") for each in signature.parameters}  # also one for **options
    with monkeypatch.context() as patch:
        patch.setattr(owner, name, spy)
        with pytest.raises(Reached) as reached:
            blocking(**given)
    assert reached.value.args[0] == given


def test_connect_forwards_every_argument(monkeypatch):
    assert_forwards(sync.connect, asyncio_sdk, "connect", monkeypatch, servers=NOBODY)


@pytest.mark.parametrize("factory", FACTORIES)
def test_a_factory_forwards_every_argument(factory, monkeypatch):
    with closing(sync.connect(NOBODY)) as client:
        assert_forwards(getattr(client, factory), client._inner, factory, monkeypatch, interceptors=(print,))


def test_callbacks_and_assignors_arrive_whole_and_run_outside_the_event_loop(monkeypatch):
    def reports(name):
        return lambda given: (name, given, threading.current_thread() is threading.main_thread())

    async def call_all(functions):
        return [await function("given") for function in functions]

    callbacks = {name: reports(name) for name in ("on_assigned", "on_revoked", "on_lost")}
    unchanged = {name: object() for name in ("name", "cooperative", "user_data", "wants_rebalance", "leaves")}
    own = SimpleNamespace(assign=reports("assign"), **unchanged)
    with closing(sync.connect(NOBODY)) as client:
        monkeypatch.setattr(client._inner, "consumer", spy := Mock())
        client.consumer("t", group="g", assignors=["range", own], **callbacks)
        built_in, assignor = spy.call_args.kwargs["assignors"]
        results = asyncio.run(call_all([*map(spy.call_args.kwargs.get, callbacks), assignor.assign]))
    assert results == [(name, "given", False) for name in (*callbacks, "assign")]
    assert built_in == "range"
    assert vars(assignor).items() >= unchanged.items()


@pytest.fixture(scope="module")
def servers():
    with cluster(num_partitions=1, offsets_topic_num_partitions=1, transaction_state_log_num_partitions=1) as running:
        yield running


@pytest.fixture
def name(request):
    """A name for topics and groups that differs between the two runs of a case."""
    return request.node.name.replace("[", "-").rstrip("]")


async def test_a_queue_begins_at_its_start_and_decodes_its_jobs(connect, servers, name):
    async with connect(servers) as client, client.producer(key=str, value=dict) as producer:
        for number, age in enumerate((timedelta(hours=2), timedelta())):
            at_ms = int((datetime.now(UTC) - age).timestamp() * 1000)
            await producer.send(name, {"number": number}, key="ann", timestamp_ms=at_ms)
        async with client.queue(name, group=name, start=timedelta(hours=1), key=str, value=dict) as queue:
            job = await queue.take()
            assert (job.key, job.value) == ("ann", {"number": 1})


async def test_a_transaction_has_its_timeout_and_commits_its_consumers_offsets(connect, servers, name):
    async with connect(servers) as client, client.producer() as producer:
        await producer.send(name, b"tea")
        async with client.consumer(name, group=name, auto_commit=False) as consumer:
            await anext(consumer)
            async with client.transaction(name, consumer=consumer, timeout_s=321) as transaction:
                await transaction.send("results", b"served")
            await until(lambda: consumer.committed((name, 0)), accept=lambda found: found == {(name, 0): 1})
        listed = (await client.admin.list_transactions()).transactions
        assert [each.timeout_ms for each in listed if each.transactional_id == name] == [321_000]
