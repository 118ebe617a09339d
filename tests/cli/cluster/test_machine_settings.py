"""The settings of each process of `ottla start --processes N`."""

from pathlib import Path

import pytest

from ottla.broker.config import load_settings
from ottla.broker.settings import Settings
from ottla.cli.cluster.machine_settings import all_settings, check_left_behind, settings_of
from ottla.client.errors import ConfigError, OttlaError

pytestmark = pytest.mark.slow

THREE = {
    "processes": 3,
    "advertise": "db1",
    "insecure": True,
    "kafka_external_listen": "0.0.0.0:9192",
    "kafka_external_advertise": "[2001:db8::1]:9292",
    "kafka_advertise": "2001:db8::2",
    "data": "/d",
    "log_dirs": "/disk1,/disk2",
    "join": "db1:7080,db2:7080",
}


def test_the_first_process_is_the_node_that_was_there() -> None:
    settings = load_settings(THREE)
    first, second, third = all_settings(settings)
    assert {name for name in Settings.__struct_fields__ if getattr(first, name) != getattr(settings, name)} == {
        "machine"
    }
    assert [each.machine for each in (first, second, third)] == ["db1"] * 3
    assert (third.data, third.log_dirs) == ("/d/process3", "/disk1/process3,/disk2/process3")
    assert (second.http, second.kafka) == ("0.0.0.0:7081", "0.0.0.0:9093")
    assert (third.kafka_external_listen, third.kafka_external_advertise) == ("0.0.0.0:9194", "[2001:db8::1]:9294")
    assert (third.kafka_advertise, third.schemas_http) == ("2001:db8::2", "off")
    assert (second.join, second.quorum_eligible, first.quorum_eligible) == ("db1:7080", False, True)


@pytest.mark.parametrize(("host", "machine"), [("n2", "machine-n2"), ("10", "machine-10"), ("::1", "::1")])
def test_a_machine_never_has_the_name_of_a_node(host: str, machine: str) -> None:
    assert settings_of(load_settings({"advertise": host, "insecure": True}), 1).machine == machine
    with pytest.raises(ConfigError, match="cannot be the name of a machine"):
        load_settings({"machine": "n2"})


@pytest.mark.parametrize(
    ("addresses", "says"),
    [
        ({"http": "127.0.0.1:0"}, "need a port to count from"),
        ({"http": "127.0.0.1:9091"}, "two of the 3 processes would listen on port 9092"),
        ({"kafka": "127.0.0.1:65534"}, "kafka is 127.0.0.1:65534, and there are not 2 ports above it"),
    ],
)
def test_ports_that_cannot_be_counted_up_are_refused(addresses: dict[str, str], says: str) -> None:
    with pytest.raises(ConfigError, match=says):
        all_settings(load_settings({"processes": 3, **addresses}))


def test_a_process_with_partitions_is_not_left_behind(tmp_path: Path) -> None:
    log = tmp_path / "process2" / "logs" / "orders-0"
    log.mkdir(parents=True)
    check_left_behind(load_settings({"data": str(tmp_path), "processes": 2}))
    with pytest.raises(OttlaError) as refused:
        check_left_behind(load_settings({"data": str(tmp_path)}))
    assert refused.value.code == "OTTLA-NODE-AWAY"
    log.rename(log.with_name("orders-0.AAAAAAAAAAAAAAAAAAAAAA-stray"))
    check_left_behind(load_settings({"data": str(tmp_path)}))
