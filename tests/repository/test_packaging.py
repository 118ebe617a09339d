"""The installed package has all files of the tree. One that is missing in setup.cfg would fail only for users."""

import configparser
import importlib.metadata
import shutil
import subprocess
import sys
from pathlib import Path, PurePosixPath

import pytest

ROOT = Path(__file__).parents[2]
DISTRIBUTION = "ottla"


def _listed() -> set[str]:
    config = configparser.ConfigParser()
    config.read(ROOT / "setup.cfg")
    return set(config["options"]["packages"].split())


def _in_tree() -> set[str]:
    top = [path.parent for path in ROOT.glob("*/__init__.py") if path.parent.name != "tests"]
    found = {init.parent for package in top for init in package.rglob("__init__.py")}
    return {".".join(("ottla", *directory.relative_to(ROOT).parts)) for directory in found}


def _installed_files() -> list[PurePosixPath]:
    files = importlib.metadata.files(DISTRIBUTION)
    assert files is not None
    return [PurePosixPath(file) for file in files]


def test_setup_cfg_lists_exactly_the_packages_of_the_tree() -> None:
    assert _listed() == _in_tree()


def test_every_top_level_package_is_mapped_to_its_directory() -> None:
    config = configparser.ConfigParser()
    config.read(ROOT / "setup.cfg")
    mapped = dict(line.split(" = ") for line in config["options"]["package_dir"].strip().splitlines())
    assert set(mapped) == {name for name in _listed() if name.count(".") == 1}
    assert all(f"ottla.{directory}" == name for name, directory in mapped.items())


def test_the_root_is_a_namespace() -> None:
    assert not (ROOT / "__init__.py").exists()
    assert not any(str(file) == "ottla/__init__.py" for file in _installed_files())


def test_every_package_is_marked_as_typed() -> None:
    for name in _listed():
        assert (ROOT.joinpath(*name.split(".")[1:]) / "py.typed").is_file(), name


def test_the_version_is_one() -> None:
    from ottla.client.version import VERSION

    assert importlib.metadata.version(DISTRIBUTION) == VERSION
    assert f"## [{VERSION}]" in (ROOT / "CHANGELOG.md").read_text()


def test_the_installation_holds_exactly_these_packages_and_their_markers() -> None:
    files = _installed_files()
    if any(file.name.startswith("__editable__") for file in files):
        return  # an editable installation lists no modules; the suite tests the wheel's installation
    inside = {file for file in files if file.parts[0] == DISTRIBUTION and "_protoc" not in file.parts}
    assert {".".join(file.parent.parts) for file in inside if file.name == "__init__.py"} == _listed()
    assert {".".join(file.parent.parts) for file in inside if file.name == "py.typed"} == _listed()


def test_the_command_is_installed() -> None:
    commands = importlib.metadata.entry_points(group="console_scripts", name=DISTRIBUTION)
    assert [command.value for command in commands] == ["ottla.cli.main:main"]


@pytest.mark.slow
def test_an_installation_leaves_nothing_in_the_clone_and_takes_no_deleted_module(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("OTTLA_INTERPRETED", "1")  # test_compiled.py has the other form
    pytest.importorskip("setuptools")
    clone, installed = tmp_path / "clone", tmp_path / "installed"
    unwanted = shutil.ignore_patterns(".*", "tests", "docs", "build", "*.egg-info", "__pycache__")
    shutil.copytree(ROOT, clone, ignore=unwanted)
    stale = clone / "build" / "lib" / "ottla" / "log" / "deleted.py"
    stale.parent.mkdir(parents=True)
    stale.touch()
    before = sorted(clone.rglob("*"))
    pip = [sys.executable, "-m", "pip", "--disable-pip-version-check", "install", "--no-deps", "--no-build-isolation"]
    subprocess.run([*pip, "--no-compile", "--target", str(installed), str(clone)], check=True, capture_output=True)
    assert sorted(clone.rglob("*")) == before
    assert (installed / "ottla" / "log" / "model.py").exists()
    assert not (installed / "ottla" / "log" / "deleted.py").exists()
    assert not list(installed.rglob("data_path.so"))
    files = {path.parent.relative_to(installed).as_posix() for path in installed.rglob("*") if path.is_file()}
    assert "ottla" in files, "without a file of its own, uninstalling leaves the directory"


@pytest.mark.slow
def test_an_editable_installation_needs_no_import_hook_and_has_new_files(tmp_path: Path) -> None:
    """Type checkers and editors read the paths in .pth files, and run no code."""
    pytest.importorskip("setuptools")
    clone, installed = tmp_path / "clone", tmp_path / "installed"
    shutil.copytree(ROOT, clone, ignore=shutil.ignore_patterns(".*", "tests", "docs", "build", "__pycache__", "*.so"))
    pip = [sys.executable, "-m", "pip", "--disable-pip-version-check", "install", "--no-deps", "--no-build-isolation"]
    subprocess.run([*pip, "--target", str(installed), "-e", str(clone)], check=True, capture_output=True)
    assert not list(tmp_path.rglob("data_path.so"))
    (clone / "log" / "new.py").touch()
    [path_file] = installed.glob("*.pth")
    assert Path(path_file.read_text().strip(), "ottla", "log", "new.py").is_file()
