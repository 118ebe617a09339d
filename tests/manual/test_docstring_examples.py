"""Runs the examples in the docstrings of the SDK and of Streams."""

import ast
import asyncio
import re
import textwrap

import pytest

import ottla.client
import ottla.client.sync
import ottla.streams
from tools.reference_pages import ROOT

pytestmark = pytest.mark.slow

BLOCKING = ("client/sync.py", "client/blocking/*.py", "client/handler_tests.py")
INPUTS = {"prices": ("tea", 3), "sales": ("tea", 2), "lines": (None, "green tea")}


def examples_in(*patterns: str) -> dict[str, str]:
    """Return the code of each example by its file and its number there."""
    examples = {
        f"{path.relative_to(ROOT)}-{number}": textwrap.dedent(code)
        for pattern in patterns
        for path in sorted(ROOT.glob(pattern))
        for number, code in enumerate(re.findall(r'(?s) Example:\n\n(.*?)"""', path.read_text()))
    }
    assert examples
    return examples


def compiled(name: str, code: str, cluster):
    return compile(code.replace("127.0.0.1:7080", ",".join(cluster)), name, "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)


async def test_the_asyncio_sdk(ottla_cluster):
    blocking = examples_in(*BLOCKING)
    async with asyncio.timeout(120), ottla.client.connect(ottla_cluster) as client:
        await client.producer().send("orders", b"tea")
        for name, code in examples_in("client/**/*.py").items():
            if name not in blocking:
                await eval(compiled(name, code, ottla_cluster), {"ottla": ottla.client, "client": client})


def test_the_blocking_sdk(ottla_cluster):
    with ottla.client.sync.connect(ottla_cluster) as client:
        client.producer().send("orders", b"tea")
        for name, code in examples_in(*BLOCKING).items():
            assert eval(compiled(name, code, ottla_cluster), {"ottla": ottla.client.sync, "client": client}) is None


@pytest.mark.parametrize("code", [pytest.param(code, id=name) for name, code in examples_in("streams/**/*.py").items()])
def test_a_topology_writes_its_output(code):
    app = ottla.streams.App("shop", idle="10s")
    scope = {name: getattr(ottla.streams, name) for name in ottla.streams.__all__} | {"app": app}
    exec(code, scope)
    with scope["app"].test() as world:
        for topic, (key, value) in INPUTS.items():
            if f'("{topic}"' in code:
                world.send(topic, value, key=key)
        world.advance("2h")
        assert world.read(re.search(r'\.to\("(.+?)"', code)[1])
