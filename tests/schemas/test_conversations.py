"""Our registry answers like other registries, whose answers were recorded or reported."""

import json
from pathlib import Path

import pytest

from ottla.client.testing import LocalCluster

from .replay import FILES, differences


@pytest.mark.parametrize("file", FILES, ids=lambda file: file.stem)
def test_the_responses_are_those_of_the_conversation(servers: LocalCluster, file: Path) -> None:
    assert differences(f"http://{next(iter(servers))}", file) == []
    assert json.loads(file.read_text())["sources"]


def test_another_response_is_noticed(servers: LocalCluster, tmp_path: Path) -> None:
    file, url = tmp_path / "wrong.json", f"http://{next(iter(servers))}"
    requests = [
        {"send": "GET /schemas/types", "answer": ["JSON", "PROTOBUF", "<kind>"]},
        {"send": "GET /schemas/types", "answer": ["<kind>", "PROTOBUF", "AVRO"]},
        {"send": "GET /subjects/<run>/versions", "answer": []},
    ]
    file.write_text(json.dumps({"requests": requests}))
    first, second = differences(url, file)
    assert first.endswith('expected 200 ["AVRO", "PROTOBUF", "AVRO"], got 200 ["JSON", "PROTOBUF", "AVRO"]')
    assert "expected 200 [], got 404" in second
