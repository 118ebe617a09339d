"""Secrets: settings that are never stored, shown or logged. A configuration has references to them."""

import logging
import os
import re
from pathlib import Path
from urllib.parse import quote, unquote, urlsplit

from ottla.client import ConfigError

REFERENCE = re.compile(r"\$\{(?:urlencode:)?(env|file|dir):([^}]*)\}")
ENCODED = "${urlencode:"
"""Begins a reference whose value is percent-encoded when it is inserted."""
PASSWORD = re.compile(r"\bpass(word)?\s*=", re.IGNORECASE)

HIDDEN_MIN = 4
"""Shorter values of references are not hidden, since they are found in every text."""
_known: set[str] = set()


class Secret:
    """A secret string. It prints as asterisks. ``source`` is the setting's name and its text with the references."""

    def __init__(self, text: str, source: tuple[str, str] | None = None) -> None:
        self._text = text
        self._source = source

    def reveal(self) -> str:
        """Return the text."""
        return self._text

    def reread(self) -> str:
        """Return the text with the present values of its references. Raises ConfigError."""
        return self._text if self._source is None else resolve(*self._source)

    def __repr__(self) -> str:
        return "***"

    __str__ = __repr__


class UrlOrPath(Secret):
    """A secret URL, for which the path of a file may stand. A path needs no reference."""


def resolve(setting: str, text: str) -> str:
    """Replace ``${env:NAME}``, ``${file:PATH:KEY}`` and ``${dir:PATH:NAME}`` in a setting. Raises ConfigError."""

    def value(found: re.Match[str]) -> str:
        kind, rest = found.groups()
        try:
            if kind == "env":
                return os.environ[rest]
            location, _, name = rest.rpartition(":")
            if kind == "dir":
                return (Path(location) / name).read_text().removesuffix("\n")
            lines = (
                line.partition("=") for line in Path(location).read_text().splitlines() if not line.startswith("#")
            )
            return {key.strip(): content.strip() for key, _, content in lines}[name]
        except KeyError:
            raise ConfigError(f"{setting}: there is no {found[0]}.", hint="Set it, and start again.") from None
        except OSError as error:
            raise ConfigError(f"{setting}: {found[0]} cannot be read: {error.strerror}.") from None

    def known(found: re.Match[str]) -> str:
        text = value(found)
        if len(text) >= HIDDEN_MIN:
            _known.update((text, quote(text, safe=""), repr(text)[1:-1]))
        if len(decoded := unquote(text)) >= HIDDEN_MIN:
            _known.add(decoded)
        return quote(text, safe="") if found[0].startswith(ENCODED) else text

    return REFERENCE.sub(known, text)


def hide(text: str) -> str:
    """Mask the resolved values of secret references with asterisks. Drivers often quote passwords in their errors."""
    for each in sorted(_known, key=len, reverse=True):
        text = text.replace(each, "***")
    return text


class HidingFormatter(logging.Formatter):
    """Formats log records without secrets."""

    def format(self, record: logging.LogRecord) -> str:
        return hide(super().format(record))


def log_to_stderr(title: str = "") -> None:
    """Log to standard error, each line with a title, and without secrets."""
    handler = logging.StreamHandler()
    handler.setFormatter(HidingFormatter(f"%(asctime)s {title.replace('%', '%%')}%(message)s"))
    logging.basicConfig(handlers=[handler], level=logging.INFO)
    logging.getLogger("ottla.client").setLevel(logging.WARNING)


def check_reference(setting: str, text: str, *, may_be_path: bool = False) -> None:
    """Check that a secret setting names its password instead of containing it. Raises ConfigError."""
    if not text or REFERENCE.search(text):
        return
    try:
        has_password = urlsplit(text).password is not None
    except ValueError:
        has_password = True
    if has_password or PASSWORD.search(text) or ("://" not in text and not may_be_path):
        raise ConfigError(f"{setting} contains a secret.", hint="Write a reference to it, such as ${env:PASSWORD}.")


# --- logins in URLs ---------------------------------------------------------------------------------------------------
# A driver that splits a URL inside its password quotes the parts in its errors, where ``hide`` does not find them.
# Only what the driver cannot read is refused: libpq accepts ? and # in a password, and the others accept @.

LIBPQ_SCHEMES = ("postgresql", "postgres", "pgsql", "postgis", "timescale", "timescalegis")
"""The first two are libpq's own. The outbox also accepts the others, which are dj-database-url's."""
_BREAKS_LIBPQ = re.compile(r"[@/]|%(?![0-9a-fA-F]{2})")
_BREAKS_OTHERS = re.compile(r"[/?#]")
_HOST_AND_PORT = re.compile(r"(\[.*\]|[^:]*)(:\d*)?")


def check_url_login(setting: str, text: str) -> None:
    """Check that the values of references leave the login of a URL intact. Raises ConfigError, which shows no value."""
    url = resolve(setting, text)
    scheme, is_url, rest = url.partition("://")
    scheme = scheme.partition("+")[0]  # SQLAlchemy adds the driver
    if not is_url or not scheme.isalpha() or not REFERENCE.search(text):
        return
    is_libpq = scheme in LIBPQ_SCHEMES
    for reference in _login_references(text):
        value = resolve(setting, reference)
        if _BREAKS_LIBPQ.search(value) if is_libpq else _BREAKS_OTHERS.search(value) or not _splits(f"//{value}@h"):
            raise ConfigError(
                f"{setting}: the value of {reference} has a character that must be percent-encoded in a URL.",
                hint=f"To have it encoded, write {ENCODED}{reference[2:]}.",
            )
    if "@" in rest and not (_has_libpq_hosts(rest) if is_libpq else _splits(url)):
        raise ConfigError(
            f"{setting} has no valid host and port. Its user or password may have a character such as @ or /.",
            hint="Percent-encode them, or write the password as a reference of its own: ${urlencode:env:PASSWORD}",
        )


def _login_references(text: str) -> list[str]:
    """Return the references between :// and the @ before the host."""
    masked = REFERENCE.sub(lambda found: "x" * len(found[0]), text)
    login = re.match(r"\w+://[^/?#]*@", masked)
    return [] if login is None else [found[0] for found in REFERENCE.finditer(text, 0, login.end())]


def _splits(url: str) -> bool:
    try:
        _ = urlsplit(url).port
    except ValueError:
        return False
    return True


def _has_libpq_hosts(rest: str) -> bool:
    """Whether hosts follow the login, which ends at the first @. Only the name of an abstract socket begins with @."""
    authority = rest.partition("/")[0]
    hosts = authority.split("@", 1)[-1].partition("?")[0].split(",")
    return all("@" not in host[1:] and _HOST_AND_PORT.fullmatch(host) for host in hosts)
