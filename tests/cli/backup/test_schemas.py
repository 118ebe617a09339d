"""A backup has the schema registry, so that restored records can be decoded."""

from pathlib import Path

import pytest

from ottla.cli.main import run
from ottla.client.testing import LocalCluster, cluster
from tests.schemas.test_registry import add, ask, schema


def test_schemas_keep_their_ids(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    def backup(servers: LocalCluster, *words: str, code: int = 0) -> str:
        assert run(["backup", words[0], str(tmp_path / "b"), *words[1:], "--servers", ",".join(servers)]) == code
        return "".join(capfd.readouterr())

    with cluster() as old:
        for number in range(3):
            add(old, "orders-value", schema(doc=str(number)))
        backup(old, "create")
    with cluster() as new:
        backup(new, "restore")
        assert ask(new, "GET", "/subjects/orders-value/versions") == [1, 2, 3]
        assert '"doc":"1"' in ask(new, "GET", "/schemas/ids/2")["schema"]
        assert add(new, "orders-value", schema(doc="new"))["id"] == 4
    with cluster() as other:
        add(other, "a", schema())
        assert "because this cluster has schemas of its own" in backup(other, "restore", code=1)
