import pytest

from ottla.log.directory import flusher


@pytest.fixture
def rare_syncs(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a power loss take records that a mirror has copied long before."""
    monkeypatch.setattr(flusher, "FLUSH_SECONDS", 10_000.0)
