"""The settings of a mirror, and the TOML file that has them."""

import re
import ssl
import tomllib
from collections.abc import Collection, Iterable
from functools import partial
from pathlib import Path
from typing import Annotated, Any, Literal

import msgspec
from msgspec.structs import replace

from ottla.client.cluster.connect_options import parse_servers
from ottla.client.cluster.tls import tls_context
from ottla.client.errors import ConfigError
from ottla.common.exclusions import exclusion_problem
from ottla.common.text_files import NotText, read_text
from ottla.common.units import SIZE, amount
from ottla.protocol.addresses import Address
from ottla.protocol.mirrors import STATE_PREFIX
from ottla.protocol.topic_patterns import BadPattern, check_pattern, matching, matching_with_positions

DEFAULT_NAME = "main"
_NAME = re.compile(r"[a-zA-Z0-9_-]{1,100}")
_PLAIN_NAME = re.compile(r"(?:[^\\*+?|()\[\]{}]|\\\W)*")
"""A pattern without a wildcard. A dot counts as part of the name."""
Part = Literal["acls", "quotas", "users", "schemas"]


class LoginSettings(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The SASL login at the source. Its files are read again for each connection."""

    mechanism: Literal["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER"] = "SCRAM-SHA-256"
    user: str = ""
    password_file: str = ""
    token_file: str = ""

    def secret(self) -> str:
        """Return the password or the token. Raises ConfigError."""
        path = self.token_file or self.password_file
        lines = _text_of(Path(path)).splitlines()
        if len(lines) != 1 or not lines[0]:
            raise ConfigError(f"{path} must have one line, not {len(lines)}.")
        return lines[0]


class TlsSettings(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """TLS for the connections to the source. With ``ca = "system"``, this machine's trusted CAs are used."""

    ca: str = "system"
    cert: str = ""
    key: str = ""

    def context(self) -> ssl.SSLContext | None:
        return tls_context(self.ca, self.cert or None, self.key or None, environment={})


class MirrorSettings(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """What a mirror copies, and how it reaches the source. docs/reference/recovery.md describes each setting."""

    source: str | list[str] = msgspec.field(default="", name="from")
    name: str = DEFAULT_NAME
    topics: str | list[str] = ".*"
    exclude: str | list[str] = []
    exclude_groups: str | list[str] = []
    skip: tuple[Part, ...] = ()
    registry: str = ""
    http: str | list[str] = ""
    rate: int | str | None = None
    login: LoginSettings | None = None
    tls: TlsSettings | None = None
    rack: Annotated[str, msgspec.Meta(max_length=255)] = ""
    insecure: bool = False

    @property
    def servers(self) -> tuple[Address, ...]:
        """The addresses of the source's Kafka listeners."""
        return parse_servers(self.source)

    @property
    def is_partial(self) -> bool:
        """Whether only chosen topics are copied, so that the destination is no standby."""
        return ".*" not in _several(self.topics)

    @property
    def bytes_per_s(self) -> int | None:
        return amount(self.rate, SIZE) or int(self.rate) if isinstance(self.rate, str) else self.rate

    def selected(self, names: Iterable[str]) -> set[str]:
        """Return the ``names`` that match ``topics`` but not ``exclude``. Mirrors' own state topics never match."""
        candidates = [name for name in names if not name.startswith(STATE_PREFIX)]
        included, excluded = (
            {name for pattern in _several(patterns) for name in matching_with_positions(pattern, candidates)}
            for patterns in (self.topics, self.exclude)
        )
        return included - excluded

    def named(self, names: Iterable[str]) -> set[str]:
        """Return the ``names`` that a pattern of ``topics`` other than the default matches."""
        candidates = list(names)
        return {name for pattern in _several(self.topics) if pattern != ".*" for name in matching(pattern, candidates)}

    def unmatched(self, names: list[str]) -> list[str]:
        """Return the patterns of ``topics`` and ``exclude`` that match none of these topics."""
        patterns = (*_several(self.topics), *_several(self.exclude))
        return [pattern for pattern in patterns if pattern != ".*" and not matching(pattern, names)]

    def excluded_groups(self, names: Iterable[str]) -> set[str]:
        candidates = list(names)
        return {name for pattern in _several(self.exclude_groups) for name in matching(pattern, candidates)}

    def check_exclusions(self, topics: Collection[str], groups: Collection[str], *, is_new: bool) -> None:
        """Raise ConfigError for an exclusion that matches nothing. After the first start, its name may be deleted."""
        for setting, patterns, names in (
            ("exclude", self.exclude, topics),
            ("exclude_groups", self.exclude_groups, groups),
        ):
            for pattern in _several(patterns):
                must_match = is_new and _PLAIN_NAME.fullmatch(pattern) is not None
                if problem := exclusion_problem(pattern, names, partial(_matches, pattern), must_match=must_match):
                    raise ConfigError(f"{pattern!r} in {setting} {problem[0]}", hint=problem[1])


def _matches(pattern: str, name: str, *, ignores_case: bool) -> bool:
    return bool(matching(f"(?i){pattern}" if ignores_case else pattern, [name]))


def _several(patterns: str | Iterable[str]) -> list[str]:
    return [patterns] if isinstance(patterns, str) else list(patterns)


def _text_of(path: Path) -> str:
    try:
        return read_text(path.read_bytes())
    except OSError as error:
        raise ConfigError(f"{path} cannot be read: {error.strerror}.") from error
    except NotText as error:
        raise ConfigError(f"{path}: {error}.") from error


def read_settings(path: Path | None, source: str | None = None, name: str | None = None) -> MirrorSettings:
    """Read a mirror's TOML file, if any. ``source`` and ``name`` override its settings. Raises ConfigError."""
    try:
        tables: dict[str, Any] = {} if path is None else tomllib.loads(_text_of(path))
        tables |= {key: value for key, value in (("from", source), ("name", name)) if value is not None}
        if isinstance(login := tables.get("login"), dict) and isinstance(login.get("mechanism"), str):
            login["mechanism"] = login["mechanism"].upper()
        settings = msgspec.convert(tables, MirrorSettings)
    except (tomllib.TOMLDecodeError, msgspec.ValidationError) as error:
        problem = str(error).replace("Object contains unknown field", "there is no setting").replace("$.", "")
        raise ConfigError(f"{path}: {problem}.", hint="The settings are listed by: ottla mirror run --help") from error
    if path is not None:
        settings = _relative_to(path.parent, settings)
    _check(settings)
    return settings


def _relative_to(directory: Path, settings: MirrorSettings) -> MirrorSettings:
    def resolved(table: Any, *names: str) -> Any:
        if table is None:
            return None
        files = {name: file for name in names if (file := getattr(table, name)) not in ("", "system")}
        return replace(table, **{name: str(directory / Path(file).expanduser()) for name, file in files.items()})

    login = resolved(settings.login, "password_file", "token_file")
    return replace(settings, login=login, tls=resolved(settings.tls, "ca", "cert", "key"))


def _check(settings: MirrorSettings) -> None:
    if not settings.source:
        raise ConfigError("the source is missing.", hint="Name its Kafka ports: --from HOST:PORT,...")
    if any(not re.search(r":\d+\s*\Z", part) for each in _several(settings.source) for part in each.split(",") if part):
        raise ConfigError("each address of the source needs a port.", hint="For example: kafka1:9092,kafka2:9092")
    parse_servers(settings.source)
    if not _NAME.fullmatch(settings.name):
        hint = "Use up to 100 letters, digits, - and _."
        raise ConfigError(f"{settings.name!r:.100} is no name of a mirror.", hint=hint)
    try:
        for pattern in (*_several(settings.topics), *_several(settings.exclude), *_several(settings.exclude_groups)):
            check_pattern(pattern)
    except BadPattern as bad:
        raise ConfigError(f"{pattern!r}: {bad}.", hint='Patterns are regular expressions, such as "shop.*".') from bad
    try:
        if (rate := settings.bytes_per_s) is not None and rate <= 0:
            raise ValueError(rate)
    except ValueError as error:
        raise ConfigError(f"the rate {settings.rate!r} is not a size.", hint='For example: rate = "20MB"') from error
    if settings.registry and not settings.registry.startswith(("http://", "https://")):
        raise ConfigError("the registry is not a URL.", hint='For example: registry = "http://registry:8081"')
    if settings.login is not None:
        _check_login(settings.login)


def _check_login(login: LoginSettings) -> None:
    if login.mechanism == "OAUTHBEARER":
        if not login.token_file or login.user or login.password_file:
            raise ConfigError("a login with OAUTHBEARER has a token_file, and no user or password_file.")
    elif not login.user or not login.password_file or login.token_file:
        raise ConfigError(f"a login with {login.mechanism} has a user and a password_file, and no token_file.")
    login.secret()
