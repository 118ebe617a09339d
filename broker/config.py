"""A node's settings, from flags, ``OTTLA_*`` variables, ``ottla.toml`` and defaults, in this order of precedence.

Unknown names and bad values are errors. The setting ``replica.lag.time.max.ms`` is the field
``replica_lag_time_max_ms``, the environment variable ``OTTLA_REPLICA_LAG_TIME_MAX_MS``, and a (nested or dotted) key of
the file.
"""

import difflib
import os
import re
from collections.abc import Mapping
from typing import Any

import msgspec

from ottla.protocol.errors import ConfigError
from ottla.protocol.units import plain_setting

from .settings import Settings, setting_name
from .settings_check import check
from .settings_file import read_settings_file

ENVIRONMENT_PREFIX = "OTTLA_"
CLIENT_VARIABLES = frozenset(
    {
        "OTTLA_SERVERS",
        "OTTLA_CLIENT_RACK",
        "OTTLA_USER",
        "OTTLA_PASSWORD_FILE",
        "OTTLA_TOKEN_FILE",
        "OTTLA_CA",
        "OTTLA_CERT",
        "OTTLA_CERT_KEY",
        "OTTLA_LOGINS",
    }
)
"""Environment variables of the command line and the SDK, which a node ignores."""

_SERVICE_LINK = re.compile(r"_(SERVICE_HOST|SERVICE_PORT(_\w+)?|PORT_\d+_(TCP|UDP|SCTP)(_PROTO|_PORT|_ADDR)?)$")
_SERVICE_URL = re.compile(r"(tcp|udp|sctp)://")
_PATHS = frozenset(
    {"data", "log_dirs", "secret_file", "secret_file_previous", "tls_cert", "tls_key", "tls_ca", "oauth_jwks"}
)
_KINDS = {"int": "a whole number", "bool": "true or false", "str": "a text"}


def load_settings(
    flags: Mapping[str, Any],
    *,
    environment: Mapping[str, str] | None = None,
    file: bytes | None = None,
    file_name: str = "the configuration file",
) -> Settings:
    """Combine flags, environment and configuration file into settings. Raises ConfigError.

    Names in ``flags`` may have dots, dashes or underscores; a flag with the value None was not given. ``file`` is the
    file's content, and ``file_name`` its name for error messages.
    """
    return origins_of(flags, environment=environment, file=file, file_name=file_name)[0]


def origins_of(
    flags: Mapping[str, Any],
    *,
    environment: Mapping[str, str] | None = None,
    file: bytes | None = None,
    file_name: str = "the configuration file",
) -> tuple[Settings, dict[str, str]]:
    """Return the settings as ``load_settings`` does, and the origin of each field that is not a default.

    An origin is ``flag``, ``environment`` or the file's name. Raises ConfigError.
    """
    merged: dict[str, Any] = {}
    origins: dict[str, str] = {}
    for origin, values in (
        (file_name, _from_file(file, file_name) if file is not None else {}),
        ("environment", _from_environment(environment or {})),
        ("flag", {_field(name): value for name, value in flags.items() if value is not None}),
    ):
        merged.update(values)
        origins.update(dict.fromkeys(values, origin))
    for door, port in (("http", 7080), ("kafka", 9092)):
        if merged.get("advertise") and door not in merged:
            merged[door] = f"[::]:{port}" if ":" in str(merged["advertise"]) else f"0.0.0.0:{port}"
    try:
        merged = {field: _plain(field, value) for field, value in merged.items()}
        settings = msgspec.convert(merged, Settings, strict=False)
    except msgspec.ValidationError as error:
        raise ConfigError(_explain(error, merged)) from error
    check(settings)
    return settings, origins


def _plain(field: str, value: Any) -> Any:
    """Return a value without a unit, or a path without ``~``. Raises ConfigError."""
    if not isinstance(value, str):
        return value
    if field in _PATHS:
        return ",".join(map(_without_tilde, value.split(",")))
    try:
        return plain_setting(field, value)
    except ValueError as error:
        raise ConfigError(f"{setting_name(field)}: {error}.") from error


def _without_tilde(path: str) -> str:
    """Replace ``~`` by the home directory, as a shell does, unless there is a directory of this name."""
    return path if os.path.exists(path) else os.path.expanduser(path)


def _from_environment(environment: Mapping[str, str]) -> dict[str, Any]:
    chosen = {
        name: value
        for name, value in environment.items()
        if name.startswith(ENVIRONMENT_PREFIX) and name not in CLIENT_VARIABLES and not _is_service_link(name, value)
    }
    return {_field(name.removeprefix(ENVIRONMENT_PREFIX).lower(), shown=name): v for name, v in chosen.items()}


def _is_service_link(name: str, value: str) -> bool:
    """Return whether Kubernetes has made this variable for a service whose name begins with ``ottla``."""
    return bool(_SERVICE_LINK.search(name) or (name.endswith("_PORT") and _SERVICE_URL.match(value)))


def _from_file(content: bytes, name: str) -> dict[str, Any]:
    return {_field(key, place=f" in {name}"): value for key, value in read_settings_file(content, name)}


def _field(name: str, shown: str | None = None, place: str = "") -> str:
    field = name.replace(".", "_").replace("-", "_")
    if field in Settings.__struct_fields__:
        return field
    if (hint := _place_of(name.replace("_", ".").replace("-", "."))) is not None:
        raise ConfigError(f"{shown or name!r}{place} is not a setting of a node.", hint=hint)
    near = difflib.get_close_matches(field, Settings.__struct_fields__, n=1)
    hint = f"Did you mean {setting_name(near[0])}?" if near else "See docs/configuration.md."
    raise ConfigError(f"{shown or name!r}{place} is not a setting.", hint=hint)


def _place_of(name: str) -> str | None:
    """Return where a setting belongs that is none of a node's. None if it does not exist."""
    from ottla.raft.metadata.config_tables import NEWEST_TABLES

    if (in_ms := in_milliseconds(name)) in NEWEST_TABLES.broker:
        return f"Use {in_ms}, with a unit. While the cluster runs: ottla config set {in_ms}=168h"
    if name in NEWEST_TABLES.broker:
        return f"It is a setting of the cluster. While the cluster runs, use: ottla config set {name}=VALUE"
    if name in NEWEST_TABLES.topic:
        return f"It is a setting of topics: ottla topic set TOPIC {name}=VALUE"
    return None


def in_milliseconds(name: str) -> str:
    """Return the name of the setting in milliseconds for one that Kafka also has in hours and minutes."""
    start, _, unit = name.rpartition(".")
    return f"{start}.ms" if unit in ("hours", "minutes") else ""


def _explain(error: msgspec.ValidationError, merged: Mapping[str, Any]) -> str:
    problem, _, where = str(error).partition(" - at `$.")
    field = where.rstrip("`")
    if not field:
        return str(error)
    if problem.startswith("Expected `") and ", got" in problem:
        kind = problem.removeprefix("Expected `").partition("`")[0].partition(" ")[0]
        return f"{setting_name(field)} is {merged.get(field)!r}, not {_KINDS.get(kind, kind)}."
    return f"{setting_name(field)} is {merged.get(field)!r}: {problem}."
