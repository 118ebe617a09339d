"""Every Python example of the README and of docs/ runs, against a real node."""

import ast
import asyncio
import re
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

import ottla.client as ottla
from ottla.client.testing import LocalCluster, cluster

ROOT = Path(__file__).parents[2]
PAGES = [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))]
FENCE = re.compile(r"^```(python[^\n]*)\n(.*?)^```", re.MULTILINE | re.DOTALL)
EXAMPLES = [
    pytest.param(page.relative_to(ROOT).as_posix(), *example, id=f"{page.stem}-{number}")
    for page in PAGES
    for number, example in enumerate(FENCE.findall(page.read_text()), 1)
]
ENDLESS_S = 0.5
"""The time for which an endless example is watched."""
STARTED_S = 3
SECONDS_MAX = 60


@pytest.fixture(scope="module")
def clusters() -> Iterator[dict[str, LocalCluster]]:
    """Return the cluster of each page. An example may use the topics and records of those above it."""
    with ExitStack() as stack:

        class Clusters(dict[str, LocalCluster]):
            def __missing__(self, page: str) -> LocalCluster:
                running = self[page] = stack.enter_context(cluster(kafka=True))
                asyncio.run(_prepare(running))
                return running

        yield Clusters()


async def _prepare(servers: LocalCluster) -> None:
    async with ottla.connect(servers) as client, client.producer() as producer:
        for topic in ("refunds", "orders"):
            if topic != "orders":  # the first example makes it
                await client.admin.create_topic(topic)
                await producer.send(topic, b"last", partition=0)


def test_no_example_is_passed_over() -> None:
    assert {example.values[0] for example in EXAMPLES} >= {"README.md", "docs/guides/python.md"}
    for page in PAGES:
        fences = re.findall(r"^ *`{3,}(.*)", page.read_text(), re.MULTILINE)
        marked = [fence for fence in fences if fence.strip().lower().startswith(("py", "ipython"))]
        assert len(marked) == len(FENCE.findall(page.read_text())), page


@pytest.mark.parametrize(("page", "kind", "code"), EXAMPLES)
def test_the_example_runs(page: str, kind: str, code: str, clusters: dict[str, LocalCluster], tmp_path: Path) -> None:
    if "def test_" in code:
        _run_tests(code, tmp_path)
        return
    servers = clusters[page]
    code = code.replace("partitions=6, replication=3)", "partitions=6)")  # there is one node
    kafka = re.search(r"^(from|import) (confluent_kafka|aiokafka|kafka)\b", code, re.MULTILINE)
    addresses = servers.kafka_servers if kafka else servers
    code = re.sub(r'"127\.0\.0\.1:\d+[^"]*"', repr(",".join(addresses)), code)
    code = re.sub(r'"http://127\.0\.0\.1:\d+"', repr(f"http://{next(iter(servers))}"), code)
    names: dict[str, object] = {"ottla": ottla}
    if "asyncio.run(" in code and "# until cancelled" in code:
        _start(code, tmp_path)
        return
    if "asyncio.run(" in code or "sync" in kind or kafka:
        exec(compile(code, page, "exec"), names)
        return
    flags = ast.PyCF_ALLOW_TOP_LEVEL_AWAIT
    assert compile(code, page, "exec", flags)
    body = f"async def example(client):\n{textwrap.indent(code, '    ')}"
    exec(compile(body, page, "exec"), names)
    makes = 'create_topic("orders"' in code
    asyncio.run(_run(names["example"], servers, endless="# runs until cancelled" in code, fill=not makes))


def _start(code: str, directory: Path) -> None:
    """Run a program without an end, which must still run after a moment."""
    (directory / "program.py").write_text(code)
    program = subprocess.Popen([sys.executable, "program.py"], cwd=directory, stderr=subprocess.PIPE, text=True)
    try:
        with pytest.raises(subprocess.TimeoutExpired):
            program.wait(STARTED_S)
    finally:
        program.kill()
        _, errors = program.communicate()
    assert not errors


def _run_tests(code: str, directory: Path) -> None:
    """Run tests as a user's project would, without the settings of this one."""
    (directory / "test_example.py").write_text(code)
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", "--rootdir", str(directory), "test_example.py"]
    ended = subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=SECONDS_MAX)
    assert ended.returncode == 0, ended.stdout + ended.stderr


async def _run(example: object, servers: LocalCluster, *, endless: bool, fill: bool) -> None:
    async with ottla.connect(servers) as client:
        if fill:
            async with client.producer() as producer:
                await producer.send("orders", b"last", partition=0)
            await client.admin.set_offsets("audit", {("orders", 0): 0})  # as an example above this one does
        task = asyncio.create_task(example(client))  # type: ignore[operator]
        done, _ = await asyncio.wait([task], timeout=ENDLESS_S if endless else SECONDS_MAX)
        if endless and not done:
            task.cancel()
            await asyncio.wait([task])
            return
        assert done
        task.result()
