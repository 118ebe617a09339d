"""The conventions for contributors: no import cycles, and the layout and the helpers of the tests."""

import ast
import re
from graphlib import TopologicalSorter
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]
PACKAGES = sorted(path.parent.name for path in ROOT.glob("*/py.typed"))


def imports_of(name, tree, is_package):
    """Yield the full name of everything that a module imports from Ottla, also in functions and for type checkers."""
    package = name.split(".") if is_package else name.split(".")[:-1]
    if name.startswith("ottla.streams.dsl."):  # its classes return each other, so their annotations form cycles
        tree.body = [node for node in tree.body if not ast.unparse(node).startswith("if TYPE_CHECKING:")]
    for node in ast.walk(tree):
        if isinstance(node, ast.ImportFrom):
            parent = package[: len(package) - node.level + 1] if node.level else []
            yield from (".".join([*parent, *filter(None, [node.module]), each.name]) for each in node.names)


def test_the_source_has_no_import_cycle():
    imports = {}
    for path in (path.relative_to(ROOT) for package in PACKAGES for path in (ROOT / package).rglob("*.py")):
        tree = ast.parse((ROOT / path).read_bytes())
        name = ".".join(["ottla", *path.with_suffix("").parts]).removesuffix(".__init__")
        imports[name] = set(imports_of(name, tree, path.stem == "__init__"))
    graph = {
        name: {each if each in imports else each.rpartition(".")[0] for each in found} & imports.keys()
        for name, found in imports.items()
    }
    graph["ottla.client.testing"] = set()  # it starts nodes, whose HTTP handlers use the SDK
    TopologicalSorter(graph).prepare()


@pytest.mark.parametrize("page", sorted(str(path.relative_to(ROOT)) for path in ROOT.glob("docs/**/*.md")))
def test_the_modules_that_a_page_names_exist(page):
    named = re.findall(rf"`((?:{'|'.join(PACKAGES)})/[a-z_0-9/]*)(?:\.py)?`", (ROOT / page).read_text())
    assert [path for path in named if not (ROOT / path).exists() and not (ROOT / f"{path}.py").exists()] == []


def test_the_folders_of_the_tests_follow_the_packages():
    folders = {path.parent.relative_to(ROOT / "tests") for path in (ROOT / "tests").rglob("test_*.py")}
    others = {
        str(folder) for folder in folders if set(folder.parts[:1]) & set(PACKAGES) and not (ROOT / folder).is_dir()
    }
    # Each of these has a harness of its own.
    assert others <= {
        "connect/contract",
        "connect/debezium",
        "streams/differential",
        "streams/differential/versions",
        "wire/both_loops",
    }


def test_nodes_start_no_module_of_the_command_line():
    """The layer check sees imports, but not the arguments of a process."""
    sources = [path for package in ("broker", "backup") for path in (ROOT / package).rglob("*.py")]
    assert [path for path in sources if re.search(r"ottla\.cli\b", path.read_text())] == []


def modules_of_the_tests(pattern):
    """Yield the path and the tree of each module that matches. The programs of released commits are never edited."""
    for path in sorted((ROOT / "tests").rglob("*.py")):
        if not path.match("released/*/*") and re.search(pattern, source := path.read_text()):
            yield path.relative_to(ROOT), ast.parse(source)


def imported_test_files(path, tree):
    names = set(imports_of(".".join(path.with_suffix("").parts), tree, is_package=False))
    names |= {each.name for node in ast.walk(tree) if isinstance(node, ast.Import) for each in node.names}
    return sorted(name for name in names if re.match(r"tests\.(.*\.)?test_", name))


def test_no_module_imports_a_test_file():
    """Move what test files share into a helper module."""
    candidates = modules_of_the_tests(r"(?m)^ *(from|import) .*\btest_|^ +test_\w+( as \w+)?,$")
    assert {str(path): names for path, tree in candidates if (names := imported_test_files(path, tree))} == {}


@pytest.mark.parametrize(
    "line", ["from .test_a import b", "from . import test_a", "from tests.log.test_a import b", "import tests.test_a"]
)
def test_each_form_of_importing_a_test_file_is_found(line):
    assert imported_test_files(Path("tests/log/test_b.py"), ast.parse(line))


IN_VIRTUAL_TIME = ("tests/simulation/", "tests/chaos/workloads/", "tests/raft/kept_voters.py")
"""Their pauses are part of the history that a seed repeats."""
POLLING_LOOPS = {
    "tests/helpers/polling.py: until",
    "tests/helpers/polling.py: wait_until",
    # These produce load between the calls.
    "tests/benchmarks/bench_cluster.py: latencies",
    "tests/chaos/lasting/probes.py: _repeat",
    "tests/connect/connectors/parquet/test_parquet_faults.py: produce_until",
    "tests/processes/crowd.py: write_until",
}


def polling_helpers(tree):
    """Yield the functions that call one of their parameters in a loop that sleeps."""
    for function in ast.walk(tree):
        if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef) and not function.name.startswith("test_"):
            parameters = {each.arg for each in function.args.args}
            for loop in (node for node in ast.walk(function) if isinstance(node, ast.While | ast.For)):
                calls = [node for node in ast.walk(loop) if isinstance(node, ast.Call)]
                sleeps = any(ast.unparse(call.func).endswith("sleep") for call in calls)
                if sleeps and any(getattr(call.func, "id", None) in parameters and not call.args for call in calls):
                    yield function.name


def test_there_is_one_polling_helper():
    """Use ``until`` or ``wait_until`` of tests/helpers/polling.py."""
    found = {f"{path}: {name}" for path, tree in modules_of_the_tests(r"sleep\(") for name in polling_helpers(tree)}
    assert {each for each in found if not each.startswith(IN_VIRTUAL_TIME)} == POLLING_LOOPS
