"""The settings of the remote store, and the keys that a node uses."""

from contextlib import ExitStack

import pytest

from ottla.broker.config import load_settings
from ottla.broker.remote.store_client import open_store
from ottla.common.clock import SystemClock
from ottla.common.errors import ConfigError
from ottla.common.randomness import SystemRandomSource
from ottla.log.environment.storage import SystemStorage

pytestmark = pytest.mark.slow

BUCKET = {"url": "s3://events/ottla", "endpoint": "http://127.0.0.1:1"}
TYPOS = [
    "s3:/a/b",
    "S3://a",
    "s3//a",
    "s3:a",
    "s3;//a",
    "s3:///a",
    " s3://a",
    "s3:// a",
    "s3:\\\\a",
    "file:/a",
    "'s3:/a'",
]


def settings_of(given):
    return load_settings({f"remote.storage.{name}": value for name, value in given.items()})


@pytest.mark.parametrize(
    ("given", "message"),
    [
        ({"url": "gs://events"}, "neither a directory nor s3"),
        ({"url": "s3://"}, "neither a directory nor s3"),
        ({"url": ""}, "neither a directory nor s3"),
        *(({"url": url}, "neither a directory nor s3") for url in TYPOS),
        ({"url": "s3:/id:hidden@events"}, "has a login"),
        ({"url": "s3://id:hidden@events"}, "has a login"),
        (BUCKET | {"endpoint": "http://id:hidden@127.0.0.1:1"}, "has a login"),
        (BUCKET | {"endpoint": "127.0.0.1:1"}, "is no URL"),
        ({"region": "here"}, "names no bucket"),
        ({"url": "/mount", "key.file": "keys"}, "key.file is set, but"),
        (BUCKET | {"key.file": "keys", "cloud.login": "true"}, "both set"),
    ],
)
def test_bad_settings_are_refused(given, message):
    with pytest.raises(ConfigError, match=message) as refused:
        settings_of(given)
    assert "hidden" not in str(refused.value)


@pytest.mark.parametrize("path", ["s3", "s3/events", "./s3:/events", "/mnt/s3:/a", "store-12:30", "gs-store", "../a@b"])
def test_a_directory_may_resemble_a_url(path):
    assert settings_of({"url": path}).remote_storage_url == path


def test_the_library_gets_no_store_without_keys_unless_a_setting_allows_it(tmp_path, monkeypatch):
    """Without keys it would ask the machine's cloud for some, so a fake takes its place."""
    module, made = pytest.importorskip("ottla.objects.bucket_store", reason="obstore is not installed"), []
    monkeypatch.setattr(module, "from_url", lambda url, **given: made.append(given.get("access_key_id")))
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "of-environment")
    monkeypatch.delenv("AWS_SECRET_ACCESS_KEY", raising=False)

    def open_with(given):
        with ExitStack() as stack:
            open_store(stack, settings_of(BUCKET | given), SystemStorage(), SystemClock(), SystemRandomSource())

    file = {"key.file": str(tmp_path / "keys")}
    for given, message in (({}, "has no AWS_SECRET_ACCESS_KEY"), (file, "No such file")):
        with pytest.raises(ConfigError, match=message):
            open_with(given)
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "x")
    (tmp_path / "keys").write_text("aws_access_key_id = of-file\naws_secret_access_key = x\n")
    for given in ({}, file, {"cloud.login": "true"}):
        open_with(given)
    assert made == ["of-environment", "of-file", None]
