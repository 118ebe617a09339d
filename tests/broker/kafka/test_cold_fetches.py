"""Fetches of records that are not in the page cache."""

import asyncio

from ottla.broker.api import fetch as fetch_module
from ottla.log.environment import page_cache
from ottla.protocol.error_codes import ErrorCode
from tests.helpers.calls import counted_calls

from .fetch_sessions import WAIT, Consumer, Node, by_partition, request


async def cold_node(partitions=2, size=100):
    """Return a node with one batch in each partition, and a later one. Its disk does not respond yet."""
    node = await Node().start(partitions)
    for _ in range(2):
        for replica in node.broker.manager.replicas.values():
            replica.log.recent.clear()  # only the later batch stays in memory
        for partition in range(partitions):
            node.append(partition, size)
    node.broker.storage.evict()
    node.broker.disk.free.clear()
    return node


async def passes():
    for _ in range(20):
        await asyncio.sleep(0)


def sizes(response):
    return {number: len(result.records or b"") for number, result in by_partition(response).items()}


async def test_a_fetch_without_a_wait_waits_for_the_disk_and_readers_share_the_load():
    node = await cold_node()
    fetches = [asyncio.create_task(Consumer(node).ask({0: 0})) for _ in range(5)]
    await passes()
    assert not any(fetch.done() for fetch in fetches)
    assert node.broker.manager.loader.loads == 1
    node.broker.disk.free.set()
    assert all(sizes(response)[0] > 200 for response in await asyncio.gather(*fetches))


async def test_cached_records_do_not_wait_for_cold_ones_which_follow_in_the_session():
    node = await cold_node()
    consumer = Consumer(node)
    response = await consumer.ask({0: 0, 1: 1}, session_epoch=0)  # the last batch is in memory
    assert [size > 0 for size in sizes(response).values()] == [False, True]
    assert not by_partition(response)[0].error_code
    node.broker.disk.free.set()
    response = await consumer.ask({1: 2}, session_id=response.session_id, session_epoch=1, max_wait=WAIT)
    assert sizes(response)[0] > 200


async def test_the_wait_for_the_disk_ends_at_its_limit_or_with_the_listener(monkeypatch):
    node = await cold_node()
    waiting = asyncio.create_task(Consumer(node).ask({0: 0}))
    await passes()
    monkeypatch.setattr(fetch_module, "LOAD_WAIT_S_MAX", 0.0)
    assert sizes(await Consumer(node).ask({0: 0})) == {0: 0}
    node.polls.end()
    await passes()
    assert sizes(waiting.result()) == {0: 0}
    node.broker.disk.free.set()
    await passes()


async def test_a_failed_load_is_the_error_of_the_fetch_and_is_tried_again_later():
    node = await cold_node()
    node.broker.storage.fail("load", name_contains=".log")
    node.broker.disk.free.set()
    response = await Consumer(node).ask({0: 0}, max_wait=WAIT)
    assert by_partition(response)[0].error_code == ErrorCode.KAFKA_STORAGE_ERROR
    node.broker.clock.seconds += page_cache.FAILED_S
    assert sizes(await Consumer(node).ask({0: 0}))[0] > 200


async def test_loads_are_bounded_and_every_partition_gets_its_turn(monkeypatch):
    monkeypatch.setattr(page_cache, "LOADS_MAX", 3)
    node = await cold_node(partitions=20)
    fetches = [asyncio.create_task(Consumer(node).ask({number: 0}, max_wait=WAIT)) for number in range(20)]
    await passes()
    assert node.broker.manager.loader.loads == 3
    for gone in fetches[3:15]:  # they must not use up the turns of the others
        gone.cancel()
    node.broker.disk.free.set()
    async with asyncio.timeout(WAIT.seconds / 2):
        responses = await asyncio.gather(*fetches[:3], *fetches[15:])
    assert all(sum(sizes(response).values()) for response in responses)


async def test_a_read_at_the_tail_calls_neither_the_loader_nor_the_file():
    node = await cold_node(partitions=1)
    consumer = Consumer(node)
    with counted_calls() as calls:
        begun = consumer.begin(request({0: 2}, max_wait=WAIT))
        node.append(0)
        await begun
    assert sizes(consumer.decode(begun.result()))[0] > 0
    names = "PageLoader.attempt", "PageLoader.on_miss", "CrashingFile.read", "CrashingFile.is_cached"
    assert [calls[name] for name in names] == [0, 0, 0, 0]
