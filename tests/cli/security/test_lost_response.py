"""Mode on may end the connection of `ottla secure on` before its response is sent."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from ottla.cli.main import run
from ottla.cli.security import secure
from ottla.client.errors import AuthenticationFailed
from ottla.common.reasons import ErrorInfo, Reason

NO_LOGIN = Reason.LOGIN_REQUIRED


@pytest.mark.parametrize(
    ("before", "refusal", "succeeds"), [("trial", NO_LOGIN, True), ("on", NO_LOGIN, False), ("trial", None, False)]
)
def test_a_refused_retry_proves_the_change(
    before: str, refusal: Reason | None, succeeds: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = AsyncMock()
    client.admin.security_mode.return_value = before
    client.admin.set_security_mode.side_effect = AuthenticationFailed("refused", info=refusal and ErrorInfo(refusal))
    monkeypatch.setattr(secure, "with_client", lambda _, work, secret_file: asyncio.run(work(client)))
    monkeypatch.setattr(secure, "describe_cluster", AsyncMock(return_value=Mock(nodes=[])))
    assert (run(["secure", "on", "--force"]) == 0) == succeeds
