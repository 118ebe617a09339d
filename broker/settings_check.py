"""Checks of settings that depend on each other, or have rules that types cannot express."""

from ottla.protocol.errors import ConfigError

from .listener_addresses import HOST_MAX, WILDCARDS, is_loopback
from .settings import Settings, setting_name

MIGRATION_POLICIES = ("bidirectional", "upgrade", "downgrade", "disabled")
LOG_LEVELS = ("debug", "info", "warning", "error", "critical")


def check(settings: Settings) -> None:
    """Check the settings together. Raises ConfigError."""
    host, _ = settings.http_address
    _check_intervals(settings)
    if settings.group_consumer_migration_policy.lower() not in MIGRATION_POLICIES:
        raise ConfigError(
            f"group.consumer.migration.policy is {settings.group_consumer_migration_policy!r}, "
            f"not one of {', '.join(MIGRATION_POLICIES)}."
        )
    if settings.produce_validation not in ("sample", "all"):
        raise ConfigError(f"produce.validation is {settings.produce_validation!r}, not one of sample, all.")
    if settings.log_level.lower() not in LOG_LEVELS:
        raise ConfigError(f"log.level is {settings.log_level!r}, not one of {', '.join(LOG_LEVELS)}.")
    if len(settings.advertise or "") > HOST_MAX:
        raise ConfigError(f"advertise has {len(settings.advertise or '')} characters.", hint=f"Use at most {HOST_MAX}.")
    if settings.machine is not None and not is_machine_name(settings.machine):
        raise ConfigError(
            f"machine is {settings.machine!r}, which cannot be the name of a machine.",
            hint=f"Use 1 to {HOST_MAX} characters. Names such as 2 and n2 are those of nodes.",
        )
    if len(settings.join_addresses) > 7:
        raise ConfigError("join names more than 7 voters.", hint="Use 1, 3 or 5 voters.")
    if host in WILDCARDS and not settings.advertise:
        raise ConfigError(
            f"http {settings.http} listens on all addresses of this machine, and other nodes must know one.",
            hint="Add --advertise HOST: the name or address by which other nodes and clients reach this node.",
        )
    kafka = settings.kafka_address
    if kafka is not None:
        settings.advertised_kafka(kafka[1])
        if kafka[1] and kafka == settings.http_address:
            raise ConfigError(f"http and kafka are both {settings.kafka}.", hint="Give each listener its own port.")
    _check_external(settings)
    for door, other in {"http": settings.http_address, "kafka": kafka}.items():
        if other == settings.schemas_address and other is not None and other[1]:
            raise ConfigError(
                f"{door} and schemas.http are both {settings.schemas_http}.", hint="Give each listener its own port."
            )
    if settings.secret_file_previous and not settings.secret_file:
        raise ConfigError("secret.file.previous is set, but secret.file is not.", hint="Set both, or none.")
    for field in ("tls_key", "tls_ca"):
        if getattr(settings, field) and not settings.tls_cert:
            raise ConfigError(f"{setting_name(field)} is set, but tls.cert is not.", hint="Set both, or none.")
    _check_issuer(settings)
    _check_protection(settings)


def _check_intervals(settings: Settings) -> None:
    """Check intervals and timeouts that must be in a certain order. Raises ConfigError."""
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
    """Check that a node without a secret cannot be reached from the network. Raises ConfigError."""
    if settings.secret_file or settings.insecure:
        return
    doors = {
        "http": settings.http_address,
        "kafka": settings.kafka_address,
        "kafka_external_listen": settings.kafka_external_address,
        "schemas_http": settings.schemas_address,
    }
    for door, address in doors.items():
        if address is not None and not is_loopback(address[0]):
            raise ConfigError(
                f"{setting_name(door)} {getattr(settings, door)} is reachable from the network, "
                "and no secret protects the nodes.",
                code="OTTLA-INSECURE",
                hint="Use --secret-file FILE (the same on every node), or --insecure on a private network.",
            )


def _check_issuer(settings: Settings) -> None:
    """Check the settings for the tokens of another issuer. Raises ConfigError."""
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


def _check_external(settings: Settings) -> None:
    """Check the settings of the external Kafka listener. Raises ConfigError."""
    address, text = settings.kafka_external_address, settings.kafka_external_listen
    if address is None and settings.kafka_external_advertise:
        raise ConfigError(
            "kafka.external.advertise is set, but kafka.external.listen is off.",
            hint="Set kafka.external.listen to the HOST:PORT at which the node listens for these clients.",
        )
    if address is None:
        return
    if settings.kafka_address is None:
        raise ConfigError(
            f"kafka.external.listen is {text}, but kafka is off.",
            hint="Set kafka to the HOST:PORT for the clients inside. For clients of one kind, set only kafka.",
        )
    for door, other in (("http", settings.http_address), ("kafka", settings.kafka_address)):
        if address[1] and address == other:
            raise ConfigError(
                f"{door} and kafka.external.listen are both {text}.", hint="Give each listener its own port."
            )
    if address[0] in WILDCARDS and not settings.kafka_external_advertise:
        raise ConfigError(
            f"kafka.external.listen {text} listens on all addresses of this machine, and its clients must know one.",
            hint="Set kafka.external.advertise to the HOST or HOST:PORT by which these clients reach this node.",
        )
    settings.advertised_external_kafka(address[1])


def is_machine_name(text: str) -> bool:
    """Return whether a machine may have this name. Commands must be able to tell it from a node's, such as n2."""
    return 1 <= len(text) <= HOST_MAX and text.isprintable() and not text.removeprefix("n").isdigit()
