"""Users who write an option's name in Kafka's clients learn the one of this SDK."""

from typing import Any

import pytest

from ottla.cli.records.queue_jobs import _environment
from ottla.client import Retry, UndecodableRecord, connect, sync
from ottla.client.cluster.option_names import OURS, SERVERS
from ottla.client.errors import ConfigError
from ottla.client.queue.job import JobFields, Lock
from ottla.client.rebalancing import Move
from ottla.client.records import ConsumerRecord
from ottla.common.randomness import SystemRandomSource
from ottla.connect import testing
from ottla.connect.testing import MemoryLedger, MemoryOffsetStore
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


@pytest.mark.parametrize("name", ["random_source", "chance"])
def test_connect_takes_a_random_source_by_both_names(name: str) -> None:
    given: dict[str, Any] = {name: SystemRandomSource()}
    assert connect(NOBODY, **given).cluster.rng is given[name]
    blocking = sync.connect(NOBODY, **given)
    try:
        assert blocking._inner.cluster.rng is given[name]
    finally:
        blocking.close()
    for function in (connect, sync.connect):
        with pytest.raises(ConfigError, match="former name"):
            function(NOBODY, random_source=given[name], chance=given[name])


def test_former_names_have_the_values_of_the_current_ones() -> None:
    record = ConsumerRecord(topic="jobs", partition=0, offset=7, timestamp_ms=0, key=None, value=b"", headers=())
    job: Any = JobFields(record, Lock(0, 7, 3, 0), attempt=2, last_attempt=False)
    assert job.acquisition == job.taking == 3
    assert _environment(job)["OTTLA_ACQUISITION"] == _environment(job)["OTTLA_TAKING"] == "3"
    move = Move(("orders", 1), (), ())
    assert move.topic_partition == move.place == ("orders", 1)
    assert str(Retry(reason="busy")) == str(Retry(why="busy")) == str(Retry("busy")) == "busy"
    assert "broken" in str(UndecodableRecord("orders", 0, 7, "value", why=ValueError("broken")))
    assert MemoryLedger is MemoryOffsetStore
    assert testing.MemoryOutputs is testing.MemorySourceOutputs
    with pytest.raises(TypeError, match="two reasons"):
        Retry("busy", reason="late")
