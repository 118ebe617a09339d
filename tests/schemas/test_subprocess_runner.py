"""Large schemas are checked in another process, so that they delay no other request."""

import json

import pytest

from ottla.schemas import subprocess_runner
from ottla.schemas.compatibility import CompatibilityResult
from ottla.schemas.jobs import Compare, Normalize, RegisteredSchema
from ottla.schemas.model import InvalidSchema, SchemaText, StoredSchema
from ottla.schemas.subprocess_runner import run_here_or_in_subprocess

pytestmark = pytest.mark.slow

COUNT = 1_000


@pytest.fixture(autouse=True)
def this_process_does_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(subprocess_runner, "run_job", lambda job: pytest.fail("this process does the job"))


def of_size(kind: str) -> RegisteredSchema:
    properties = {f"property_{number}": {"type": kind} for number in range(COUNT)}
    return RegisteredSchema(
        "JSON", SchemaText(json.dumps({"type": "object", "properties": properties}, separators=(",", ":")))
    )


def test_another_process_gives_the_same_responses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(subprocess_runner, "TIMEOUT_S", 120.0)  # on a busy machine, Python starts slowly
    old, new = of_size("integer"), of_size("string")
    assert run_here_or_in_subprocess(Normalize(old), StoredSchema) == StoredSchema(old.text.schema, old.text.schema)
    found: list[CompatibilityResult] = run_here_or_in_subprocess(
        Compare("FULL", False, new, ((7, old),)), list[CompatibilityResult]
    )
    assert [(each.version, each.reads_old, len(each.breaks)) for each in found] == [
        (7, True, COUNT),
        (7, False, COUNT),
    ]


@pytest.mark.parametrize(
    ("kind", "text"),
    [
        ("AVRO", "[" * (1 << 20)),
        ("JSON", '{"not":' * 40_000 + "1" + "}" * 40_000),
        ("PROTOBUF", "x" * (1 << 20)),
        ("PROTOBUF", "message A {" * 90_000),
    ],
)
def test_a_megabyte_of_nonsense_is_refused(kind: str, text: str) -> None:
    with pytest.raises(InvalidSchema, match=r"\w"):
        run_here_or_in_subprocess(Normalize(RegisteredSchema(kind, SchemaText(text))), StoredSchema)


def test_what_takes_too_long_is_given_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(subprocess_runner, "TIMEOUT_S", 0.001)
    with pytest.raises(InvalidSchema, match="could not be checked within"):
        run_here_or_in_subprocess(Normalize(of_size("string")), StoredSchema)
