"""Python classes in place of files with schemas, and schemas as Python classes."""

import json
import sys

import pytest

from ottla.cli.main import run
from ottla.cli.schemas.schema_files import as_python
from ottla.client.testing import cluster

MODELS = """
from dataclasses import dataclass

@dataclass
class Order:
    number: int

@dataclass
class Wider(Order):
    price: float

@dataclass
class Odd:
    number: complex
"""


@pytest.fixture
def models(tmp_path, monkeypatch):
    (tmp_path / "shop_models.py").write_text(MODELS)
    monkeypatch.chdir(tmp_path)
    monkeypatch.delitem(sys.modules, "shop_models", raising=False)
    return tmp_path


def test_a_class_is_checked_as_a_file_is(models, capsys):
    (models / "old.avsc").write_text('{"type":"record","name":"Wider","fields":[{"name":"number","type":"long"}]}')
    assert run(["schema", "check", "old.avsc", "shop_models:Wider"]) == 1
    assert "Wider.price is new and has no default" in capsys.readouterr().out
    for wrong, reason in (
        ("shop_models:Nothing", "cannot be imported"),
        ("no_such_module:Order", "cannot be imported"),
        ("shop_models:Odd", "Odd.number is of the type complex"),
    ):
        assert run(["schema", "check", "old.avsc", wrong]) == 2
        assert reason in capsys.readouterr().err


def test_versions_are_listed_and_compared(models, capsys):
    with cluster() as running:
        where = ["--servers", *running]
        assert run(["schema", "add", "orders-value", "shop_models:Order", *where]) == 0
        assert run(["schema", "add", "bills-value", "shop_models:Order", *where]) == 0
        assert run(["schema", "set", "orders-value", "compatibility=NONE", *where]) == 0
        assert run(["schema", "add", "orders-value", "shop_models:Wider", *where]) == 0
        capsys.readouterr()
        assert run(["schema", "ls", "ord*", "-o", "json", *where]) == 0
        assert [each["subject"] for each in json.loads(capsys.readouterr().out)] == ["orders-value"]
        assert run(["schema", "show", "orders-value", "--diff", "1", *where]) == 0
        assert '+      "name": "price",' in capsys.readouterr().out.splitlines()
        assert run(["schema", "show", "orders-value", "--python", *where]) == 0
        assert "class Wider:\n    number: int\n    price: float\n" in capsys.readouterr().out
        assert run(["schema", "rm", "bills-value", "--yes", *where]) == 0
        capsys.readouterr()
        assert run(["schema", "ls", "--deleted", "-o", "json", *where]) == 0
        assert len(json.loads(capsys.readouterr().out)) == 2


def test_a_schema_becomes_the_classes_that_it_came_from():
    from ottla.client.schemas.avro_types import record_schema
    from tests.schemas.record_classes import Everything, Order

    for kind in (Order, Everything):
        schema, made = record_schema(kind, kind.__name__), {}
        exec(as_python(json.dumps(schema)), made)
        assert record_schema(made[kind.__name__], kind.__name__) == schema
