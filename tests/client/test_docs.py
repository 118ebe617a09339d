"""Every Python example of the README and of docs/ runs, against a real node."""

import ast
import asyncio
import re
import subprocess
import sys
import textwrap
from pathlib import Path
from typing import Any

import pytest

import ottla.client as ottla
from ottla.client.testing import LocalCluster, cluster

ROOT = Path(__file__).parents[2]
PAGES = [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))]
FENCE = re.compile(r"^```(python[^\n]*)\n(.*?)^```", re.MULTILINE | re.DOTALL)
EXAMPLES = {page.relative_to(ROOT).as_posix(): FENCE.findall(page.read_text()) for page in PAGES}
FILE = "python file"
"""The fence of a part of a program in examples/, which has tests of its own."""
TESTS = [
    pytest.param(code, id=f"{Path(page).stem}-{number}")
    for page, examples in EXAMPLES.items()
    for number, (kind, code) in enumerate(examples, 1)
    if "def test_" in code and "=" not in kind  # tests/manual has the blocks with options
]
PROGRAMS = {
    page: programs
    for page, examples in EXAMPLES.items()
    if (
        programs := [
            (kind, code) for kind, code in examples if "def test_" not in code and kind != FILE and "=" not in kind
        ]
    )
}
FOLLOWED = re.compile(r"ottla streams run .*\n?.*ottla consume (\S+) -f")
ENDLESS_S = 0.5
"""The time for which an endless example is watched."""
STARTED_S = 3
SECONDS_MAX = 60


def test_no_example_is_passed_over() -> None:
    assert set(PROGRAMS) >= {"README.md", "docs/guides/python.md"}
    for page in PAGES:
        fences = re.findall(r"^ *`{3,}(.*)", page.read_text(), re.MULTILINE)
        marked = [fence for fence in fences if fence.strip().lower().startswith(("py", "ipython"))]
        assert len(marked) == len(FENCE.findall(page.read_text())), page


def test_files_are_quoted_from_the_examples() -> None:
    sources = [path.read_text() for path in (ROOT / "examples").rglob("*.py")]
    quoted = [code for examples in EXAMPLES.values() for kind, code in examples if kind.startswith(FILE)]
    assert len(quoted) >= 5
    for code in quoted:
        assert any(code in source for source in sources), code


@pytest.mark.slow
@pytest.mark.parametrize("code", TESTS)
def test_the_example_passes(code: str, tmp_path: Path) -> None:
    _run_tests(code, tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize("page", [page for page in PROGRAMS if page != "README.md"])
def test_the_page_runs_after_the_readme(page: str, tmp_path: Path) -> None:
    """The cluster has only the topics, records and offsets that the examples before have made."""
    with cluster(kafka=True) as servers:
        for name in ("README.md", page):
            for kind, code in PROGRAMS[name]:
                _run_example(name, kind, code, servers, tmp_path)


def test_followed_outputs_of_applications_are_created_first() -> None:
    """``ottla consume`` fails for a topic that does not exist, and an application creates it only with a result."""
    texts = [page.read_text() for page in (*PAGES, ROOT / "examples/README.md")]
    followed = [found for text in texts for found in FOLLOWED.finditer(text)]
    assert len(followed) >= 2
    for found in followed:
        assert f"ottla topic create {found[1]}" in found.string[: found.start()]


def _run_example(page: str, kind: str, code: str, servers: LocalCluster, directory: Path) -> None:
    code = code.replace("partitions=6, replication=3)", "partitions=6)")  # there is one node
    kafka = re.search(r"^(from|import) (confluent_kafka|aiokafka|kafka)\b", code, re.MULTILINE)
    addresses = servers.kafka_servers if kafka else servers
    code = re.sub(r'"127\.0\.0\.1:\d+[^"]*"', repr(",".join(addresses)), code)
    code = re.sub(r'"http://127\.0\.0\.1:\d+"', repr(f"http://{next(iter(servers))}"), code)
    names: dict[str, object] = {"ottla": ottla}
    if "asyncio.run(" in code and "# until cancelled" in code:
        _start(code, directory)
        return
    if "asyncio.run(" in code or "sync" in kind or kafka:
        exec(compile(code, page, "exec"), names)
        return
    flags = ast.PyCF_ALLOW_TOP_LEVEL_AWAIT
    assert compile(code, page, "exec", flags)
    body = f"async def example(client):\n{textwrap.indent(code, '    ')}"
    exec(compile(body, page, "exec"), names)
    asyncio.run(_run(code, names, servers))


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


async def _run(code: str, names: dict[str, Any], servers: LocalCluster) -> None:
    """Run an example to its end. An endless one runs until it has printed and committed, if it does so."""
    printed: list[object] = []
    names["print"] = lambda *values: printed.append(values)
    async with ottla.connect(servers) as client, asyncio.timeout(SECONDS_MAX):
        task = asyncio.create_task(names["example"](client))
        if "# runs until cancelled" not in code:
            await task
            return
        while not (await asyncio.wait([task], timeout=ENDLESS_S))[0]:
            if (printed or "print(" not in code) and await _has_committed(code, client):
                task.cancel()
                await asyncio.wait([task])
                return
        task.result()


async def _has_committed(code: str, client: ottla.Client) -> bool:
    found = re.search(r'group="(\w+)".*consumer\.commit\(', code, re.DOTALL)
    if found is None:
        return True
    return any(each.committed is not None for each in (await client.admin.describe_group(found[1])).partitions)
