"""The sources of a setting, and the errors about wrong ones."""

import pytest

from ottla.broker.config import load_settings
from ottla.broker.settings import Settings, parse_address
from ottla.client.cluster.connect_options import parse_servers
from ottla.client.errors import ConfigError

pytestmark = pytest.mark.slow


def test_flags_win_over_the_environment_over_the_file_over_defaults():
    file = b'num.partitions = 1\nrack = "file"\nlog_level = "error"\n[replica.lag.time.max]\nms = 7\n'
    environment = {"OTTLA_NUM_PARTITIONS": "2", "OTTLA_RACK": "environment", "PATH": "/bin"}
    settings = load_settings({"num.partitions": 3, "rack": None}, environment=environment, file=file)
    assert (settings.num_partitions, settings.rack, settings.log_level) == (3, "environment", "error")
    assert settings.replica_lag_time_max_ms == 7
    assert settings.raft_heartbeat_ms == Settings().raft_heartbeat_ms


def test_every_spelling_of_a_name_is_the_same_setting():
    for name in ("num.partitions", "num-partitions", "num_partitions"):
        assert load_settings({name: 4}).num_partitions == 4


def test_variables_of_the_command_line_are_not_the_nodes():
    assert load_settings({}, environment={"OTTLA_SERVERS": "h:1", "OTTLA_CONNECT_GROUP": "shop"}) == Settings()


@pytest.mark.parametrize(
    ("sources", "message"),
    [
        ({"flags": {"num.partition": 3}}, "Did you mean num.partitions?"),
        ({"environment": {"OTTLA_RAKC": "a"}}, "OTTLA_RAKC"),
        ({"file": b"zzz = 1"}, "docs/reference/configuration.md"),
        ({"file": b"= 1"}, "TOML"),
        ({"file": b"\xff"}, "TOML"),
        ({"flags": {"num.partitions": 0}}, "num.partitions is 0"),
        ({"environment": {"OTTLA_NUM_PARTITIONS": "many"}}, "num.partitions is 'many', not a whole number."),
        ({"flags": {"insecure": "maybe"}}, "insecure is 'maybe', not true or false."),
        ({"file": b"= 1", "file_name": "x.toml"}, "x.toml is not TOML"),
        ({"file": b'join = ["a:1", 2]'}, "join is"),
        ({"flags": {"join": "a:1 b:1"}}, "join is 'a:1 b:1', not HOST:PORT"),
        ({"flags": {"http": "http://127.0.0.1:7080"}}, "not HOST:PORT"),
        ({"flags": {"default.replication.factor": 8}}, "default.replication.factor is 8"),
        ({"flags": {"raft.election.min.ms": 1000}}, "raft.election.max.ms"),
        ({"flags": {"raft.heartbeat.ms": 500}}, "raft.heartbeat.ms"),
        ({"flags": {"raft.heartbeat.ms": 200, "raft.election.min.ms": 600}}, "a third of raft.election.min.ms"),
        ({"flags": {"broker.session.timeout.ms": 200}}, "broker.session.timeout.ms"),
        ({"flags": {"log.level": "loud"}}, "log.level is 'loud'"),
        ({"flags": {"join": ",".join(f"h{n}:1" for n in range(8))}}, "more than 7"),
        ({"flags": {"tls.cert": "node.pem", "tls.client.auth": "required"}}, "tls.ca is not set"),
        ({"flags": {"http": "7080"}}, "HOST:PORT"),
        ({"flags": {"join": "a:1,b"}}, "HOST:PORT"),
    ],
)
def test_what_is_wrong_is_named(sources, message):
    with pytest.raises(ConfigError) as refused:
        load_settings(sources.pop("flags", {}), **sources)
    assert message in str(refused.value)


@pytest.mark.parametrize("text", ["", ":", "h:", ":1", "h:-1", "h:65536", "h:1x", "h:\u00b2", "h:" + "9" * 5000])
def test_an_address_that_is_none_is_refused(text):
    with pytest.raises(ConfigError):
        parse_address(text, "http")


def test_addresses():
    assert parse_address("127.0.0.1:0", "http") == ("127.0.0.1", 0)
    assert parse_address("[::1]:7080", "http") == ("::1", 7080)
    assert load_settings({"join": " b:2, a:1,a:1 ,"}).join_addresses == (("a", 1), ("b", 2))
    assert load_settings({"join": ""}).join_addresses == ()


@pytest.mark.parametrize("http", ["0.0.0.0:7080", "[::]:7080"])
def test_every_address_is_none_that_others_could_use(http):
    with pytest.raises(ConfigError, match="--advertise"):
        load_settings({"http": http, "insecure": True})


@pytest.mark.parametrize(
    "beyond", [{"http": "10.0.0.1:7080"}, {"advertise": "node1"}, {"http": "[::]:1", "advertise": "node1"}]
)
def test_beyond_loopback_needs_a_secret_or_an_explicit_opt_out(beyond):
    with pytest.raises(ConfigError) as refused:
        load_settings(beyond)
    assert refused.value.code == "OTTLA-INSECURE"
    load_settings({**beyond, "insecure": True})
    load_settings({**beyond, "secret.file": "key"})


@pytest.mark.parametrize("host", ["127.0.0.1", "127.0.1.1", "127.255.0.9", "[::1]", "localhost"])
def test_on_loopback_no_secret_is_needed(host):
    load_settings({"http": f"{host}:7080"})


def test_an_advertised_node_listens_everywhere_by_default():
    assert load_settings({"advertise": "node1", "insecure": True}).http_address == ("0.0.0.0", 7080)
    assert load_settings({"advertise": "2001:db8::1", "insecure": True}).http_address == ("::", 7080)
    assert load_settings({"advertise": "node1", "insecure": True}).kafka_address == ("0.0.0.0", 9092)
    settings = load_settings({"advertise": "node1", "http": "127.0.0.1:1", "kafka": "off"})
    assert (settings.http_address, settings.advertised_host) == (("127.0.0.1", 1), "node1")


def test_where_kafka_clients_are_sent():
    assert load_settings({"kafka": "127.0.0.1:0"}).advertised_kafka(9) == ("127.0.0.1", 9)
    assert load_settings({"advertise": "node1", "insecure": True}).advertised_kafka(9) == ("node1", 9)
    behind = {"insecure": True, "kafka": "0.0.0.0:9092"}
    assert load_settings(behind).advertised_kafka(9) == ("", 9), "whatever host the client came by"
    assert load_settings(behind | {"kafka.advertise": "k:7"}).advertised_kafka(9) == ("k", 7)
    assert load_settings(behind | {"kafka.advertise": "k"}).advertised_kafka(9) == ("k", 9)
    assert load_settings(behind | {"kafka.advertise": "[2001:db8::1]:7"}).advertised_kafka(9) == ("2001:db8::1", 7)
    assert load_settings(behind | {"kafka.advertise": "2001:db8::1"}).advertised_kafka(9) == ("2001:db8::1", 9)
    assert load_settings({"kafka": "off"}).kafka_address is None


@pytest.mark.parametrize(
    ("flags", "says"),
    [
        ({"kafka": "9092"}, "not HOST:PORT"),
        ({"kafka": "0.0.0.0:9092"}, "is reachable from the network"),
        ({"kafka": "127.0.0.1:7080"}, "are both"),
        ({"kafka.advertise": "k:port"}, "not HOST:PORT"),
        ({"kafka.advertise": "k:0"}, "clients cannot connect to port 0"),
        ({"kafka.advertise": "k" * 256}, "kafka.advertise has a host of 256 characters"),
    ],
)
def test_bad_kafka_addresses_are_refused(flags, says):
    with pytest.raises(ConfigError, match=says):
        load_settings(flags)


def test_a_second_kafka_listener_has_addresses_of_its_own():
    assert load_settings({}).kafka_external_address is None
    at_home = load_settings({"kafka.external.listen": "127.0.0.1:9094"})
    assert at_home.kafka_external_address == ("127.0.0.1", 9094)
    assert at_home.advertised_external_kafka(9) == ("127.0.0.1", 9)
    file = b'advertise = "node1"\nkafka.external.listen = "0.0.0.0:9094"\nkafka.external.advertise = "localhost:29094"'
    inside = load_settings({"insecure": True}, file=file)
    assert (inside.advertised_kafka(9092), inside.advertised_external_kafka(9094)) == (
        ("node1", 9092),
        ("localhost", 29094),
    )


@pytest.mark.parametrize(
    ("flags", "says"),
    [
        ({"listen": "9094"}, "kafka.external.listen is '9094', not HOST:PORT"),
        ({"listen": "127.0.0.1:9092"}, "kafka and kafka.external.listen are both"),
        ({"listen": "127.0.0.1:7080"}, "http and kafka.external.listen are both"),
        ({"listen": "0.0.0.0:9094"}, "Set kafka.external.advertise to"),
        ({"listen": "10.0.0.1:9094"}, "kafka.external.listen 10.0.0.1:9094 is reachable from the network"),
        ({"listen": "127.0.0.1:9094", "advertise": "k:port"}, "kafka.external.advertise is 'k:port', not HOST:PORT"),
        ({"listen": "127.0.0.1:9094", "advertise": "k:0"}, "clients cannot connect to port 0"),
        ({"advertise": "k"}, "but kafka.external.listen is off"),
    ],
)
def test_bad_addresses_of_the_second_listener_are_refused(flags, says):
    with pytest.raises(ConfigError, match=says):
        load_settings({f"kafka.external.{name}": value for name, value in flags.items()})


def test_the_second_listener_needs_the_first():
    with pytest.raises(ConfigError, match="but kafka is off"):
        load_settings({"kafka": "off", "kafka.external.listen": "127.0.0.1:9094"})


def test_a_name_that_begins_another_in_the_file_needs_quotes():
    with pytest.raises(ConfigError, match="Write the longer one in quotes"):
        load_settings({}, file=b'kafka = "127.0.0.1:1"\nkafka.advertise = "k"')
    settings = load_settings({}, file=b'kafka = "127.0.0.1:1"\n"kafka.advertise" = "k"')
    assert settings.advertised_kafka(1) == ("k", 1)


@pytest.mark.parametrize("flags", [{"http": "[::1]:7080"}, {"advertise": "::1", "insecure": True}])
@pytest.mark.parametrize("brackets", [False, True])
def test_an_ipv6_node_finds_itself(flags, brackets):
    if brackets and "advertise" in flags:
        flags = flags | {"advertise": "[::1]"}
    settings = load_settings(flags)
    assert settings.advertised_host == "::1", "as it is written in the voter set, and in URLs"
    assert parse_servers(settings.advertised_address(7)) == (("::1", 7),)


def test_an_advertised_host_that_cannot_be_registered_is_refused_at_the_start():
    with pytest.raises(ConfigError, match=r"advertise has 256 characters\. Use at most 255"):
        load_settings({"advertise": "h" * 256, "insecure": True})


def test_the_variables_of_a_kubernetes_service_are_no_settings():
    links = {
        "SERVICE_HOST": "10.0.0.11",
        "SERVICE_PORT": "7080",
        "SERVICE_PORT_HTTP": "7080",
        "PORT": "tcp://10.0.0.11:7080",
        "PORT_7080_TCP": "tcp://10.0.0.11:7080",
        "PORT_7080_TCP_PROTO": "tcp",
        "PORT_7080_TCP_PORT": "7080",
        "PORT_7080_TCP_ADDR": "10.0.0.11",
    }
    environment = {f"{service}_{name}": value for service in ("OTTLA", "OTTLA_KAFKA") for name, value in links.items()}
    assert load_settings({}, environment={**environment, "OTTLA_RACK": "a"}) == load_settings({"rack": "a"})
    for name in ("OTTLA_PORT", "OTTLA_RAKC", "OTTLA_KAFKA_PORT"):
        with pytest.raises(ConfigError, match=f"'{name}' is not a setting"):
            load_settings({}, environment={**environment, name: "7080"})
