"""`ottla health -w` waits for a node that does not accept TLS or logins yet."""

from unittest.mock import Mock

import pytest

from ottla.cli.cluster import health, http_probe
from ottla.cli.main import run
from ottla.client.errors import ConnectFailed, OttlaError
from ottla.common.reasons import ErrorInfo, Reason

pytestmark = pytest.mark.slow

WAIT = ["-w", "--exit-when-healthy"]


@pytest.mark.parametrize(
    ("reason", "flags", "succeeds"),
    [(Reason.TLS_UNAVAILABLE, WAIT, True), (Reason.TLS_UNAVAILABLE, [], False), (Reason.UNTRUSTED_CA, WAIT, False)],
)
def test_only_missing_tls_is_awaited(
    reason: Reason, flags: list[str], succeeds: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    answers = [
        ConnectFailed([("a:7080", OttlaError("any words", info=ErrorInfo(reason)))]),
        {"healthy": True, "nodes": []},
    ]
    monkeypatch.setattr(health, "observe", Mock(side_effect=answers))
    assert (run(["health", "-o", "json", *flags]) == 0) == succeeds


def test_no_login_is_tried_before_the_node_knows_its_users(monkeypatch: pytest.MonkeyPatch) -> None:
    answers = [(401, b""), (200, b'{"status": "live", "state": "recovering"}')]
    monkeypatch.setattr(http_probe, "get", Mock(side_effect=answers))
    assert http_probe.describe("127.0.0.1", 1) == {"state": "recovering"}
