"""A node that starts on a full disk reports it, or waits for space."""

import errno
import os
from pathlib import Path

import pytest

from ottla.broker.main import run_node
from ottla.broker.node import Node
from ottla.broker.server import registration
from ottla.broker.server.startup import NodeStopped
from ottla.broker.settings import Settings
from ottla.log.environment import storage

pytestmark = pytest.mark.slow

pwrite = os.pwrite


def fill(monkeypatch: pytest.MonkeyPatch, file: str, times: int) -> list[str]:
    """Refuse the next writes to files whose name begins so. Returns the refused ones."""
    refused: list[str] = []

    def write(descriptor: int, data: bytes, offset: int) -> int:
        name = os.readlink(f"/proc/self/fd/{descriptor}").rpartition("/")[2]
        if name.startswith(file) and len(refused) < times:
            refused.append(name)
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return pwrite(descriptor, data, offset)

    monkeypatch.setattr(storage.os, "pwrite", write)
    return refused


def settings(directory: Path) -> Settings:
    return Settings(data=str(directory / "n1"), http="127.0.0.1:0", kafka="off")


def test_a_full_disk_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    fill(monkeypatch, "", 1_000)
    with pytest.raises(NodeStopped, match="No space left on device") as raised:
        run_node(settings(tmp_path), version="test")
    assert raised.value.code == "OTTLA-DATA-UNUSABLE"
    assert "Free some space" in (raised.value.hint or "")


async def test_a_node_of_a_cluster_waits_for_space(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(registration, "FULL_PAUSE_S", 0.01)
    refused = fill(monkeypatch, "run", 3)
    node = Node(settings(tmp_path), version="test")
    try:
        await node.start()
        assert len(refused) == 3
        assert node.state == "ready"
    finally:
        await node.stop()
