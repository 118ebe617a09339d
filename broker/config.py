"""A node's settings, from flags, ``OTTLA_*`` variables, ``ottla.toml`` and defaults, in this order of precedence.

Unknown names and bad values are errors. The setting ``replica.lag.time.max.ms`` is the field
``replica_lag_time_max_ms``, the environment variable ``OTTLA_REPLICA_LAG_TIME_MAX_MS``, and a (nested or dotted) key of
the file.
"""

import difflib
import os
import re
from collections.abc import Mapping
from itertools import combinations
from typing import Any

import msgspec

from ottla.common.errors import ConfigError
from ottla.common.text_files import one_line_end, read_text
from ottla.common.units import plain_setting
from ottla.protocol.addresses import Address
from ottla.protocol.message import INT32_MAX

from .settings import HOST_MAX, WILDCARDS, Settings, is_loopback, parse_advertised, parse_origins, setting_name

# --- Validation -------------------------------------------------------------------------------------------------------
# Checks of settings that depend on each other, or have rules that types cannot express.

MIGRATION_POLICIES = ("bidirectional", "upgrade", "downgrade", "disabled")
LOG_LEVELS = ("debug", "info", "warning", "error", "critical")


def check(settings: Settings) -> None:
    """Check the settings that depend on each other, or have rules beyond their types. Raises ConfigError."""
    host, _ = settings.http_address
    _check_intervals(settings)
    if settings.group_consumer_migration_policy.lower() not in MIGRATION_POLICIES:
        raise ConfigError(
            f"group.consumer.migration.policy is {settings.group_consumer_migration_policy!r}, "
            f"not one of {', '.join(MIGRATION_POLICIES)}."
        )
    if settings.produce_validation != "all":
        raise ConfigError(
            f"produce.validation is {settings.produce_validation!r}, but a node validates all batches.",
            hint="Remove the setting.",
        )
    if settings.log_level.lower() not in LOG_LEVELS:
        raise ConfigError(f"log.level is {settings.log_level!r}, not one of {', '.join(LOG_LEVELS)}.")
    _check_message_fields(settings)
    if settings.machine is not None and not is_machine_name(settings.machine):
        raise ConfigError(
            f"machine is {settings.machine!r}, which cannot be the name of a machine.",
            hint=f"Use 1 to {HOST_MAX} characters. Names such as 2 and n2 are those of nodes.",
        )
    if len(settings.join_addresses) > 7:
        raise ConfigError("join names more than 7 voters.", hint="Use 1, 3 or 5 voters.")
    _check_listeners(settings, host)
    if settings.secret_file_previous and not settings.secret_file:
        raise ConfigError("secret.file.previous is set, but secret.file is not.", hint="Set both, or none.")
    for field in ("tls_key", "tls_ca"):
        if getattr(settings, field) and not settings.tls_cert:
            raise ConfigError(f"{setting_name(field)} is set, but tls.cert is not.", hint="Set both, or none.")
    if settings.tls_client_auth == "required" and settings.tls_cert and not settings.tls_ca:
        raise ConfigError("tls.client.auth is required, but tls.ca is not set.", hint="Name the CA of the clients.")
    _check_issuer(settings)
    _check_remote(settings)
    _check_protection(settings)


def _check_message_fields(settings: Settings) -> None:
    """Check the size limits of settings that are sent to other nodes, which could not decode larger values."""
    for field in ("advertise", "rack"):
        if (length := len(getattr(settings, field) or "")) > HOST_MAX:
            raise ConfigError(f"{field} has {length} characters.", hint=f"Use at most {HOST_MAX}.")
    if settings.replica_fetch_max_bytes > INT32_MAX and len(settings.join_addresses) > 1:
        raise ConfigError(
            f"replica.fetch.max.bytes is {settings.replica_fetch_max_bytes}.", hint=f"Use at most {INT32_MAX}."
        )


def _check_listeners(settings: Settings, host: str) -> None:
    """Check that each listener has its own port and an address to advertise. ``host`` is the HTTP listener's host."""
    if host in WILDCARDS and not settings.advertise:
        raise ConfigError(
            f"http {settings.http} listens on all addresses of this machine, and other nodes must know one.",
            hint="Add --advertise HOST: the name or address by which other nodes and clients reach this node.",
        )
    kafka = settings.kafka_address
    if kafka is not None:
        settings.advertised_kafka(kafka[1])
    elif settings.kafka_external_address is not None:
        raise ConfigError(
            f"kafka.external.listen is {settings.kafka_external_listen}, but kafka is off.",
            hint="Set kafka to the HOST:PORT for the clients inside. For clients of one kind, set only kafka.",
        )
    for (first, address), (second, other) in combinations(settings.listening.items(), 2):
        if address[1] and address == other:
            raise ConfigError(
                f"{setting_name(first)} and {setting_name(second)} are both {getattr(settings, second)}.",
                hint="Give each listener its own port.",
            )
    _check_external("kafka.external", settings.kafka_external_address, settings.kafka_external_advertise)
    _check_external("http.external", settings.http_external_address, settings.http_external_advertise)
    parse_origins(settings.http_allowed_origins or "")


def _check_intervals(settings: Settings) -> None:
    if settings.raft_election_max_ms <= settings.raft_election_min_ms:
        raise ConfigError("raft.election.max.ms must be above raft.election.min.ms.")
    if 3 * settings.raft_heartbeat_ms >= settings.raft_election_min_ms:  # PySyncObj asserts this
        raise ConfigError(
            "raft.heartbeat.ms must be below a third of raft.election.min.ms, or followers depose healthy leaders."
        )
    if settings.broker_heartbeat_interval_ms >= settings.broker_session_timeout_ms:
        raise ConfigError("broker.heartbeat.interval.ms must be below broker.session.timeout.ms.")
    if settings.group_consumer_heartbeat_interval_ms >= settings.group_consumer_session_timeout_ms:
        raise ConfigError("group.consumer.heartbeat.interval.ms must be below group.consumer.session.timeout.ms.")
    if settings.group_streams_heartbeat_interval_ms >= settings.group_streams_session_timeout_ms:
        raise ConfigError("group.streams.heartbeat.interval.ms must be below group.streams.session.timeout.ms.")
    if settings.group_share_heartbeat_interval_ms >= settings.group_share_session_timeout_ms:
        raise ConfigError("group.share.heartbeat.interval.ms must be below group.share.session.timeout.ms.")
    if settings.group_min_session_timeout_ms > settings.group_max_session_timeout_ms:
        raise ConfigError("group.min.session.timeout.ms must not be above group.max.session.timeout.ms.")


def _check_protection(settings: Settings) -> None:
    """Check that a node has a secret, unless it listens only on loopback or is ``insecure``. Raises ConfigError."""
    if settings.admin_password_file is not None and not settings.secret_file:
        raise ConfigError(
            "admin.password.file is set, but secret.file is not. The nodes of a secured cluster need a secret.",
            hint="Add --secret-file FILE, the same on every node.",
        )
    if settings.secret_file or settings.insecure:
        return
    for listener, address in settings.listening.items():
        if not is_loopback(address[0]):
            raise ConfigError(
                f"{setting_name(listener)} {getattr(settings, listener)} is reachable from the network, "
                "and no secret protects the nodes.",
                code="OTTLA-INSECURE",
                hint="Use --secret-file FILE and --admin-password-file FILE, the same on all nodes, or --insecure.",
            )


def _check_issuer(settings: Settings) -> None:
    needed = ("oauth_issuer", "oauth_audience", "oauth_jwks")
    given = [field for field in needed if getattr(settings, field)]
    missing = [setting_name(field) for field in needed if field not in given]
    if given and missing:
        raise ConfigError(
            f"{setting_name(given[0])} is set, but {' and '.join(missing)} is not.", hint="Set all three, or none."
        )
    source = settings.oauth_jwks or ""
    if "://" in source and not (source.startswith("https://") and "@" not in source):
        raise ConfigError(
            f"oauth.jwks is {source.rpartition('@')[2]!r}, not a file or an https URL without a password.",
            hint="Others could change the keys of a URL without TLS.",
        )


def _check_remote(settings: Settings) -> None:
    """Check the remote store's settings, which clients can read and so must hold no secrets. Raises ConfigError."""
    url, endpoint = settings.remote_storage_url, settings.remote_storage_endpoint
    _check_no_login("remote.storage.endpoint", endpoint or "")
    is_bucket = url is not None and _is_bucket(url)
    for name in ("endpoint", "region", "key_file", "cloud_login"):
        if getattr(settings, f"remote_storage_{name}") and not is_bucket:
            raise ConfigError(
                f"remote.storage.{setting_name(name)} is set, but remote.storage.url names no bucket.",
                hint="Add --remote s3://BUCKET/PREFIX, or remove the setting.",
            )
    if endpoint and not re.fullmatch(r"https?://[^/\s]+(/\S*)?", endpoint):
        raise ConfigError("remote.storage.endpoint is no URL.", hint="For example https://storage.example.com.")
    if settings.remote_storage_key_file and settings.remote_storage_cloud_login:
        raise ConfigError("remote.storage.key.file and remote.storage.cloud.login are both set.", hint="Set only one.")


def _is_bucket(url: str) -> bool:
    from ottla.objects.access import LIKE_URL, BadAccess, is_bucket_url  # a node without a store loads none of this

    if LIKE_URL.match(url):
        _check_no_login("remote.storage.url", url)
    try:
        return is_bucket_url(url)
    except BadAccess as error:
        raise ConfigError(f"remote.storage.url: {error.message}", hint=error.hint) from None


def _check_no_login(name: str, url: str) -> None:
    if set(url) & set("@?#"):
        raise ConfigError(f"{name} has a login or a query.", hint="Keys belong in remote.storage.key.file.")


def _check_external(prefix: str, address: tuple[str, int] | None, advertise: str | None) -> None:
    if address is None:
        if advertise:
            raise ConfigError(
                f"{prefix}.advertise is set, but {prefix}.listen is off.",
                hint=f"Set {prefix}.listen to the HOST:PORT at which the node listens for these clients.",
            )
    elif advertise:
        parse_advertised(advertise, address[1], f"{prefix}.advertise")
    elif address[0] in WILDCARDS:
        raise ConfigError(
            f"{prefix}.listen {Address(*address)} listens on all addresses of this machine, "
            "and its clients must know one.",
            hint=f"Set {prefix}.advertise to the HOST or HOST:PORT by which these clients reach this node.",
        )


def is_machine_name(text: str) -> bool:
    """Return whether a machine may have this name. It must not look like a node's name, such as 2 or n2."""
    return 1 <= len(text) <= HOST_MAX and text.isprintable() and not text.removeprefix("n").isdigit()


# --- The configuration file -------------------------------------------------------------------------------------------
# Reads names and values of settings from TOML. A syntax error quotes its line.

_ERROR_LOCATION = re.compile(r"line ([0-9]+), column [0-9]+")
_BARE_VALUE = re.compile(r"\s*[^=#]+=\s*[^\s\"'\[{]")
_IN_QUOTES = 'Write text in straight quotes, such as "off" or "30s", and true and false in lower case.'
_NAME_IN_NAME = (
    "A name is set twice, or begins a longer one. Write the longer one in quotes: \"kafka.advertise\" = 'HOST'."
)


def read_settings_file(content: bytes, name: str) -> list[tuple[str, Any]]:
    """Return the dotted names and values in a TOML file. Lists of strings are joined by commas. Raises ConfigError."""
    import tomllib  # slow to import, and only needed with a file

    try:
        text = one_line_end(read_text(content))
    except ValueError as error:
        raise ConfigError(f"{name} is not TOML: {error}.") from error
    try:
        return _flatten(tomllib.loads(text), "")
    except ValueError as error:
        raise _explained(error, text, name) from error


def _explained(error: ValueError, text: str, name: str) -> ConfigError:
    location = _ERROR_LOCATION.search(str(error))
    line = text.split("\n")[int(location[1]) - 1] if location else ""
    hint = _NAME_IN_NAME if "overwrite" in str(error) else _IN_QUOTES if _BARE_VALUE.match(line) else ""
    return ConfigError(f"{name} is not TOML: {error}{f': {line[:80]!r}' if line else ''}.", hint=hint)


def _flatten(table: Mapping[str, Any], prefix: str) -> list[tuple[str, Any]]:
    flat: list[tuple[str, Any]] = []
    for key, value in table.items():
        name = f"{prefix}{key}"
        if isinstance(value, dict):
            flat.extend(_flatten(value, f"{name}."))
        elif isinstance(value, list) and all(isinstance(part, str) for part in value):
            flat.append((name, ",".join(value)))
        else:
            flat.append((name, value))
    return flat


# --- Loading and precedence -------------------------------------------------------------------------------------------

ENVIRONMENT_PREFIX = "OTTLA_"
CLIENT_VARIABLES = frozenset(
    {
        "OTTLA_SERVERS",
        "OTTLA_CLIENT_RACK",
        "OTTLA_CONNECT_GROUP",
        "OTTLA_USER",
        "OTTLA_PASSWORD_FILE",
        "OTTLA_TOKEN_FILE",
        "OTTLA_CA",
        "OTTLA_CERT",
        "OTTLA_CERT_KEY",
        "OTTLA_LOGINS",
        "OTTLA_INTERPRETED",
        "OTTLA_REQUIRE_COMPILED",
        "OTTLA_BUILD_CACHE",
    }
)
"""Environment variables that are not settings: those of the command line, the SDK and the compiled data path."""

_SERVICE_LINK = re.compile(r"_(SERVICE_HOST|SERVICE_PORT(_\w+)?|PORT_\d+_(TCP|UDP|SCTP)(_PROTO|_PORT|_ADDR)?)$")
_SERVICE_URL = re.compile(r"(tcp|udp|sctp)://")
_PATHS = frozenset(
    {"data", "log_dirs", "secret_file", "secret_file_previous", "tls_cert", "tls_key", "tls_ca", "oauth_jwks"}
) | {"remote_storage_url", "remote_storage_key_file", "admin_password_file"}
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
    for listener, port in (("http", 7080), ("kafka", 9092)):
        if merged.get("advertise") and listener not in merged:
            merged[listener] = f"[::]:{port}" if ":" in str(merged["advertise"]) else f"0.0.0.0:{port}"
    try:
        merged = {field: _plain(field, value) for field, value in merged.items()}
        settings = msgspec.convert(merged, Settings, strict=False)
    except msgspec.ValidationError as error:
        raise ConfigError(_explain(error, merged)) from error
    check(settings)
    return settings, origins


def _plain(field: str, value: Any) -> Any:
    """Convert a value with a unit (``90m``) to a plain number, or expand ``~`` in a path. Raises ConfigError."""
    if not isinstance(value, str):
        return value
    if field in _PATHS:
        return ",".join(map(_without_tilde, value.split(",")))
    try:
        return plain_setting(field, value)
    except ValueError as error:
        raise ConfigError(f"{setting_name(field)}: {error}.") from error


def _without_tilde(path: str) -> str:
    return path if os.path.exists(path) else os.path.expanduser(path)


def _from_environment(environment: Mapping[str, str]) -> dict[str, Any]:
    chosen = {
        name: value
        for name, value in environment.items()
        if name.startswith(ENVIRONMENT_PREFIX) and name not in CLIENT_VARIABLES and not _is_service_link(name, value)
    }
    return {_field(name.removeprefix(ENVIRONMENT_PREFIX).lower(), shown=name): v for name, v in chosen.items()}


def _is_service_link(name: str, value: str) -> bool:
    """Return whether Kubernetes has created this variable for a service whose name begins with ``ottla``."""
    return bool(_SERVICE_LINK.search(name) or (name.endswith("_PORT") and _SERVICE_URL.match(value)))


def _from_file(content: bytes, name: str) -> dict[str, Any]:
    return {_field(key, location=f" in {name}"): value for key, value in read_settings_file(content, name)}


def _field(name: str, shown: str | None = None, location: str = "") -> str:
    field = name.replace(".", "_").replace("-", "_")
    if field in Settings.__struct_fields__:
        return field
    if (hint := _hint_for_foreign_setting(name.replace("_", ".").replace("-", "."))) is not None:
        raise ConfigError(f"{shown or name!r}{location} is not a setting of a node.", hint=hint)
    near = difflib.get_close_matches(field, Settings.__struct_fields__, n=1)
    hint = f"Did you mean {setting_name(near[0])}?" if near else "See docs/reference/configuration.md."
    raise ConfigError(f"{shown or name!r}{location} is not a setting.", hint=hint)


def _hint_for_foreign_setting(name: str) -> str | None:
    """Return a hint on where to set ``name`` if it is a cluster config or a topic config, or else None."""
    from ottla.protocol.config_tables import NEWEST_TABLES

    if (in_ms := in_milliseconds(name)) in NEWEST_TABLES.broker:
        return f"Use {in_ms}, with a unit. While the cluster runs: ottla config set {in_ms}=168h"
    if name in NEWEST_TABLES.broker:
        return f"It is a setting of the cluster. While the cluster runs, use: ottla config set {name}=VALUE"
    if name in NEWEST_TABLES.topic:
        return f"It is a setting of topics: ottla topic set TOPIC {name}=VALUE"
    return None


def in_milliseconds(name: str) -> str:
    """Return ``X.ms`` for a Kafka setting ``X.hours`` or ``X.minutes``, and an empty string for any other name."""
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
