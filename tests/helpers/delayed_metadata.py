"""``pytest --delay-metadata`` runs the tests that start several nodes, with one node that learns metadata late.

The quorum's leader delays its entries, and with them the commit index, to the follower with the highest id. A request
that relies on that node knowing a recent change then fails in most runs, instead of once in a thousand.

The delay applies to the nodes of ``ottla.client.testing.cluster`` and to those that processes/nursery.py forks. The
simulator has delays of its own.
"""

import ast
import asyncio
import inspect
import os
import textwrap
from collections import deque
from collections.abc import Iterator
from functools import cache

import pytest

TESTS = os.path.dirname(os.path.dirname(__file__)) + os.sep
DELAY_S = 0.1
"""Far more than a client needs for its next request, and far less than an election timeout."""
VARIABLE = "TESTS_DELAY_METADATA"
"""Set for the process that forks nodes."""
DEFAULT_SIZES = {
    "ottla.client.testing.cluster": 1,
    "ottla.client.testing.LocalCluster": 1,
    "tests.processes.harness.Cluster": 3,
}


def delaying(deliver):
    """Wrap ``RaftTransport.deliver``. Messages keep their order, and are lost with their connection, as Raft needs."""
    from ottla.raft.consensus.codec import AppendEntries

    def delayed(transport, node, message):
        link = transport._links.get(node.id)
        if link is None or not link.up:
            return False
        held = vars(link).setdefault("held", deque())
        if not held and not (isinstance(message, AppendEntries) and node.id == max(transport._links)):
            return deliver(transport, node, message)

        def release():
            stream, oldest = held.popleft()
            if link._stream is stream and link.up:
                link.put(oldest)

        held.append((link._stream, message))
        asyncio.get_running_loop().call_later(DELAY_S, release)
        return True

    return delayed


def install() -> None:
    """Delay metadata in all nodes of this process."""
    from ottla.raft.consensus.transport import RaftTransport

    RaftTransport.deliver = delaying(RaftTransport.deliver)


# --- selection --------------------------------------------------------------------------------------------------------


def starts_several_nodes(item: pytest.Function) -> bool:
    """Judge by the source of the test, of its fixtures, and of the helpers that they name."""
    marker = item.get_closest_marker("ottla_cluster")
    if marker is not None and marker.kwargs.get("nodes", next(iter(marker.args), 1)) != 1:
        return True
    fixtures = [each.func for definitions in item._fixtureinfo.name2fixturedefs.values() for each in definitions]
    return any(map(_reaches_a_cluster, map(inspect.unwrap, (item.function, *fixtures))))


@cache
def _reaches_a_cluster(start: object) -> bool:
    seen, unvisited = set(), [start]
    while unvisited:
        if (each := unvisited.pop()) not in seen and _is_in_the_tests(each):
            seen.add(each)
            has_cluster, helpers = _inspect(each)
            if has_cluster:
                return True
            unvisited += helpers
    return False


@cache
def _inspect(definition: object) -> tuple[bool, list[object]]:
    """Return whether a function or class creates a cluster of several nodes, and the definitions that it names."""
    names = vars(inspect.getmodule(definition))
    functions = vars(definition).values() if inspect.isclass(definition) else [definition]
    used = {name for each in functions if inspect.isfunction(each) for name in _names(inspect.unwrap(each).__code__)}
    named = [inspect.unwrap(names[name]) for name in used if _is_definition(names.get(name))]
    helpers = [each for each in (*named, *getattr(definition, "__bases__", ())) if _name(each) not in DEFAULT_SIZES]
    if all(_name(each) not in DEFAULT_SIZES for each in named):
        return False, helpers
    tree = ast.parse("if True:\n" + textwrap.indent(inspect.getsource(definition), " "))
    calls = (node for node in ast.walk(tree) if isinstance(node, ast.Call) and isinstance(node.func, ast.Name))
    return any(_has_several_nodes(call, _name(names.get(call.func.id))) for call in calls), helpers


def _has_several_nodes(call: ast.Call, name: str) -> bool:
    """A size that is not a literal counts as several."""
    if name not in DEFAULT_SIZES:
        return False
    position = 1 if name.startswith("tests.") else 0  # after the directory
    sizes = [*call.args[position:][:1], *(each.value for each in call.keywords if each.arg in ("nodes", "size"))]
    return (getattr(sizes[0], "value", None) if sizes else DEFAULT_SIZES[name]) != 1


def _names(code) -> Iterator[str]:
    yield from code.co_names
    for constant in filter(inspect.iscode, code.co_consts):
        yield from _names(constant)


def _is_definition(value: object) -> bool:
    return inspect.isfunction(value) or inspect.isclass(value)


def _is_in_the_tests(definition: object) -> bool:
    path = getattr(inspect.getmodule(definition), "__file__", None)
    return _is_definition(definition) and path is not None and path.startswith(TESTS)


def _name(value: object) -> str:
    return f"{value.__module__}.{value.__qualname__}" if _is_definition(value) else ""


# --- hooks ------------------------------------------------------------------------------------------------------------


def pytest_addoption(parser: pytest.Parser) -> None:
    text = "run only the tests that start several nodes, and let one node learn metadata late"
    parser.addoption("--delay-metadata", action="store_true", help=text)


def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("delay_metadata"):
        os.environ[VARIABLE] = "1"
        install()


@pytest.hookimpl(trylast=True)  # tiers count the cases of a test, so they are assigned first
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Function]) -> None:
    if config.getoption("delay_metadata"):
        chosen = {item: starts_several_nodes(item) for item in items}
        config.hook.pytest_deselected(items=[item for item in items if not chosen[item]])
        items[:] = filter(chosen.get, items)
