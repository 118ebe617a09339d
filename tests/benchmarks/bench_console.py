"""Measures the console against its bars: the cost of a page for its node, and the time that people wait for it.

    python -m tests.benchmarks.bench_console [--topics 10000] [--only paint,search]

One node, Chromium and the writer share the machine. Parts: idle, paint, records, tail, search, topics.
"""

import argparse
import asyncio
import gzip
import json
import os
import shutil
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

from playwright.async_api import Browser, Page, async_playwright

import ottla.client as ottla
from tests.console.browser import launch_options
from tests.processes.harness import Cluster, NodeProcess

PARTITIONS = 10_000
TAIL_S = 6.0
TAIL_RATE = 10_000
FRAMES = """() => {
  window.slow = 0;
  let last = performance.now();
  const frame = (now) => { window.slow = Math.max(window.slow, now - last); last = now; requestAnimationFrame(frame); };
  requestAnimationFrame(frame);
}"""
"""Notes the longest time between two frames."""
SCRAPE = """
import sys, time, urllib.request
print(flush=True)
began = time.perf_counter()
page = urllib.request.urlopen(sys.argv[1]).read()
print(time.perf_counter() - began, page.count(b"\\n"))
"""
MODULES = """
import sys, urllib.request
from ottla.client.testing import cluster
with cluster() as servers:
    urllib.request.urlopen(f"http://{next(iter(servers))}/health/ready").read()
    print(sum(name.startswith("ottla.broker.http.rest") for name in sys.modules))
"""


def say(name: str, value: str, bar: str) -> None:
    """Print a figure beside its bar."""
    print(f"{name:<58}{value:>12}   {bar}", flush=True)


def fetch(node: NodeProcess, path: str) -> tuple[float, bytes]:
    """Return the milliseconds until an answer was complete, and its bytes as they were sent."""
    request = urllib.request.Request(f"http://{node.address}{path}", headers={"Accept-Encoding": "gzip"})
    began = time.perf_counter()
    with urllib.request.urlopen(request, timeout=60) as response:
        body = response.read()
    return 1000 * (time.perf_counter() - began), body


async def timed(node: NodeProcess, path: str) -> tuple[float, Any]:
    """Do the same without blocking this program, and decode the answer."""
    took, body = await asyncio.to_thread(fetch, node, path)
    text = gzip.decompress(body) if body[:2] == b"\x1f\x8b" else body
    return took, json.loads(text) if text[:1] in b"{[" else text


def idle() -> None:
    """Count the modules of the console that a node loads by itself. bench_history measures its recording."""
    found = subprocess.run([sys.executable, "-c", MODULES], capture_output=True, text=True, check=True)
    say("modules of the console in a node that nobody looks at", found.stdout.strip(), "0")


async def paint(node: NodeProcess, browser: Browser) -> None:
    """Measure the first visit of the overview, and the bytes that it sends."""
    for round_ in ("first", "again"):
        context = await browser.new_context()
        page = await context.new_page()
        sizes: list[int] = []

        async def note(request: Any, sizes: list[int] = sizes) -> None:
            sizes.append((await request.sizes())["responseBodySize"])

        page.on("requestfinished", note)
        began = time.perf_counter()
        await page.goto(f"http://{node.address}/")
        await page.get_by_text("1 of 1").wait_for()
        data = time.perf_counter() - began
        first = await page.evaluate("performance.getEntriesByName('first-contentful-paint')[0].startTime")
        say(f"first paint, {round_}", f"{first:.0f} ms", "<= 500 ms")
        say(f"overview with its figures, {round_}", f"{1000 * data:.0f} ms", "<= 1,000 ms")
        await asyncio.sleep(0.5)
        total = sum(sizes)
        sizes.clear()
        await asyncio.sleep(8)
        say(f"first screen, {round_}", f"{total / 1000:.0f} KB", "<= 40 KB")
        say("idle overview, each two seconds", f"{sum(sizes) / 4_000:.1f} KB", "<= 2 KB")
        await context.close()


async def records(node: NodeProcess, browser: Browser) -> None:
    """Measure a list of 10,000 records."""
    async with ottla.connect(node.address) as client, client.producer() as producer:
        await client.admin.create_topic("list", partitions=3)
        for number in range(10_000):
            producer.send_nowait("list", b'{"id": %d, "state": "paid", "text": "%s"}' % (number, b"x" * 100))
    page = await browser.new_page()
    await page.goto(f"http://{node.address}/#/topics/list")
    await page.get_by_role("row").nth(20).wait_for()
    began = time.perf_counter()
    await page.get_by_label("Show").select_option("10000")
    await page.get_by_text("10,000 records").wait_for()
    say("list of 10,000 records", f"{1000 * (time.perf_counter() - began):.0f} ms", "<= 1,000 ms")
    await page.evaluate(FRAMES)
    for _ in range(60):
        await page.mouse.wheel(0, 2_000)
        await asyncio.sleep(0.03)
    say("longest frame while it scrolls", f"{await page.evaluate('window.slow'):.0f} ms", "<= 50 ms")
    session = await page.context.new_cdp_session(page)
    await session.send("HeapProfiler.collectGarbage")
    used = (await session.send("Runtime.getHeapUsage"))["usedSize"]
    say("memory of the page", f"{used / 1e6:.0f} MB", "<= 100 MB")
    await page.close()


async def write(node: NodeProcess, seconds: float) -> None:
    """Write TAIL_RATE records a second."""
    async with ottla.connect(node.address) as client, client.producer(linger_ms=5) as producer:
        began, sent = time.perf_counter(), 0
        while (passed := time.perf_counter() - began) < seconds:
            for _ in range(int(passed * TAIL_RATE) - sent):
                producer.send_nowait("tail", b'{"id": 1, "state": "paid"}')
                sent += 1
            await asyncio.sleep(0.01)


async def share(node: NodeProcess, work: Callable[[], Awaitable[None]]) -> float:
    """Return the share of a core that a node uses during the work, in per cent."""
    cpu, began = node.cpu_seconds(), time.perf_counter()
    await work()
    return 100 * (node.cpu_seconds() - cpu) / (time.perf_counter() - began)


async def tail(node: NodeProcess, browser: Browser) -> None:
    """Measure a live view of 10,000 records a second."""
    async with ottla.connect(node.address) as client:
        await client.admin.create_topic("tail", partitions=3)
    without = await share(node, lambda: write(node, TAIL_S))
    page = await browser.new_page()
    await page.goto(f"http://{node.address}/#/topics/tail")
    await page.get_by_role("button", name="Go live").click()
    responses: list[float] = []

    async def press(page: Page = page) -> None:
        writing = asyncio.create_task(write(node, TAIL_S))
        await asyncio.sleep(1)
        await page.evaluate(FRAMES)
        while not writing.done():
            began = time.perf_counter()
            await page.evaluate("new Promise((done) => setTimeout(done))")
            responses.append(1000 * (time.perf_counter() - began))
            await asyncio.sleep(0.1)
        await writing

    together = await share(node, press)
    responses.sort()
    say("live view: the page answers within, p99", f"{responses[int(0.99 * len(responses))]:.0f} ms", "<= 100 ms")
    say("live view: processor of the node", f"{together - without:.0f} %", "<= 20 %")
    await page.close()


async def search(node: NodeProcess) -> None:
    """Search for a text that is in no record."""
    async with ottla.connect(node.address) as client, client.producer() as producer:
        await client.admin.create_topic("search", partitions=3)
        for _ in range(100):
            await producer.send_columns("search", values=[b"x" * 1_000] * 1_000)
    for _ in range(2):  # the first time, the node still loads and syncs
        more, searched, cpu = "", 0, node.cpu_seconds()
        while more is not None:
            _, found = await timed(node, f"/v1/topics/search/search?find=needle&more={more}")
            searched, more = searched + found["searched"], found["more"]
    say("search for text, of one core", f"{searched / 1e3 / (node.cpu_seconds() - cpu):.0f} MB/s", ">= 200 MB/s")


async def topics(node: NodeProcess, count: int) -> None:
    """Measure with many topics. One more topic has so many partitions that there are PARTITIONS in all."""
    async with ottla.connect(node.address) as client:
        if count < PARTITIONS:
            await client.admin.create_topic("many", partitions=PARTITIONS - count)
        for begin in range(0, count, 200):
            made = (client.admin.create_topic(f"t{number}", partitions=1) for number in range(begin, begin + 200))
            await asyncio.gather(*made)
    await asyncio.sleep(5)
    await timed(node, "/")
    await asyncio.sleep(0.5)  # as a browser does, which loads the page first
    took, found = await timed(node, "/v1/topics?sort=-records_per_s&limit=50")
    say(f"first page of {found['total']:,} topics, first time", f"{took:.0f} ms", "<= 300 ms")
    await asyncio.sleep(2)
    say("the same, again", f"{(await timed(node, '/v1/topics?sort=-lag&limit=50'))[0]:.0f} ms", "<= 300 ms")
    filtered = [(await timed(node, f"/v1/topics?match=t{digit}"))[0] for digit in range(9)]
    say("filter as one types, median", f"{sorted(filtered)[4]:.0f} ms", "<= 100 ms")
    await asyncio.to_thread(scrape, node)


def computed_ms(node: NodeProcess) -> float:
    """Return the time for which a node has computed so far."""
    threads = Path(f"/proc/{node.pid}/task").glob("*/schedstat")
    return sum(int(thread.read_text().split()[0]) for thread in threads) / 1e6


def waits(node: NodeProcess, is_over: Callable[[], bool]) -> list[float]:
    """Ask again and again. Returns the time for which the node computed until each answer, without other processes."""
    found: list[float] = []
    while not is_over():
        before = computed_ms(node)
        with socket.create_connection(("127.0.0.1", node.port)) as asking:  # a client that needs no time itself
            asking.sendall(b"GET /health/live HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n")
            while asking.recv(4096):
                pass
        found.append(computed_ms(node) - before)
    return sorted(found)


def scrape(node: NodeProcess) -> None:
    """Measure the time for which others wait while another process reads the largest page."""
    until_s = time.perf_counter() + 1
    before = waits(node, lambda: time.perf_counter() > until_s)
    command = [sys.executable, "-c", SCRAPE, f"http://{node.address}/metrics/kafka"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as scraping:
        assert scraping.stdout is not None
        scraping.stdout.readline()  # it begins
        meanwhile = waits(node, lambda: scraping.poll() is not None)
        seconds, lines = map(float, scraping.stdout.read().split())
    say(f"/metrics/kafka, {lines:,.0f} lines", f"{1000 * seconds:.0f} ms", "<= 500 ms")
    for name, found in (("meanwhile", meanwhile), ("in the second before", before)):
        nine_of_ten = found[len(found) * 9 // 10]
        say(f"others wait {name}: nine of ten; all", f"{nine_of_ten:.1f}; {found[-1]:.1f} ms", "<= 5 ms")


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--topics", type=int, default=10_000)
    parser.add_argument("--only", default="idle,paint,records,tail,search,topics")
    options = parser.parse_args()
    chosen = options.only.split(",")
    if "idle" in chosen:
        idle()
    directory = Path(tempfile.mkdtemp(prefix="ottla-console-"))
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    os.environ["PYTHONPYCACHEPREFIX"] = str(directory / "bytecode")
    try:
        async with Cluster(directory, 1) as cluster, async_playwright() as tools:
            (node,) = cluster.nodes
            browser = await tools.chromium.launch(**launch_options())
            if "paint" in chosen:  # an installed package has its bytecode, which this makes
                await timed(node, "/")
                await timed(node, "/v1/cluster")
                await node.stop()
                await node.start()
                await node.until_ready()
            for name, part in {"paint": paint, "records": records, "tail": tail}.items():
                if name in chosen:
                    await part(node, browser)
            await browser.close()
            if "search" in chosen:
                await search(node)
            if "topics" in chosen:
                await topics(node, options.topics)
    finally:
        shutil.rmtree(directory, ignore_errors=True)


if __name__ == "__main__":
    asyncio.run(main())
