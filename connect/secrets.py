"""Secrets: settings that are never stored, shown or logged. A configuration has references to them."""

import logging
import os
import re
from pathlib import Path
from urllib.parse import quote, urlsplit

from ottla.client import ConfigError

REFERENCE = re.compile(r"\$\{(env|file|dir):([^}]*)\}")
PASSWORD = re.compile(r"\bpass(word)?\s*=", re.IGNORECASE)

HIDDEN_MIN = 4
"""Shorter values of references are not hidden, since they are found in every text."""
_known: set[str] = set()


class Secret:
    """A secret string. It prints as asterisks."""

    def __init__(self, text: str) -> None:
        self._text = text

    def reveal(self) -> str:
        """Return the text."""
        return self._text

    def __repr__(self) -> str:
        return "***"

    __str__ = __repr__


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
        return text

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


def check_reference(setting: str, text: str) -> None:
    """Check that a secret setting names its password instead of containing it. Raises ConfigError."""
    if not text or REFERENCE.search(text):
        return
    try:
        has_password = urlsplit(text).password is not None
    except ValueError:
        has_password = True
    if has_password or PASSWORD.search(text) or "://" not in text:
        raise ConfigError(f"{setting} contains a secret.", hint="Write a reference to it, such as ${env:PASSWORD}.")
