"""The secrets with which a node starts."""

from pathlib import Path

import pytest

from ottla.broker.server.startup import read_secret
from ottla.broker.settings import Settings
from ottla.cli.cluster.start import warn_of_ignored_secret
from ottla.common.errors import ConfigError
from ottla.log.environment.storage import SystemStorage

pytestmark = pytest.mark.slow


def test_two_equal_secrets_are_refused(tmp_path: Path) -> None:
    (tmp_path / "a").write_text("0123456789abcdef\n")
    (tmp_path / "b").write_text("0123456789abcdef")
    settings = Settings(secret_file=str(tmp_path / "a"), secret_file_previous=str(tmp_path / "b"))
    with pytest.raises(ConfigError, match="have the same secret"):
        read_secret(settings, SystemStorage())


@pytest.mark.parametrize(("name", "warns"), [("cluster.key", False), ("new.key", True)])
def test_an_overridden_secret_is_named(name: str, warns: bool, capsys: pytest.CaptureFixture[str]) -> None:
    file = f'secret.file = "/etc/ottla/{name}"'.encode()
    warn_of_ignored_secret(Settings(secret_file="/run/credentials/cluster.key"), file, Path("ottla.toml"))
    assert ("has no effect" in capsys.readouterr().err) == warns
