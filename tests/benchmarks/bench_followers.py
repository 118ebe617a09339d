"""What followers of different keys cost a node, beside the same node without them. It uses six partitions.

python -m tests.benchmarks.bench_followers [--followers 5000] [--seconds 60] [--whole-topic]

With --whole-topic, all of them follow the topic instead, and each gets every record.
"""

import argparse
import asyncio
import json
import resource
import statistics
import time
from itertools import batched

import uvloop

from tests.benchmarks.bench_queue_keys import new_node


async def follow(address, key=None):
    path = "records?from=end" if key is None else f"keys/{key}/history"
    reader, writer = await asyncio.open_connection(*address.rsplit(":", 1))
    writer.write(f"GET /v1/topics/t/{path} HTTP/1.0\r\naccept: text/event-stream\r\n\r\n".encode())
    assert b" 200 " in await reader.readuntil(b"\r\n\r\n")
    return reader, writer


async def next_record(reader):
    while not (line := await reader.readuntil(b"\n")).startswith(b"data: "):
        pass
    return json.loads(line[6:])["value"]["data"]


async def idle(node, seconds):
    """Return the node's use of a core in percent, and its memory in MB."""
    await asyncio.sleep(2)
    before = node.cpu_seconds()
    await asyncio.sleep(seconds)
    return 100 * (node.cpu_seconds() - before) / seconds, node.rss_bytes() / 1e6


async def of_topic(followers, seconds):
    async with new_node() as (node, client), client.producer(value=str, linger_ms=0) as producer:
        await client.admin.create_topic("t")
        streams = [await follow(node.address)]
        alone, alone_mb = await idle(node, seconds / 3)
        for some in batched(range(followers - 1), 100, strict=False):
            streams += await asyncio.gather(*(follow(node.address) for _ in some))
        used, used_mb = await idle(node, seconds)
        print(f"idle: {used:.1f} % of a core with {followers} streams, {alone:.1f} % with one")
        print(f"memory: {1000 * (used_mb - alone_mb) / followers:.0f} KB for each stream")
        for together, turns in ((1, 20), (20, 5)):
            before, began = node.cpu_seconds(), time.perf_counter()
            for turn in range(turns):
                values = [f"r{turn}-{number}".ljust(100, ".") for number in range(together)]
                await asyncio.gather(*(producer.send("t", value, partition=turn % 6) for value in values))
                for reader, _ in streams:
                    assert [await next_record(reader) for _ in values] == values
            count = followers * together * turns
            cpu_us, rate = 1e6 * (node.cpu_seconds() - before) / count, count / (time.perf_counter() - began)
            print(f"{together} records at a time: {cpu_us:.1f} µs of CPU for each delivery, {rate:,.0f} deliveries/s")
        for _, writer in streams:
            writer.close()


async def of_keys(followers, seconds):
    async with new_node() as (node, client), client.producer(key=str, value=str, linger_ms=0) as producer:
        await client.admin.create_topic("t", config={"key.index": "true"})
        keys = [f"k{number}" for number in range(followers)]
        streams = [await follow(node.address, "first")]
        alone, alone_mb = await idle(node, seconds / 3)
        for some in batched(keys, 100, strict=False):
            streams += await asyncio.gather(*(follow(node.address, key) for key in some))
        used, used_mb = await idle(node, seconds)
        print(f"idle: {used:.1f} % of a core with {followers} followers, {alone:.1f} % with one")
        print(f"memory: {1000 * (used_mb - alone_mb) / followers:.0f} KB for each follower")
        before = node.cpu_seconds()
        for turn in "ab":
            await asyncio.gather(*(producer.send("t", turn + key, key=key) for key in keys))
            assert [await next_record(reader) for reader, _ in streams[1:]] == [turn + key for key in keys]
        print(f"each got only its records, for {500 * (node.cpu_seconds() - before) / followers:.2f} ms of CPU each")
        delays = []
        for _ in range(50):
            await asyncio.sleep(0.05)
            began = time.perf_counter()
            await producer.send("t", "x", key="first")
            await next_record(streams[0][0])
            delays.append(time.perf_counter() - began)
        print(f"from a send to its event: {1000 * statistics.median(delays):.1f} ms in the median")
        for _, writer in streams:
            writer.close()


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("--followers", type=int, default=5_000)
    parser.add_argument("--seconds", type=float, default=60)
    parser.add_argument("--whole-topic", action="store_true")
    given = parser.parse_args()
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    uvloop.run((of_topic if given.whole_topic else of_keys)(given.followers, given.seconds))
