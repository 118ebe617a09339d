"""Other users of the machine can read no new file of a node or of a backup, whatever the umask."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from ottla.cli.main import run
from ottla.client import sync
from tests.helpers.inside_node import one_node


@pytest.fixture(autouse=True)
def open_umask() -> Iterator[None]:
    before = os.umask(0)
    yield
    os.umask(before)


def exposed(directory: Path) -> list[Path]:
    return [path for path in (directory, *directory.rglob("*")) if path.stat().st_mode & 0o077]


def test_data_and_backups_are_private(tmp_path: Path) -> None:
    with one_node() as running, sync.connect(running.servers) as client:
        with client.producer() as producer:
            producer.send("orders", b"tea")
        assert run(["backup", "create", str(tmp_path / "backup"), "--servers", running.servers.servers[0]]) == 0
        data = Path(running._node.settings.data)
        assert list(data.rglob("orders-*/*.log"))
        assert exposed(data) == []
    assert len(list((tmp_path / "backup").rglob("*"))) > 3
    assert exposed(tmp_path / "backup") == []
