"""`ottla connect new` writes connectors that pass their own tests."""

import importlib
import sys
from pathlib import Path

import pytest

from ottla.cli.main import run
from ottla.connect.configuration import read_file

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("options", [[], ["--sink"]])
def test_a_new_connector_passes_its_test(options: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [str(tmp_path), *sys.path])
    name = f"weather{len(options)}"
    assert run(["connect", "new", name, *options]) == 0
    getattr(importlib.import_module(f"test_{name}"), f"test_{name}")(tmp_path)
    assert [each.name for each in read_file(tmp_path / f"{name}.toml")] == [name]
    assert run(["connect", "new", name]) == 1
    assert run(["connect", "new", "no name"]) == 1
