"""What followers of different keys cost a node, beside the same node without them. It uses six partitions.

python -m tests.benchmarks.bench_followers [--followers 5000] [--seconds 60]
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


async def follow(address, key):
    reader, writer = await asyncio.open_connection(*address.rsplit(":", 1))
    writer.write(f"GET /v1/topics/t/keys/{key}/history HTTP/1.0\r\naccept: text/event-stream\r\n\r\n".encode())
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


async def main(followers, seconds):
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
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
    uvloop.run(main(**vars(parser.parse_args())))
