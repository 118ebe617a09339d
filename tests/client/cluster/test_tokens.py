"""The SDK requests a new token for each connection."""

from pathlib import Path

import pytest

from ottla.client.cluster.login import LoginTimeout, TokenFunction, _called, credentials_of
from ottla.client.errors import ConfigError


async def test_the_file_of_a_token_is_read_again(tmp_path: Path) -> None:
    file = tmp_path / "token"
    file.write_text("first\n")
    found = credentials_of(None, None, None, {"OTTLA_TOKEN_FILE": str(file)})
    assert found is not None
    assert found.new_token is not None
    file.write_text("second\n")
    assert await _called(found.new_token) == "second"
    file.write_text("")
    with pytest.raises(LoginTimeout, match="must have one line"):
        await _called(found.new_token)


async def _later() -> str:
    return "a.b.c"


@pytest.mark.parametrize("function", [_later, lambda: "a.b.c"])
async def test_a_function_may_return_the_token_later(function: TokenFunction) -> None:
    found = credentials_of(None, None, function, {})
    assert found is not None
    assert found.new_token is function
    assert await _called(function) == "a.b.c"


@pytest.mark.parametrize("token", ["", "a b", "é", "a\nb"])
async def test_what_cannot_be_a_token_is_refused(token: str, tmp_path: Path) -> None:
    with pytest.raises(ConfigError):
        credentials_of(None, None, token, {})
    with pytest.raises(LoginTimeout, match="characters that no token has"):
        await _called(lambda: token)
