"""Resolves references such as ``${env:NAME}`` in settings, and masks secrets in logs, errors and listings."""

import json
import logging
import os
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any
from urllib.parse import quote, unquote, urlsplit

from ottla.client import ConfigError, OttlaError

REFERENCE = re.compile(r"\$\{(?:urlencode:)?(env|file|dir):([^}]*)\}")
ENCODED = "${urlencode:"
"""Begins a reference whose value is percent-encoded when it is inserted."""
PASSWORD = re.compile(r"\bpass(word)?\s*=", re.IGNORECASE)

HIDDEN_MIN = 4
"""Shorter secrets are not masked in messages, since they would match parts of ordinary words."""
_known: set[str] = set()


class Secret:
    """A secret string. It prints as asterisks. ``source`` is the setting's name and its text with the references."""

    def __init__(self, text: str, source: tuple[str, str] | None = None) -> None:
        self._text = text
        self._source = source

    def reveal(self) -> str:
        """Return the secret in plain text."""
        return self._text

    def reread(self) -> str:
        """Resolve the secret's references again, as after a rotation, and return its plain text. Raises ConfigError."""
        return self._text if self._source is None else resolve(*self._source)

    def __repr__(self) -> str:
        return "***"

    __str__ = __repr__


class UrlOrPath(Secret):
    """A secret setting that is a URL or a file path. A path may be given literally, without ``${...}``."""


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
        _known.update(_spellings(text))
        return quote(text, safe="") if found[0].startswith(ENCODED) else text

    return REFERENCE.sub(known, text)


def _spellings(secret: str) -> set[str]:
    """Return the forms in which an error may quote a secret."""
    forms = (
        secret,
        unquote(secret),
        *((quote(secret, safe=""), repr(secret)[1:-1]) if len(secret) >= HIDDEN_MIN else ()),
    )
    return {form for form in forms if len(form) >= HIDDEN_MIN}


def hide(text: str, others: Iterable[str] = ()) -> str:
    """Mask this process's known secrets, and ``others``, in ``text``. Drivers often quote passwords in errors."""
    for each in sorted(_known.union(*map(_spellings, others)), key=len, reverse=True):
        text = text.replace(each, "***")
    return text


@contextmanager
def errors_without_secrets() -> Iterator[None]:
    """Mask secrets in the message and hint of an OttlaError that the block raises."""
    try:
        yield
    except OttlaError as error:
        error.args, error.hint = (hide(str(error.args[0])), *error.args[1:]), hide(error.hint)
        raise


class HidingFormatter(logging.Formatter):
    """Formats log records without secrets."""

    def format(self, record: logging.LogRecord) -> str:
        return hide(super().format(record))


def log_to_stderr(title: str = "") -> None:
    """Configure logging to standard error, with secrets masked and ``title`` before each message."""
    handler = logging.StreamHandler()
    handler.setFormatter(HidingFormatter(f"%(asctime)s %(levelname)s {title.replace('%', '%%')}%(message)s"))
    logging.basicConfig(handlers=[handler], level=logging.INFO)
    logging.getLogger("ottla.client").setLevel(logging.WARNING)


def check_reference(setting: str, text: str, *, may_be_path: bool = False) -> None:
    """Raise ConfigError if a secret setting is written literally instead of as a reference like ``${env:NAME}``.

    A URL without a password is allowed, and so is a path if ``may_be_path``.
    """
    if not text or REFERENCE.search(text):
        return
    try:
        has_password = urlsplit(text).password is not None
    except ValueError:
        has_password = True
    if has_password or PASSWORD.search(text) or ("://" not in text and not may_be_path):
        raise ConfigError(f"{setting} contains a secret.", hint="Write a reference to it, such as ${env:PASSWORD}.")


# --- secrets that are written in settings -----------------------------------------------------------------------------
# A setting may have settings inside: NAME=VALUE as in options and URLs, headers, JSON, or the flags of a command.

HIDDEN = "[hidden]"
SECRET_NAME = re.compile(r"passw|secret|credential|(^|[._-])(token|api[._-]?key|private[._-]?key)($|[._-])", re.I)
"""Settings whose whole value must be a reference."""
_ENDS = (
    r"password|passwd|passphrase|secret|token|credentials?|authorization|key.pem"
    r"|(?:api|access|secret|private|account|auth|license|subscription|signing|encryption).?key"
)
"""The endings of names whose values are secrets. So ``token_url`` and ``ssl.key.location`` do not match."""
_INNER_ENDS = _ENDS + r"|cookie|signature|(?<![a-z])(?:pass|pwd|sig|auth)"
"""The endings that mark a name inside a value as a secret's, such as that of a header or a URL parameter.

The further endings do not apply to a connector's own settings, where ``signature`` or ``auth`` selects a method.
"""
_OWN_NAME, _INNER_NAME = (re.compile(f"(?:{ends})$", re.I) for ends in (_ENDS, _INNER_ENDS))
_NAMES_OF_COLUMNS = ("columns", "snapshots")
"""Settings that are not searched, because their keys are the user's columns or tables, such as ``password``."""
_QUOTED = r""" "[^"]*" | '[^']*' """
_PAIRS = [
    re.compile(pattern, re.I | re.X)
    for pattern in (
        rf"""(?:{_INNER_ENDS}) \s*=\s* ({_QUOTED} | [^\s,;&"']+)""",
        rf"""(?:{_INNER_ENDS}) ["'] \s*:\s* ({_QUOTED})""",  # JSON that a reference makes invalid
        rf"""(?<!\S) --[\w-]*? (?:{_INNER_ENDS}) \s+ ({_QUOTED} | [^\s-]\S*)""",
    )
]
_HEADER = re.compile(r"(?:^|,)\s*([\w-]+)\s*:\s*([^,]+)")
_URL_SECRETS = [
    re.compile(pattern, re.I)
    for pattern in (
        r"://[^/\s:@]*:([^\s/]+)@",
        r"://[^/\s:@\[]*:(?!\d+[/?#,;\"'])([^\s@]+)@",  # a password with a slash, but not a port
        r"(?:http|ws)s?://([^/\s:@?#]+):?@",  # HTTP has no login without a password, so this is a token
        r"[?&]key=([^\s&#,]+)",
        r"[?&]code=([^\s&#,]{20,})",  # the key of an Azure function; a short one is that of a country or a product
    )
]
_NAME_IN_TEXT = re.compile(r"""(?<![\w.-])-*+([\w.-]++)["']?(?:\s*[=:]|\s)\s*["']?""")
_NO_SECRET = re.compile(r"(true|false|null|none|basic|bearer|oauth2?|\{\w*\})?", re.I)
_ANY_REFERENCE = re.compile(r"\$\{[^}]*\}")
"""Any reference, including those of Kafka Connect's config providers that Ottla does not resolve."""
_REFERENCED = "\0"
"""Replaces each reference during a search. A match that contains it is not a literal secret."""


def written_secrets(name: str, value: Any) -> list[str]:
    """Return the secrets that a setting contains literally, and not as references."""
    if name in _NAMES_OF_COLUMNS:
        return []
    found = list(_secrets_in(name if _OWN_NAME.search(name) else "", value, is_header="header" in name.lower()))
    if SECRET_NAME.search(name) and isinstance(value, str) and "${" not in value:
        found.append(value)
    found = [each.strip().strip("\"'") for each in found if _REFERENCED not in each]
    found = [each for each in found if not _NO_SECRET.fullmatch(each)]
    return found + [each.partition(" ")[2] for each in found if re.match(r"(?i)(bearer|basic|token) ", each)]


def _secrets_in(name: str, value: Any, *, is_header: bool) -> Iterator[str]:
    if isinstance(value, str) and value.lstrip().startswith(("{", "[")):
        with suppress(ValueError, RecursionError):
            value = json.loads(value)
    if isinstance(value, Mapping):
        for key, inner in value.items():
            if type(inner) is int and _is_secret(str(key), is_header) and inner >= 10 ** (HIDDEN_MIN - 1):
                yield str(inner)
            yield from _secrets_in(str(key), inner, is_header=is_header or "header" in str(key).lower())
    elif isinstance(value, list):
        for inner in value:
            yield from _secrets_in(name, inner, is_header=is_header)
    elif isinstance(value, str):
        yield from _secrets_in_text(name, _ANY_REFERENCE.sub(_REFERENCED, value), is_header=is_header)


def _secrets_in_text(name: str, text: str, *, is_header: bool) -> Iterator[str]:
    if _is_secret(name, is_header):
        yield text
    for pattern in _PAIRS:
        yield from pattern.findall(text)
    if is_header:
        yield from (value for header, value in _HEADER.findall(text) if _is_secret(header, is_header))
    for pattern in _URL_SECRETS:
        yield from pattern.findall(text)


def _is_secret(name: str, is_header: bool) -> bool:
    name = name.lower()
    return bool(_INNER_NAME.search(name)) or (is_header and name.endswith("-key") and name != "idempotency-key")


def names_of_secrets(value: str, secrets: Sequence[str]) -> list[str]:
    """Return the names of the parameters or headers in the text ``value`` that are set to one of ``secrets``."""
    names = (found[1] for found in _NAME_IN_TEXT.finditer(value) if value.startswith(tuple(secrets), found.end()))
    # Any other word before a secret may be a part of it.
    known = {name for name in names if _is_secret(name, is_header=True) or name.lower() in ("key", "code")}
    return sorted(name for name in known if not any(name in secret for secret in secrets))


def shown_value(name: str, value: str) -> str:
    """Return a setting's value for display. If it contains a secret, whose end may be unclear, all of it is hidden."""
    return HIDDEN if written_secrets(name, value) else value


def shown_settings(settings: Mapping[str, str]) -> dict[str, str]:
    """Return a connector's settings with literal secrets masked."""
    return {name: shown_value(name, value) for name, value in settings.items()}


def hide_from_now_on(settings: Mapping[str, Any]) -> None:
    """Let ``hide`` mask the secrets that these settings contain literally."""
    for name, value in settings.items():
        _known.update(*map(_spellings, written_secrets(name, value)))


# --- logins in URLs ---------------------------------------------------------------------------------------------------
# A driver that splits a URL inside its password quotes the parts in its errors, where ``hide`` does not find them.
# Only what the driver cannot read is refused: libpq accepts ? and # in a password, and the others accept @.

LIBPQ_SCHEMES = ("postgresql", "postgres", "pgsql", "postgis", "timescale", "timescalegis")
"""The first two are libpq's own. The outbox also accepts the others, which are dj-database-url's."""
_BREAKS_LIBPQ = re.compile(r"[@/]|%(?![0-9a-fA-F]{2})")
_BREAKS_OTHERS = re.compile(r"[/?#]")
_HOST_AND_PORT = re.compile(r"(\[.*\]|[^:]*)(:\d*)?")


def check_url_login(setting: str, text: str) -> None:
    """Check that resolved references do not break a URL's user and password. Raises ConfigError, without secrets."""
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
    """Return the ``${...}`` references in a URL's user and password."""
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
    """Whether libpq finds valid hosts in ``rest``, the part of a URL after ``://``.

    libpq ends the login at the first @, so a further one belongs to a password that was not encoded. The exception is
    an @ at the start of a host, which names an abstract socket.
    """
    authority = rest.partition("/")[0]
    hosts = authority.split("@", 1)[-1].partition("?")[0].split(",")
    return all("@" not in host[1:] and _HOST_AND_PORT.fullmatch(host) for host in hosts)
