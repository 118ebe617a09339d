"""Share sessions belong to connections."""

from types import SimpleNamespace

import pytest

from ottla.broker.errors import ApiError
from ottla.broker.kafka.request_context import FIRST, ShareSessions

NAME = ("workers", "member")


def test_the_late_end_of_an_old_connection_does_not_end_the_new_session() -> None:
    sessions = ShareSessions()
    old, new = SimpleNamespace(share_sessions={}), SimpleNamespace(share_sessions={})
    sessions.open(old, NAME)
    session = sessions.open(new, NAME)
    assert [name for name, _ in sessions.drop(old)] == [NAME]
    assert sessions.use(new, NAME, FIRST + 1) is session
    with pytest.raises(ApiError):
        sessions.use(old, NAME, FIRST + 1)
