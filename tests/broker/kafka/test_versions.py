"""Every advertised version has a handler, and the right encoding."""

import ast
import re
import sys
from dataclasses import fields, is_dataclass
from pathlib import Path
from typing import get_args

import pytest
from kio.index import load_response_schema

from ottla.broker import kafka
from ottla.broker.kafka.codec import requests, responses
from ottla.broker.kafka.router import _handlers
from ottla.broker.kafka.versions import OF_LOGINS, SUPPORTED_VERSIONS, ApiKey, is_flexible

from .kio_bytes import every_version, request_class

BY_HAND = {ApiKey.PRODUCE, ApiKey.FETCH, ApiKey.METADATA, ApiKey.API_VERSIONS, *OF_LOGINS}


@pytest.mark.parametrize(("key", "version"), every_version())
def test_flexible_encodings_begin_at_the_versions_in_the_schemas(key: ApiKey, version: int) -> None:
    assert is_flexible(key, version) == request_class(key, version).__flexible__


def test_everything_advertised_has_a_handler_and_nothing_else() -> None:
    assert set(_handlers()) | BY_HAND == set(SUPPORTED_VERSIONS)
    assert not set(_handlers()) & BY_HAND


@pytest.mark.parametrize("key", sorted(set(SUPPORTED_VERSIONS) - BY_HAND), ids=lambda key: key.name)
def test_the_types_of_a_handler_match_the_supported_versions(key: ApiKey) -> None:
    oldest, newest, _ = SUPPORTED_VERSIONS[key]
    name = request_class(key, newest).__name__.removesuffix("Request")
    classes = get_args(getattr(requests, name)) or (getattr(requests, name),)
    assert classes[-1] is request_class(key, newest)
    assert {each.name for each in fields(classes[0])} == {each.name for each in fields(request_class(key, oldest))}
    schemas = [load_response_schema(key, version) for version in range(oldest, newest + 1)]
    names = {each.name for schema in schemas for each in fields(schema)} - {"throttle_time"}
    assert set(getattr(responses, name).__annotations__) == names


def test_fields_that_are_read_by_name_exist() -> None:
    """mypy does not check the names in ``field`` and ``hasattr``, and a wrong one would silently get the default."""
    classes = [option for alias in vars(requests).values() for option in get_args(alias) or (alias,)]
    modules = {sys.modules[each.__module__] for each in classes if is_dataclass(each)}
    known = {each.name for module in modules for c in vars(module).values() if is_dataclass(c) for each in fields(c)}
    root = Path(kafka.__file__).parent
    read = {
        node.args[1].value
        for path in (*root.glob("apis/*.py"), root / "authorization.py")
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.Call) and getattr(node.func, "id", "") in ("field", "hasattr")
    }
    assert "group_instance_id" in read
    assert read <= known


def test_the_documentation_lists_what_is_served() -> None:
    text = (Path(__file__).parents[3] / "docs/reference/kafka.md").read_text()
    reported = {
        (name.lower(), int(oldest), int(newest or oldest))
        for name, oldest, newest in re.findall(r"\| (\w+) \| (\d+)(?:-(\d+))? (?=\|)", text)
    }
    assert reported == {
        (key.name.replace("_", "").lower(), v.oldest, v.newest) for key, v in SUPPORTED_VERSIONS.items()
    }
