"""The settings of a file become texts, and mean the same."""

from pathlib import Path
from typing import Any, Literal

import pytest

from ottla.client import ConfigError
from ottla.connect import Batch, Secret, Sink
from ottla.connect.configuration import read_tables
from ottla.connect.workers.properties import check_properties, checked, properties_of, task_count


class Everything(Sink):
    names: list[str]
    more: dict[str, int]
    size: float = 1
    often: bool = False
    kind: Literal["a", "b"] = "a"
    url: Secret = Secret("")

    async def write(self, batch: Batch) -> None:
        """Store nothing."""


HERE = f"{__name__}:Everything"
FILE = f"""
[all]
use = "{HERE}"
topics = ["t", "u"]
tasks.max = 3
memory.max = "1 GiB"
names = ["a, b", "[c]"]
more = {{ x = 1 }}
size = 2.5
often = true
kind = "b"
url = "http://${{env:HOME}}/"
"""


@pytest.fixture
def properties(tmp_path: Path) -> dict[str, str]:
    """Return the properties that workers store for the file."""
    (tmp_path / "all.toml").write_text(FILE)
    return properties_of("all", read_tables(tmp_path / "all.toml")["all"])


def test_settings_of_a_file_keep_their_meaning_as_texts(
    properties: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ottla.connect.secrets._known", set())  # or later tests find the word masked
    monkeypatch.setenv("HOME", "there")
    assert all(isinstance(value, str) for value in properties.values())
    assert (task_count(properties), properties["memory.max"]) == (3, "1 GiB")
    found = checked("all", properties)
    assert found.topics == ["t", "u"]
    made: Any = found.make()
    assert (made.names, made.more, made.size, made.often, made.kind) == (["a, b", "[c]"], {"x": 1}, 2.5, True, "b")
    assert made.url.reveal() == "http://there/"


@pytest.mark.parametrize(
    ("changed", "said"),
    [
        ({"tasks.max": "many"}, "tasks.max is 'many'"),
        ({"name": "other"}, "the setting name is 'other', and not all"),
        ({"value.converter": "io.confluent.connect.avro.AvroConverter"}, "there is no value.converter io.confluent"),
        ({"memory.max": "much"}, "memory.max is 'much'"),
        ({"kind": "c"}, "kind is 'c'"),
        ({"nams": "x"}, "has no setting nams"),
        ({"url": "http://me:word@there"}, "url contains a secret"),
    ],
)
def test_mistakes_are_named(properties: dict[str, str], changed: dict[str, str], said: str) -> None:
    with pytest.raises(ConfigError, match=said.replace("[", r"\[")):
        check_properties("all", properties | changed)


def test_a_connector_of_another_environment_is_not_imported_here(properties: dict[str, str]) -> None:
    elsewhere = {"python": "/venvs/x/bin/python", "connector.class": "elsewhere:Sink"}
    check_properties("all", properties | elsewhere)
    with pytest.raises(ConfigError, match="url contains a secret"):
        check_properties("all", properties | elsewhere | {"url": "http://me:word@there"})
