"""All settings of a node, with their types and defaults, and how users write their names."""

import re
from pathlib import Path
from typing import Annotated

import msgspec

from ottla.common.addresses import address_setting, has_port, is_loopback as is_loopback
from ottla.common.errors import ConfigError
from ottla.log.directory.directories import parse_paths
from ottla.protocol.addresses import Address
from ottla.protocol.message import INT32_MAX

# --- Listener addresses -----------------------------------------------------------------------------------------------
# Parses the addresses of a node's listeners, and those that it advertises.

OFF = "off"
"""Value of an optional listener's address that disables it."""
HOST_MAX = 255
WILDCARDS = frozenset({"0.0.0.0", "::"})


def parse_address(text: str, setting: str) -> tuple[str, int]:
    """Parse ``HOST:PORT``, with an IPv6 host in brackets. Raises ConfigError, which names ``setting``."""
    example = 9092 if setting.startswith("kafka") else 8081 if setting == "schemas.http" else 7080
    return address_setting(setting, text, f"127.0.0.1:{example}")


def parse_listening(text: str, setting: str) -> tuple[str, int] | None:
    """Parse the address of a listener, which may be ``off``. Raises ConfigError."""
    return None if text.strip().lower() == OFF else parse_address(text, setting)


def parse_advertised(text: str, port: int, setting: str) -> tuple[str, int]:
    """Parse ``HOST`` or ``HOST:PORT``. ``port`` is the default port. Raises ConfigError, which names ``setting``."""
    if "://" in text:
        raise ConfigError(f"{setting} is {text!r}, not HOST:PORT or HOST.", hint="Leave the scheme out.")
    if not has_port(text):
        host = text.strip("[]")
    else:
        host, port = parse_address(text, setting)
        if port == 0:
            raise ConfigError(
                f"{setting} is {text!r}, and clients cannot connect to port 0.", hint="Name the real port."
            )
    if len(host) > HOST_MAX:
        raise ConfigError(f"{setting} has a host of {len(host)} characters.", hint=f"Use at most {HOST_MAX}.")
    return host, port


def parse_origins(text: str) -> frozenset[str]:
    """Parse comma-separated origins into the form in which browsers send them. Raises ConfigError."""
    origins = set()
    for origin in filter(None, map(str.strip, text.lower().split(","))):
        if not (found := re.fullmatch(r"(https?)://([a-z0-9_.-]+|\[[0-9a-f:]+\])(:[0-9]{1,5})?/?", origin)):
            hint = "Name each origin, such as https://shop.example.com, without a wildcard or a path."
            raise ConfigError(f"http.allowed.origins has {origin!r:.100}, not SCHEME://HOST[:PORT].", hint=hint)
        origins.add(origin.removesuffix("/").removesuffix(":443" if found[1] == "https" else ":80"))
    return frozenset(origins)


# --- Settings ---------------------------------------------------------------------------------------------------------

_Milliseconds = Annotated[int, msgspec.Meta(ge=1, le=86_400_000)]
_LongMilliseconds = Annotated[int, msgspec.Meta(ge=1, le=366 * 86_400_000)]
_Bytes = Annotated[int, msgspec.Meta(ge=1, le=1 << 40)]
_Count = Annotated[int, msgspec.Meta(ge=1, le=1_000_000)]


class Settings(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """All settings of a node. docs/reference/configuration.md describes them."""

    data: str = "./ottla-data"
    http: str = "127.0.0.1:7080"  # HOST:PORT of the HTTP listener
    kafka: str = "127.0.0.1:9092"  # HOST:PORT of the Kafka listener, or off
    kafka_advertise: str | None = (
        None  # HOST or HOST:PORT that Kafka clients connect to; None: see docs/reference/kafka.md
    )
    kafka_external_listen: str = "off"  # HOST:PORT of a second Kafka listener, for clients of another network, or off
    kafka_external_advertise: str | None = None  # HOST or HOST:PORT that its clients connect to
    http_external_listen: str = "off"  # HOST:PORT of a second HTTP listener, for clients of another network, or off
    http_external_advertise: str | None = None  # HOST or HOST:PORT that its clients connect to
    http_allowed_origins: str | None = None  # of web pages that may read and follow keys, comma-separated
    schemas_http: str = "off"  # HOST:PORT of a second port with only the schema registry, or off
    advertise: str | None = None  # host that others reach this node by; http and kafka then default to all addresses
    join: str | None = None  # HOST:PORT of every voter, comma-separated; None: a cluster of its own
    rack: str | None = None
    machine: str | None = None  # a name that all nodes on this machine have in common; None: it has no other node
    processes: Annotated[int, msgspec.Meta(ge=1, le=64)] = 1  # nodes that `ottla start` runs on this machine
    secret_file: str | None = None  # a file whose content all nodes share; they prove it to each other
    secret_file_previous: str | None = None  # a file with another secret that this node accepts, too
    admin_password_file: str | None = None  # a new cluster begins in mode on, and its user admin has this password
    insecure: bool = False  # an open cluster may listen beyond loopback: without a warning, and without a secret
    tls_cert: str | None = None  # PEM file with the node's certificate; None: one of the cluster's own CA
    tls_key: str | None = None  # PEM file with its key; None: it is in the same file
    tls_ca: str | None = None  # PEM file with the CAs of all nodes' certificates; None: those that this machine trusts
    tls_names: str | None = None  # further names of this node for its own CA's certificate, comma-separated
    tls_client_auth: str | None = None  # off, optional or required; None: optional at the Kafka ports
    ssl_principal_mapping_rules: str = "DEFAULT"  # from the names in certificates of foreign CAs to those of users
    oauth_issuer: str | None = None  # whose tokens clients may use, too: the claim iss; None: only the cluster's own
    oauth_audience: str | None = None  # the claim aud that these tokens must have
    oauth_jwks: str | None = None  # file or https URL with the issuer's public keys
    oauth_principal_claim: str = "sub"  # the claim with the user's name
    oauth_roles_claim: str | None = None  # the claim with the user's roles; None: tokens give no roles
    oauth_super: bool = False  # such a token can also log in a super user
    log_level: str = "info"
    request_slow_ms: Annotated[int, msgspec.Meta(ge=0, le=86_400_000)] = 1_000  # slower requests are logged; 0: none
    password_length_min: Annotated[int, msgspec.Meta(ge=1, le=64)] = 8  # of new passwords
    audit_data: bool = False  # the audit log also has the users that read and write topics

    auto_create_topics_enable: bool = True
    delete_topic_enable: bool = True
    num_partitions: _Count = 6
    default_replication_factor: Annotated[int, msgspec.Meta(ge=1, le=7)] | None = None  # None: min(3, brokers)

    auto_leader_rebalance_enable: bool = True  # move leaderships back to the preferred replicas
    leader_imbalance_check_interval_ms: _Milliseconds = 300_000
    broker_heartbeat_interval_ms: _Milliseconds = 250
    broker_session_timeout_ms: _Milliseconds = 3_000
    replica_lag_time_max_ms: _Milliseconds = 5_000
    replica_fetch_wait_max_ms: _Milliseconds = 500
    replica_fetch_max_bytes: _Bytes = 1 << 20  # of one partition in one response
    raft_heartbeat_ms: _Milliseconds = 100
    raft_election_min_ms: _Milliseconds = 500
    raft_election_max_ms: _Milliseconds = 1_000
    raft_snapshot_entries: _Count = 10_000
    raft_snapshot_bytes: _Bytes = 16 << 20
    raft_log_entries_kept: Annotated[int, msgspec.Meta(ge=0, le=1 << 30)] = 1_000  # entries kept behind a snapshot
    quorum_eligible: bool = True  # whether the node may become a voter
    request_timeout_ms: _Milliseconds = 30_000  # of admin requests that need the quorum
    drain_timeout_ms: _Milliseconds = 10_000

    offsets_topic_num_partitions: Annotated[int, msgspec.Meta(ge=1, le=1_000)] | None = None  # 2 per node, at least 6
    offsets_topic_replication_factor: Annotated[int, msgspec.Meta(ge=1, le=7)] | None = None  # None: min(3, brokers)
    offsets_retention_minutes: Annotated[int, msgspec.Meta(ge=1, le=2**31 - 1)] = 10_080  # since the group is empty
    offsets_retention_check_interval_ms: _Milliseconds = 600_000
    offsets_commit_timeout_ms: _Milliseconds = 5_000  # how long a response waits for the commit of the group's records
    transaction_max_timeout_ms: _Milliseconds = 900_000  # longest transaction that a producer may ask for
    transactional_id_expiration_ms: _LongMilliseconds = 604_800_000  # an unused transactional id is forgotten
    transaction_state_log_num_partitions: Annotated[int, msgspec.Meta(ge=1, le=1_000)] = 6  # of __transaction_state
    transaction_state_log_replication_factor: Annotated[int, msgspec.Meta(ge=1, le=7)] | None = None  # min(3, brokers)
    offset_metadata_max_bytes: Annotated[int, msgspec.Meta(ge=0, le=1 << 20)] = 4_096  # of an offset's metadata text
    group_max_groups: Annotated[int, msgspec.Meta(ge=1, le=10_000_000)] = 100_000  # groups that one broker coordinates
    group_max_size: _Count = 1_000  # members of a group with the classic protocol
    group_consumer_max_size: _Count = 1_000  # members of a group with the consumer protocol
    group_consumer_migration_policy: str = "bidirectional"  # how a group with members may change its protocol
    group_min_session_timeout_ms: _Milliseconds = 6_000  # shortest session timeout that a classic member may request
    group_max_session_timeout_ms: _Milliseconds = 1_800_000
    group_initial_rebalance_delay_ms: Annotated[int, msgspec.Meta(ge=0, le=86_400_000)] = 500
    group_consumer_session_timeout_ms: _Milliseconds = 45_000  # of members with the consumer protocol (KIP-848)
    group_consumer_heartbeat_interval_ms: _Milliseconds = 1_000  # sent to members of the consumer protocol
    group_streams_max_size: _Count = 1_000  # members of a group with the streams protocol
    group_streams_session_timeout_ms: _Milliseconds = 45_000  # of members with the streams protocol (KIP-1071)
    group_streams_heartbeat_interval_ms: _Milliseconds = 5_000  # sent to members of the streams protocol
    group_streams_num_standby_replicas: Annotated[int, msgspec.Meta(ge=0, le=2)] = 0  # copies of each task with state
    group_streams_initial_rebalance_delay_ms: Annotated[int, msgspec.Meta(ge=0, le=86_400_000)] = 3_000
    group_share_max_size: _Count = 200  # members of a share group (KIP-932)
    group_share_session_timeout_ms: _Milliseconds = 45_000  # of members of a share group
    group_share_heartbeat_interval_ms: _Milliseconds = 5_000  # sent to members of a share group
    group_share_record_lock_duration_ms: Annotated[int, msgspec.Meta(ge=1_000, le=43_200_000)] = 30_000
    group_share_delivery_count_limit: Annotated[int, msgspec.Meta(ge=1, le=1_000)] = 5  # then the record is dead
    group_share_partition_max_record_locks: Annotated[int, msgspec.Meta(ge=1, le=10_000)] = 2_000

    connections_max: _Count = 2_000  # of the HTTP port, and as many of the Kafka ports
    connections_followers_max: _Count = 10_000  # event streams at an HTTP port, beside those
    connections_max_idle_ms: _Milliseconds = 600_000  # a Kafka connection without requests for this long is closed
    connections_max_reauth_ms: Annotated[int, msgspec.Meta(ge=0, le=86_400_000)] = 0  # limit of a login; 0: none
    kafka_request_bytes_max: _Bytes = 1 << 20  # of a Kafka request, except Produce and those that grow with a group
    handshake_timeout_ms: _Milliseconds = 10_000  # a new connection that sends nothing for this long is closed
    frame_bytes_max: _Bytes = 32 << 20
    produce_validation: str = "all"  # the only value
    stream_requests_max: _Count = 1_000  # in-flight requests of a stream; above that, the node stops reading from it
    stream_inflight_bytes_max: _Bytes = 64 << 20  # the same, in bytes
    stream_send_timeout_ms: _Milliseconds = 30_000  # a client that accepts no response for this long is disconnected
    inflight_bytes_max: _Bytes = 256 << 20  # the memory budget for all clients; see resources/memory_budget.py
    log_dirs: str | None = None  # directories of partition logs, comma-separated; None: DATA/logs
    disk_reserve_bytes: Annotated[int, msgspec.Meta(ge=0, le=1 << 50)] = 128 << 20  # producers leave this much free
    disk_ballast_bytes: Annotated[int, msgspec.Meta(ge=0, le=64 << 20)] = 2 << 20  # see log/directory/ballast.py

    remote_storage_url: str | None = None  # s3://BUCKET/PREFIX, or a directory that all nodes share; None: no tiering
    remote_storage_endpoint: str | None = None  # URL of another server than Amazon's
    remote_storage_region: str | None = None
    remote_storage_key_file: str | None = None  # None: the keys are in the environment
    remote_storage_cloud_login: bool = False  # the machine's cloud is asked for keys
    remote_part_bytes: Annotated[int, msgspec.Meta(ge=1, le=32 << 20)] = 32 << 20  # of an object in the remote store
    remote_backup_interval_ms: Annotated[int, msgspec.Meta(ge=0, le=1 << 40)] = 3_600_000  # into the store; 0: never
    remote_delete_grace_ms: Annotated[int, msgspec.Meta(ge=0, le=1 << 40)] | None = None  # None: three days

    producer_id_expiration_ms: _LongMilliseconds = 86_400_000  # forget idempotent producers that were silent this long
    producer_id_expiration_min_ms: _LongMilliseconds = 600_000  # the same in a partition with over 10,000 producers
    log_retention_check_interval_ms: _Milliseconds = 300_000  # interval of deleting expired segments
    clock_jump_grace_ms: _LongMilliseconds = 3_600_000  # how long a node distrusts a jump of the cluster time
    log_scrub_interval_ms: _LongMilliseconds = 7 * 86_400_000  # interval of reading every log to find damage
    log_cleaner_backoff_ms: _Milliseconds = 15_000  # interval of looking for compacted logs to clean
    log_cleaner_dedupe_buffer_size: _Bytes = 128 << 20  # memory for the keys of one compaction

    def offsets_partitions(self, brokers: int) -> int:
        """Return the number of partitions of a new ``__consumer_offsets``, which can never change.

        The default of two per broker lets every node coordinate groups until the cluster has doubled. With more
        partitions than that, fewer offset commits would share a batch.
        """
        return self.offsets_topic_num_partitions or min(max(6, 2 * brokers), 1_000)

    @property
    def replica_fetch_bytes(self) -> int:
        """``replica.fetch.max.bytes``, limited to the 32 bits of a fetch request. The setting itself may be larger."""
        return min(self.replica_fetch_max_bytes, INT32_MAX)

    @property
    def log_directories(self) -> tuple[Path, ...]:
        return parse_paths(self.log_dirs or "") or (Path(self.data) / "logs",)

    @property
    def http_address(self) -> tuple[str, int]:
        return parse_address(self.http, "http")

    @property
    def kafka_address(self) -> tuple[str, int] | None:
        return parse_listening(self.kafka, "kafka")

    @property
    def kafka_external_address(self) -> tuple[str, int] | None:
        return parse_listening(self.kafka_external_listen, "kafka.external.listen")

    @property
    def http_external_address(self) -> tuple[str, int] | None:
        return parse_listening(self.http_external_listen, "http.external.listen")

    @property
    def listening(self) -> dict[str, tuple[str, int]]:
        """Host and port of each listener that is not off, by the name of its field in ``Settings``."""
        addresses = {
            "http": self.http_address,
            "kafka": self.kafka_address,
            "kafka_external_listen": self.kafka_external_address,
            "http_external_listen": self.http_external_address,
            "schemas_http": self.schemas_address,
        }
        return {field: address for field, address in addresses.items() if address is not None}

    @property
    def schemas_address(self) -> tuple[str, int] | None:
        """Host and port of the schema registry's own port, or None if it is off."""
        return parse_listening(self.schemas_http, "schemas.http")

    def advertised_kafka(self, port: int) -> tuple[str, int]:
        """Return the host and port advertised to Kafka clients. ``port`` is the listener's actual port.

        The host is "" if no address is known that all clients can use. Each client then gets the host by which it
        reached the node.
        """
        if self.kafka_advertise:
            return parse_advertised(self.kafka_advertise, port, "kafka.advertise")
        if self.advertise:
            return self.advertised_host, port
        assert self.kafka_address is not None
        host, _ = self.kafka_address
        return ("" if host in WILDCARDS else host), port

    def advertised_external_kafka(self, port: int) -> tuple[str, int]:
        """Return the host and port advertised to external Kafka clients. ``port`` is the listener's actual port."""
        if self.kafka_external_advertise:
            return parse_advertised(self.kafka_external_advertise, port, "kafka.external.advertise")
        assert self.kafka_external_address is not None
        return self.kafka_external_address[0], port

    def advertised_external_http(self, port: int) -> tuple[str, int]:
        """Return the host and port advertised to external HTTP clients. ``port`` is the listener's actual port."""
        if self.http_external_advertise:
            return parse_advertised(self.http_external_advertise, port, "http.external.advertise")
        assert self.http_external_address is not None
        return self.http_external_address[0], port

    @property
    def allowed_origins(self) -> frozenset[str]:
        return parse_origins(self.http_allowed_origins or "")

    @property
    def http_hosts(self) -> list[str]:
        """The hosts that the HTTP listeners advertise."""
        external = [] if self.http_external_address is None else [self.advertised_external_http(1)[0]]
        return [self.advertised_host, *external]

    def describe_kafka_address(self, port: int) -> str:
        """Return the advertised Kafka address as text for people."""
        host, advertised_port = self.advertised_kafka(port)
        return str(Address(host or "any address of this machine", advertised_port))

    @property
    def advertised_host(self) -> str:
        """The host by which other nodes and clients reach this node."""
        return (self.advertise or self.http_address[0]).strip("[]")

    def advertised_address(self, port: int) -> str:
        """Return this node's advertised ``HOST:PORT``, with an IPv6 host in brackets."""
        return str(Address(self.advertised_host, port))

    @property
    def join_addresses(self) -> tuple[tuple[str, int], ...]:
        """The addresses in ``join``, sorted. Empty for a node that forms a cluster of its own."""
        if not self.join:
            return ()
        parts = [part.strip() for part in self.join.split(",") if part.strip()]
        return tuple(sorted({parse_address(part, "join") for part in parts}))


def setting_name(field: str) -> str:
    """Return the dotted name of a settings field."""
    return field.replace("_", ".")


def option_of(field: str) -> str:
    """Return the text that precedes a setting's value in ``ottla start``, such as ``--set schemas.http=``."""
    return f"--{field} " if field in ("http", "kafka") else f"--set {setting_name(field)}="
