import pytest

from ottla.broker.http.rest import search


@pytest.fixture(autouse=True)
def _whole_searches(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a search end by its limit or at the start of the topic, also on a busy machine."""
    monkeypatch.setattr(search, "TIME_S", 1e3)
    monkeypatch.setattr(search, "KEY_TIMEOUT_S", 60.0)
    monkeypatch.setattr(search, "LEADER_S", 60.0)
