import pytest

from ottla.log.directory import manager


@pytest.fixture
def rare_syncs(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a power loss take records that a mirror has copied long before."""
    monkeypatch.setattr(manager, "FLUSH_SECONDS", 10_000.0)
