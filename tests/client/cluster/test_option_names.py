"""Users who write an option's name in Kafka's clients learn the one of this SDK."""

from typing import Any

import pytest

from ottla.client import connect, sync
from ottla.client.cluster.option_names import OURS, SERVERS
from ottla.client.errors import ConfigError
from ottla.common.randomness import SystemRandomSource
from tests.helpers.nobody import NOBODY


@pytest.mark.parametrize(
    ("kind", "options", "hint"),
    [
        ("consumer", {"group_id": "billing"}, "Use group."),
        ("consumer", {"group": "billing", "bootstrap_servers": "a:9092"}, "Use servers, an argument of connect()"),
        ("consumer", {"group.id": "billing"}, "Use group."),
        ("consumer", {"groop": "billing"}, "Did you mean group?"),
        ("consumer", {"auto_offset_reset": "none"}, "Where a new reader begins is the option start."),
        ("consumer", {"auto_commit": False}, "Name a group"),
        ("consumer", {"isolation_level": "read_committed"}, "Use isolation."),
        ("producer", {"transactional_id": "t"}, "Use client.transaction()"),
        ("producer", {"group_id": "billing"}, "Use group, an argument of consumer()."),
        ("producer", {"client_id": "me"}, "Leave it out"),
        ("producer", {"sasl_plain_password": "secret"}, "Use user and password"),
        ("producer", {"compression_type": "gzip"}, "Use compression."),
        ("producer", {"compresion": "gzip"}, "Did you mean compression?"),
        ("producer", {"zzz": 1}, "The options are key, value, interceptors, acks, "),
    ],
)
async def test_an_unknown_option_gets_a_hint(kind: str, options: dict[str, Any], hint: str) -> None:
    client = connect(NOBODY)
    with pytest.raises(ConfigError) as refused:
        client.consumer("orders", **options) if kind == "consumer" else client.producer(**options)
    assert hint in refused.value.hint


@pytest.mark.parametrize("connect", [connect, sync.connect])
@pytest.mark.parametrize(
    ("options", "hint"),
    [
        *[({name: "localhost:9092"}, "Use servers, an argument of connect(), with HTTP") for name in SERVERS],
        ({"bootstrap.servers": "localhost:9092"}, "Use servers, an argument of connect(), with HTTP"),
        ({"sevrers": "localhost:7080"}, "Did you mean servers?"),
        ({"servers": {"bootstrap.servers": "localhost:9092"}}, 'Give a string "HOST:PORT'),
        ({"servers": "localhost", "group_id": "billing"}, "Use group, an argument of consumer()."),
        ({"servers": "localhost", "security_protocol": "SSL"}, "Use ca"),
        ({"servers": "localhost", "zzz": "me"}, "The options are servers, "),
        ({"servers": "localhost", "user": "me"}, "Give both."),
        ({"servers": "localhost", "user": "me", "password": "p", "token": "t"}, "Give either a token"),
    ],
)
def test_connect_names_the_right_argument(connect: Any, options: dict[str, Any], hint: str) -> None:
    with pytest.raises(ConfigError) as refused:
        connect(**options)
    assert hint in refused.value.hint


async def test_an_unknown_name_is_reported_before_what_is_missing_without_it() -> None:
    client = connect(NOBODY)
    for options in ({"topics": ["a", "b"]}, {"topic": ["a", "b"], "group_id": "billing"}):
        with pytest.raises(ConfigError) as refused:
            client.consumer(**options)  # type: ignore[call-overload]
        assert refused.value.hint in ("Use topic.", "Use group.")


def test_the_hints_name_options_that_exist() -> None:
    client = connect(NOBODY)
    for ours in {each for each in OURS.values() if each.isidentifier()}:
        with pytest.raises((ConfigError, TypeError)) as refused:
            client.consumer("orders", group="g", **{ours: object()})  # type: ignore[call-overload]
        if "there is no option" in str(refused.value):
            with pytest.raises((ConfigError, TypeError)) as refused:
                client.producer(**{ours: object()})
        assert "there is no option" not in str(refused.value)


def test_connect_takes_a_random_source() -> None:
    given = SystemRandomSource()
    assert connect(NOBODY, random_source=given).cluster.rng is given
    blocking = sync.connect(NOBODY, random_source=given)
    try:
        assert blocking._inner.cluster.rng is given
    finally:
        blocking.close()
