"""A password in a connector's URL reaches its driver intact, or is refused without being shown."""

from pathlib import Path
from urllib.parse import unquote, urlsplit

import pytest

from ottla.client import ConfigError
from ottla.connect import secrets
from ottla.connect.connectors.http import HttpSink
from ottla.connect.secrets import check_url_login, resolve
from ottla.connect.settings import configured

SCHEMES = ("postgresql", "redis", "mqtt", "https")
RAW = ("left@right", "left/right+c=", "12/right", "left?right", "left#right", "left%right", "left[right", "left:right")


@pytest.fixture(autouse=True)
def known(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(secrets, "_known", set())


def password_of(url: str) -> object:
    """Return the password that the URL's driver finds, or None if it cannot read the URL."""
    if url.startswith("postgresql"):
        psycopg = pytest.importorskip("psycopg")
        try:
            return psycopg.conninfo.conninfo_to_dict(url).get("password")
        except psycopg.ProgrammingError:
            return None
    try:
        return unquote(urlsplit(url).password or "")
    except ValueError:
        return None


@pytest.mark.parametrize("scheme", SCHEMES)
def test_exactly_the_passwords_that_the_driver_misreads_are_refused(
    scheme: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    plain, encoded = (f"{scheme}://reader:${{{form}env:PASSWORD}}@db:1/0" for form in ("", "urlencode:"))
    for password in RAW:
        monkeypatch.setenv("PASSWORD", password)
        check_url_login("url", encoded)
        assert password_of(resolve("url", encoded)) == password
        if password_of(resolve("url", plain)) == password:
            check_url_login("url", plain)
            continue
        with pytest.raises(ConfigError, match="percent-encoded") as refused:
            check_url_login("url", plain)
        assert "${urlencode:env:PASSWORD}" in refused.value.hint
        assert "left" not in str(refused.value)
        assert "right" not in str(refused.value)
    monkeypatch.setenv("PASSWORD", "left%40right")
    check_url_login("url", plain)
    assert password_of(resolve("url", plain)) == "left@right"


@pytest.mark.parametrize(
    ("url", "is_valid"),
    [
        ("postgresql://reader:left@right@db/shop", False),
        ("postgresql://reader:left/right@db/shop", False),
        ("redis://:left#right@db", False),
        ("postgresql://reader:a%40b@[::1]:1,db:2/shop?application_name=a@b", True),
        ("postgresql:///shop?user=a@b", True),
        ("host=db password=a@b/c://d", True),
        ("redis://:a@b@db", True),
        ("https://db:8/users/a@b", True),
    ],
)
def test_a_variable_with_the_whole_url_is_checked(url: str, is_valid: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("URL", url)
    if is_valid:
        check_url_login("url", "${env:URL}")
        return
    with pytest.raises(ConfigError, match="no valid host and port") as refused:
        check_url_login("url", "${env:URL}")
    assert "left" not in str(refused.value)


def test_a_connector_checks_its_url(tmp_path: Path) -> None:
    (tmp_path / "password").write_text("a/b\n")
    with pytest.raises(ConfigError, match="percent-encoded"):
        configured(HttpSink, {"url": f"https://me:${{dir:{tmp_path}:password}}@localhost/"})
    sink = configured(HttpSink, {"url": f"https://me:${{urlencode:dir:{tmp_path}:password}}@localhost/"})
    assert sink.url == "https://me:a%2Fb@localhost/"
