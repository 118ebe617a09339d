"""Refuses unknown options with a hint that names the right one, also for the option names of Kafka's clients."""

import functools
import inspect
from collections.abc import Callable, Iterable, Mapping

from ..errors import ConfigError

_OF_PRODUCERS = {
    "key_serializer": "key",
    "value_serializer": "value",
    "compression_type": "compression",
    "enable_idempotence": "idempotent",
    "buffer_memory": "buffer_bytes",
    "delivery_timeout_ms": "delivery_timeout_s",
    "request_timeout_ms": "request_timeout_s",
    "max_in_flight_requests_per_connection": "max_in_flight",
    "max_batch_size": "batch_size",
}
_OF_CONSUMERS = {
    "topics": "topic",
    "group_id": "group",
    "group_instance_id": "instance_id",
    "client_rack": "rack",
    "auto_offset_reset": "start",
    "enable_auto_commit": "auto_commit",
    "auto_commit_interval_ms": "commit_interval_s",
    "max_poll_interval_ms": "max_poll_interval_s",
    "max_poll_records": "batches(max_records=...)",
    "consumer_timeout_ms": "read_to_end(), which stops at the end",
    "session_timeout_ms": "session_timeout_s",
    "rebalance_timeout_ms": "max_poll_interval_s",
    "partition_assignment_strategy": "assignors",
    "fetch_max_wait_ms": "max_wait_ms",
    "fetch_max_bytes": "fetch_bytes",
    "max_partition_fetch_bytes": "partition_bytes",
    "check_crcs": "check_crc",
    "isolation_level": "isolation",
    "key_deserializer": "key",
    "value_deserializer": "value",
}
OURS = {**_OF_PRODUCERS, **_OF_CONSUMERS}
"""The replacement for each option of Kafka's clients, whose names may also be written with dots."""

SERVERS = ("bootstrap_servers", "bootstrap_server", "brokers", "broker_list", "server", "hosts", "host", "addresses")
"""Names that other clients have for the addresses of a cluster."""

_ADDRESSES = 'Use servers, an argument of connect(), with HTTP ports: connect("127.0.0.1:7080").'
_SECURITY = "Use ca, an argument of connect(), for TLS; and cert and key for a client certificate."
_LOGIN = "Use user and password, or token, which are arguments of connect()."
_TRANSACTIONS = "Use client.transaction(), with an id and timeout_s."
_AUTOMATIC = "Leave it out: the client needs no such option."
_OF_NODES = "Leave it out: the nodes have a setting for it."
_HINTS = {
    **dict.fromkeys(SERVERS, _ADDRESSES),
    "security_protocol": _SECURITY,
    "transactional_id": _TRANSACTIONS,
    "transaction_timeout_ms": _TRANSACTIONS,
    "client_id": _AUTOMATIC,
    "api_version": _AUTOMATIC,
    "fetch_min_bytes": _AUTOMATIC,
    "metadata_max_age_ms": _AUTOMATIC,
    "reconnect_backoff_ms": _AUTOMATIC,
    "reconnect_backoff_max_ms": _AUTOMATIC,
    "retry_backoff_ms": _AUTOMATIC,
    "retries": "Leave it out: a producer retries for delivery_timeout_s.",
    "max_block_ms": "Leave it out: a producer with a full buffer waits for delivery_timeout_s.",
    "max_request_size": "Leave it out: the topic's max.message.bytes is the limit.",
    "heartbeat_interval_ms": _OF_NODES,
    "allow_auto_create_topics": _OF_NODES,
}
"""The advice about other options of Kafka's clients."""


def fields_of(options_type: type) -> list[str]:
    """Return the field names of an options dataclass."""
    return list(options_type.__dataclass_fields__)  # type: ignore[attr-defined]


def check_names(options_types: Iterable[type], options: Mapping[str, object], arguments: Iterable[str]) -> None:
    """Raise ConfigError if a key of ``options`` is neither a field of ``options_types`` nor in ``arguments``."""
    names = [*arguments, *(name for options_type in options_types for name in fields_of(options_type))]
    for name in options:
        if name not in names:
            raise ConfigError(f"there is no option {name!r}.", hint=_hint_for(name, names))


def only_known_arguments[**P, T](function: Callable[P, T]) -> Callable[P, T]:
    """Make a function refuse unknown keyword arguments with ConfigError and a hint, in place of a bare TypeError."""
    names = list(inspect.signature(function).parameters)

    @functools.wraps(function)
    def call(*args: P.args, **kwargs: P.kwargs) -> T:
        check_names((), kwargs, names)
        return function(*args, **kwargs)

    return call


def _hint_for(name: str, names: list[str]) -> str:
    import difflib

    foreign = name.replace(".", "_")
    if foreign in OURS:
        ours = OURS[foreign]
        if ours in names or not ours.isidentifier():
            return f"Use {ours}."
        return f"Use {ours}, an argument of {'consumer' if foreign in _OF_CONSUMERS else 'producer'}()."
    if foreign.startswith("sasl_"):
        return _LOGIN
    if foreign.startswith("ssl_"):
        return _SECURITY
    if foreign in _HINTS:
        return _HINTS[foreign]
    near = difflib.get_close_matches(name, names, n=1)
    return f"Did you mean {near[0]}?" if near else f"The options are {', '.join(names)}."
