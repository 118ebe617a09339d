"""The build of the compiled data path, and the choice between the two forms.

The tests that compile use a clone in which only SAMPLE has a .pxd file, since the whole data path takes minutes.
"""

import importlib.metadata
import os
import runpy
import shutil
import subprocess
import sys
import sysconfig
import zipfile
from pathlib import Path

import pytest

from ottla.common import compiled
from tests.conftest import REQUIRE_ALL

ROOT = Path(__file__).parents[2]
PIP = ("-m", "pip", "--disable-pip-version-check")
WHEEL = (*PIP, "wheel", "--no-deps", "--no-build-isolation", "--no-index", "--no-cache-dir")
SAMPLE = """\
import struct

from ottla.log.sample_limits import LIMIT

LAYOUT = struct.Struct(">bH2xiq")


def pack(number):
    return LAYOUT.pack(-1, LIMIT, number, -number)


def unpack(data, position):
    return LAYOUT.unpack_from(data, position)
"""
EXTENSION = f"{compiled.DIRECTORY}/{compiled.LIBRARY}"


def inherited() -> dict[str, str]:
    return {name: value for name, value in os.environ.items() if not name.startswith(("OTTLA_", "TESTS_"))}


def python(*arguments, code=0, cwd=None, **variables) -> str:
    command = [sys.executable, "-B", *arguments]
    done = subprocess.run(command, env=inherited() | variables, cwd=cwd, capture_output=True, text=True, timeout=600)
    assert done.returncode == code, done.stdout + done.stderr
    return (done.stderr if code else done.stdout).strip()


def form(site: Path, first: str = "pass", **variables) -> str:
    """Return the suffix of the file from which an installation imports SAMPLE, and the reason."""
    program = f"{first}; import ottla.client.sample as sample, ottla.common.compiled as compiled\n"
    program += "print(sample.__file__[-2:], compiled.WHY_INTERPRETED)"
    return python("-c", program, cwd=site, PYTHONPATH=str(ROOT), **variables)


@pytest.mark.slow
def test_continuous_integration_tests_compiled_nodes() -> None:
    if REQUIRE_ALL:
        assert python("-c", "from ottla.common import compiled; print(compiled.WHY_INTERPRETED)") == "None"


def test_the_build_and_the_tests_use_one_version_of_cython() -> None:
    for name in ("pyproject.toml", "setup.cfg", "tools/constraints.txt"):
        assert f"cython=={importlib.metadata.version('Cython')}" in (ROOT / name).read_text().lower()


# --- the resolver -----------------------------------------------------------------------------------------------------

MODULE = """\
from ottla.log.batch.batch_format import HEADER_SIZE as IMPORTED
from ottla.log.model import Offset
NONE, lower, FLAG, TEXT = -1, 2, True, "text"
COMPUTED = os.cpu_count()
BIG, LITTLE = struct.Struct(">qi"), struct.Struct("<qi")
SIZE = BIG.size + 1
{}
def function(data, default=NONE):
    return {}
"""


@pytest.mark.parametrize(
    ("expression", "resolved"),
    [
        ("NONE ** 2 + SIZE + IMPORTED", "(-1) ** 2 + (13) + (61)"),
        ("'größe', NONE", "'größe', (-1)"),
        ("Offset(BIG.size) * 2", "(12) * 2"),
        ("BIG.unpack_from(data, SIZE)", "unpack_from_qi(data, (13))"),
        ("BIG.pack(\n1, NONE)", "pack_qi(\n1, (-1))"),
        ("lower, FLAG, TEXT, COMPUTED, data.NONE, f'{NONE}', map(Offset, data)", None),
        ("LITTLE.pack(1, 2)", "pack_little_qi(1, 2)"),
        ("BIG.pack(*data), BIG.unpack_from(data, offset=1)", None),
    ],
)
def test_the_resolver_replaces_only_constants_and_keeps_the_lines(tmp_path, expression, resolved) -> None:
    for name in ("tools/compile_data_path.py", "common/compiled.py", "log/model.py", "log/batch/batch_format.py"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        shutil.copy(ROOT / name, tmp_path / name)
    build = runpy.run_path(str(tmp_path / "tools/compile_data_path.py"))
    source = tmp_path / "log" / "module.py"
    source.write_text(MODULE.format('@failpoint("name")', expression), "utf-8")
    resolver = build["Resolver"](source, build["Constants"]().of(source))
    assert resolver.resolved() == MODULE.format("", resolved or expression)


# --- installations ----------------------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def clone(tmp_path_factory) -> Path:
    path = tmp_path_factory.mktemp("compiled") / "clone"
    unwanted = shutil.ignore_patterns(".*", "tests", "docs", "build", "*.egg-info", "__pycache__", "_extensions")
    shutil.copytree(ROOT, path, ignore=unwanted)
    for declaration in path.rglob("*.pxd"):
        if declaration.with_suffix(".py").exists():
            declaration.unlink()
    (path / "client" / "sample.py").write_text(SAMPLE)
    (path / "client" / "sample.pxd").write_text("cpdef bytes pack(long long number)\n")
    (path / "log" / "sample_limits.py").write_text("LIMIT = 65535\n")
    return path


@pytest.fixture(scope="module")
def wheel(clone: Path) -> Path:
    if not shutil.which("cc") or not Path(sysconfig.get_path("include"), "Python.h").exists():
        pytest.skip("a C compiler or Python.h is not installed")
    before = sorted(clone.rglob("*"))
    python(*WHEEL, "-w", clone.parent, clone, XDG_CACHE_HOME=clone.parent / "cache")
    assert sorted(clone.rglob("*")) == before
    return next(clone.parent.glob("*.whl"))


@pytest.fixture
def site(wheel: Path, tmp_path: Path) -> Path:
    with zipfile.ZipFile(wheel) as archive:
        needed = [name for name in archive.namelist() if name.startswith(("ottla/common", "ottla/log", "ottla/client"))]
        archive.extractall(tmp_path, needed)
    return tmp_path


@pytest.mark.nightly
@pytest.mark.slow
def test_a_compiled_wheel_is_installed_and_removed_completely(wheel: Path, tmp_path: Path) -> None:
    assert f"-cp3{sys.version_info.minor}-" in wheel.name
    python("-m", "venv", "--without-pip", tmp_path)
    pip = (*PIP, "--python", tmp_path / "bin" / "python")
    python(*pip, "install", "--no-deps", "--no-compile", wheel)
    [site] = tmp_path.glob("lib/*/site-packages")
    assert form(site) == "so None"
    assert form(site, OTTLA_INTERPRETED="1") == "py OTTLA_INTERPRETED is set"
    python(*pip, "uninstall", "--yes", "ottla")
    assert not list(site.iterdir())


@pytest.mark.nightly
@pytest.mark.slow
def test_without_a_compiler_the_source_distribution_gives_the_interpreted_form(clone: Path, tmp_path: Path) -> None:
    copy = shutil.copytree(clone, tmp_path / "clone")
    python("-c", "from setuptools import build_meta; build_meta.build_sdist('..')", cwd=copy)
    [sdist] = tmp_path.glob("*.tar.gz")
    python(*WHEEL, "-w", tmp_path, sdist, CC=tmp_path / "missing")
    [interpreted] = tmp_path.glob("*.whl")
    shutil.unpack_archive(interpreted, tmp_path, "zip")
    assert form(tmp_path) == "py the build found no working C compiler"
    assert (tmp_path / "ottla" / "log" / "primitives.pxd").exists()


@pytest.mark.slow
def test_a_required_compilation_fails_the_installation(clone: Path, tmp_path: Path) -> None:
    output = python(*WHEEL, "-w", tmp_path, clone, code=1, CC="false", OTTLA_REQUIRE_COMPILED="1")
    assert "no working C compiler" in output


@pytest.fixture
def cache(wheel: Path, tmp_path: Path) -> Path:
    """A copy of what the build of ``wheel`` has left in the user's directory."""
    return shutil.copytree(wheel.parent / "cache" / "ottla" / "build", tmp_path / "cache")


def compiled_again(copy: Path, cache: Path, **variables: str) -> list[str]:
    """Build in a working tree, and return the C files that this needed."""
    python(copy / "tools/compile_data_path.py", OTTLA_BUILD_CACHE=cache, **variables)
    assert (copy / EXTENSION).exists()
    return sorted(file.name for file in (copy / "build" / "data-path" / "ottla").rglob("*.c"))


@pytest.mark.slow
def test_only_what_has_changed_is_compiled_again(clone: Path, cache: Path, tmp_path: Path) -> None:
    copy = shutil.copytree(clone, tmp_path / "clone")
    (copy / "log" / "sample_limits.py").write_text("LIMIT = 1\n")
    assert compiled_again(copy, cache) == ["sample.c"]


@pytest.mark.nightly
@pytest.mark.slow
def test_other_flags_compile_everything_again(clone: Path, cache: Path, tmp_path: Path) -> None:
    copy = shutil.copytree(clone, tmp_path / "clone")
    assert compiled_again(copy, cache, CFLAGS="-O0") == ["_cython_runtime.c", "sample.c"]


@pytest.mark.nightly
@pytest.mark.slow
def test_a_second_installation_compiles_nothing(clone: Path, wheel: Path, tmp_path: Path) -> None:
    cache = wheel.parent / "cache"
    entries = {file: file.stat().st_ino for file in cache.rglob("ottla.*")}
    python("-m", "venv", "--without-pip", tmp_path / "second")
    elsewhere = {"XDG_CACHE_HOME": cache, "PYTHONPATH": sysconfig.get_path("purelib")}
    command = [tmp_path / "second/bin/python", *WHEEL, "-w", tmp_path, shutil.copytree(clone, tmp_path / "clone")]
    subprocess.run(command, env=inherited() | elsewhere, check=True, capture_output=True)
    assert len(entries) == 2
    assert {file: file.stat().st_ino for file in cache.rglob("ottla.*")} == entries
    shutil.unpack_archive(next(tmp_path.glob("*.whl")), tmp_path / "site", "zip")
    assert form(tmp_path / "site") == "so None"


@pytest.mark.nightly
@pytest.mark.slow
def test_a_damaged_entry_is_compiled_again(clone: Path, cache: Path, tmp_path: Path) -> None:
    [entry] = cache.glob("*.sample.*")
    entry.write_bytes(entry.read_bytes()[:-100])
    assert compiled_again(shutil.copytree(clone, tmp_path / "first"), cache) == ["sample.c"]
    assert compiled_again(shutil.copytree(clone, tmp_path / "second"), cache) == []


@pytest.mark.slow
@pytest.mark.usefixtures("wheel")
def test_the_key_covers_the_compiler_its_flags_the_headers_and_the_build(clone: Path, tmp_path: Path) -> None:
    for name in ("tools/compile_data_path.py", "common/compiled.py"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        shutil.copy(clone / name, tmp_path / name)
    compiler, header = tmp_path / "cc", tmp_path / "headers" / "assert.h"
    header.parent.mkdir()

    def key(version: str = "1", **variables: str) -> str:
        compiler.write_text(f'#!/bin/sh\ncase "$*" in *--version) echo {version};; *) exec cc "$@";; esac\n')
        compiler.chmod(0o700)
        program = "import tools.compile_data_path as build; print(build._toolchain(build.ROOT))"
        return python("-c", program, cwd=tmp_path, CC=compiler, CPATH=header.parent, **variables)

    keys = [key(), key("2"), key(CFLAGS="-O1")]
    assert key() == keys[0]
    header.write_text("#include_next <assert.h>\n#define UPDATED 1\n")
    keys.append(key())
    with (tmp_path / "tools/compile_data_path.py").open("a") as build:
        build.write("# edited\n")
    keys.append(key())
    assert len(set(keys)) == len(keys)


@pytest.fixture
def build_cache(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    """The class, for a user whose home directory is ``tmp_path``."""
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("XDG_CACHE_HOME", raising=False)
    monkeypatch.delenv("OTTLA_BUILD_CACHE", raising=False)
    return runpy.run_path(str(ROOT / "tools/compile_data_path.py"))["BuildCache"]


KEY, OTHER_KEY = (f"ottla.log.sample.{digit * 32}" for digit in "01")


@pytest.mark.parametrize("damage", [lambda entry: b"", lambda entry: entry[:-1], lambda entry: entry[:-1] + b"?"])
def test_the_cache_returns_only_what_it_was_given(build_cache, tmp_path: Path, damage) -> None:
    build_cache().put(KEY, b"code")
    assert build_cache().get(KEY) == b"code"
    entry = tmp_path / ".cache" / "ottla" / "build" / KEY
    shutil.copy(entry, entry.with_name(OTHER_KEY))
    entry.write_bytes(damage(entry.read_bytes()))
    assert (build_cache().get(KEY), build_cache().get(OTHER_KEY)) == (None, None)


def test_a_cache_that_cannot_be_written_is_no_error(build_cache, tmp_path: Path, capsys) -> None:
    (tmp_path / ".cache").touch()  # root could write to a read-only directory
    cache = build_cache()
    cache.put(KEY, b"code")
    cache.prune()
    assert cache.get(KEY) is None
    assert "is not cached" in capsys.readouterr().err


def test_the_cache_of_another_user_is_neither_read_nor_written(build_cache, tmp_path: Path, monkeypatch) -> None:
    build_cache().put(KEY, b"code")
    monkeypatch.setattr(os, "geteuid", lambda: tmp_path.stat().st_uid + 1)
    build_cache().put(OTHER_KEY, b"code")
    assert build_cache().get(KEY) is None
    assert [file.name for file in tmp_path.rglob("ottla.*")] == [KEY]


def test_only_unused_entries_are_pruned(build_cache, tmp_path: Path) -> None:
    cache, names = build_cache(), [KEY, OTHER_KEY, "ottla.toml"]
    for name in names:
        cache.put(name, b"code")
    for file in tmp_path.rglob("ottla.*"):
        os.utime(file, (0, 0))
    cache.get(KEY)
    cache.prune()
    assert sorted(file.name for file in tmp_path.rglob("ottla.*")) == [KEY, "ottla.toml"]


@pytest.mark.slow
@pytest.mark.parametrize("name", ["client/sample.py", "client/sample.pxd", "log/sample_limits.py", EXTENSION])
def test_a_changed_file_gives_the_interpreted_form(site: Path, name: str) -> None:
    file = site / "ottla" / name
    file.write_bytes(file.read_bytes()[:-1])
    assert form(site) == f"py {name} has changed since it was compiled"


@pytest.mark.slow
@pytest.mark.parametrize("name", ["client/sample.pxd", EXTENSION])
def test_a_missing_file_gives_the_interpreted_form(site: Path, name: str) -> None:
    (site / "ottla" / name).unlink()
    assert form(site) == f"py {name} is missing or unreadable"


@pytest.mark.slow
def test_foreign_extensions_or_a_partial_manifest_give_the_interpreted_form(site: Path) -> None:
    directory = site / "ottla" / compiled.DIRECTORY
    runtime, manifest = directory / compiled.LIBRARY, directory / compiled.MANIFEST
    checksum = compiled.checksum_of(runtime)
    runtime.write_bytes(b"built for another system")
    manifest.write_text(manifest.read_text().replace(checksum, compiled.checksum_of(runtime)))
    assert form(site).startswith("py its extensions cannot be loaded")
    manifest.write_text(manifest.read_text().splitlines()[0])
    assert form(site) == "py the list of its extensions is incomplete"


@pytest.mark.slow
@pytest.mark.parametrize("kept", ["os", "ottla.common.compiled"])
def test_a_second_import_gives_the_interpreted_form(site: Path, kept: str) -> None:
    first = f"import sys, {kept}; before = set(sys.modules); import ottla.client.sample; "
    first += "[sys.modules.pop(name) for name in set(sys.modules) - before]; vars(ottla).pop('client')"
    assert form(site, first).startswith("py this process has imported Ottla before")


@pytest.mark.slow
def test_the_simulator_is_interpreted_unless_it_is_told_otherwise(site: Path) -> None:
    assert form(site, "import tests.simulation") == "py tests patch it"
    assert form(site, "import ottla.client.sample, tests.simulation") == "so None", "the forms never mix"
    assert form(site, "import tests.chaos", TESTS_COMPILED="1") == "so None"
    assert "make compile" in form(site, "import tests.chaos", code=1, TESTS_COMPILED="1", OTTLA_INTERPRETED="1")


LAYOUT_CASES = """
from ottla.client.sample import pack, unpack
data = bytes(range(230, 250))
calls = [(pack, number) for number in (0, -1, 2**31 - 1, 2**31, -2**31, -2**31 - 1)]
calls += [(unpack, kind(data), at) for kind in (bytes, bytearray, memoryview) for at in range(-22, 22)]
for function, *arguments in calls:
    try:
        print(function(*arguments))
    except Exception as error:
        print(repr(error))
"""


@pytest.mark.slow
def test_compiled_layouts_have_the_results_and_errors_of_struct(site: Path) -> None:
    assert python("-c", LAYOUT_CASES, cwd=site) == python("-c", LAYOUT_CASES, cwd=site, OTTLA_INTERPRETED="1")
