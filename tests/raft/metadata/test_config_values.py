"""From level 3 on, configs are parsed as in Kafka. The expected values are what Apache Kafka 4.4.0 has answered."""

import pytest
from hypothesis import given, strategies as st

from ottla.protocol.config_rules import canonical
from ottla.protocol.config_tables import tables_at
from ottla.raft.metadata.commands import ConfigChange, LongConfigChange
from ottla.raft.metadata.legacy import AlterConfigs2, AlterConfigs3, AlterGroupConfigs2, CreateTopic4
from ottla.raft.metadata.results import Done, Refused
from tests.broker.small_quorum import TOPIC, A, SmallQuorum
from tests.released.decisions import VALUES

REFUSED = None
SHOWN = {
    "retention.ms": {
        " 1000": "1000",
        "+5": "5",
        "007": "7",
        "-0": "0",
        "5\n": "5",
        "0" * 30 + "5": "5",
        **dict.fromkeys(("1e3", "1_000", "\xa05", "", "-2", "0x10", "5L"), REFUSED),
    },
    "retention.bytes": {"-5": "-5", str(-(2**63)): str(-(2**63)), str(-(2**63) - 1): REFUSED},
    "max.message.bytes": {"0": "0"},
    "segment.index.bytes": {"4": "4", "3": REFUSED},
    "min.cleanable.dirty.ratio": {
        ".01": "0.01",
        "1e-2": "0.01",
        "1": "1.0",
        "0": "0.0",
        "-0": "-0.0",
        "1e-4": "1.0E-4",
        "0.001": "0.001",
        "1.": "1.0",
        "1.00000000000000000001": "1.0",
        "1e-400": "0.0",
        "4.9e-324": "4.9E-324",
        **dict.fromkeys(("0.5f", "0.5D", "0x1p-1", "+.5e0", "0x.8p0d"), "0.5"),
        **dict.fromkeys(("Infinity", ".", "1e", "0x1", "nan"), REFUSED),
    },
    "cleanup.policy": {
        "": "",
        " ": "",
        "compact, delete": "compact,delete",
        "delete,delete": "delete",
        "compact,delete,compact": "compact,delete",
        **dict.fromkeys((",", "compact,", "DELETE", "[compact]"), REFUSED),
    },
    "preallocate": {" TRUE ": "true", "1": REFUSED, "": REFUSED},
    "compression.type": {" gzip ": "gzip", "GZIP": REFUSED},
    "compression.gzip.level": {"0": REFUSED, "9": "9"},
    "leader.replication.throttled.replicas": {
        "0:1, 1:1": "0:1,1:1",
        " * ": "*",
        "*,*": REFUSED,
        "0 : 1": REFUSED,
        **{same: same for same in ("0:1,0:1", "0:1,,1:1", ",", "*,", "01:1", "99999999999:1")},
    },
    "segment.jitter.ms": {"999999999999": "999999999999"},
    "local.retention.ms": {"999999999999": "999999999999", "-1": "-1"},
    "remote.copy.lag.ms": {"999999999999": "999999999999", "-1": "-1"},
    "remote.copy.lag.bytes": {"5": "5"},
    "remote.log.copy.disable": {"true": "true"},
    "remote.log.delete.on.disable": {"true": "true"},
    "remote.storage.enable": {"true": REFUSED, "FALSE": "false"},
    "internal.segment.bytes": {"100": "100"},
    "max.decompressed.message.bytes": {"5": "5"},
    "unclean.leader.election.enable": {"False": "false"},
}
ONLY_KAFKA_ACCEPTS = [
    ("unclean.leader.election.enable", "true"),
    ("min.cleanable.dirty.ratio", "NaN"),
    ("retention.ms", "\uff11\uff12"),
]


@pytest.fixture
def quorum() -> SmallQuorum:
    quorum = SmallQuorum(A, level=2)
    quorum.finalize(3)
    quorum.decide(CreateTopic4("t", TOPIC, 1, 1))
    return quorum


def stored(quorum: SmallQuorum, name: str, value: str, op: str = "set") -> str | None:
    result = quorum.decide(AlterConfigs3(TOPIC, "", (LongConfigChange(name, op, value),)))
    if isinstance(result, Refused):
        assert result.code == "INVALID_CONFIG"
        return REFUSED
    return quorum.image.topics["t"].configs[name]


@pytest.mark.parametrize("name", SHOWN)
def test_a_value_is_refused_or_stored_as_kafka_shows_it(quorum: SmallQuorum, name: str) -> None:
    assert {value: stored(quorum, name, value) for value in SHOWN[name]} == SHOWN[name]
    for number, (value, shown) in enumerate(SHOWN[name].items()):
        result = quorum.decide(CreateTopic4(f"t{number}", f"{number:022}", 1, 1, configs={name: value}))
        assert (REFUSED if isinstance(result, Refused) else result.configs[name]) == shown


@pytest.mark.parametrize(("name", "value"), ONLY_KAFKA_ACCEPTS)
def test_some_values_of_kafka_stay_refused(quorum: SmallQuorum, name: str, value: str) -> None:
    assert stored(quorum, name, value) is REFUSED


def test_elements_are_appended_and_subtracted_whatever_blanks_they_have(quorum: SmallQuorum) -> None:
    steps = [
        ("append", " compact ", "delete,compact"),
        ("append", "compact", "delete,compact"),
        ("append", "", REFUSED),
        ("subtract", "", "delete,compact"),
        ("subtract", "delete, compact", ""),
        ("append", "compact,compact", "compact"),
    ]
    assert [(op, value, stored(quorum, "cleanup.policy", value, op)) for op, value, _ in steps] == steps
    assert stored(quorum, "retention.ms", "1", "append") is REFUSED


def test_brokers_and_groups_parse_in_the_same_way(quorum: SmallQuorum) -> None:
    typed = {"log.retention.ms": " +5000", "log.cleaner.min.cleanable.ratio": ".01", "log.preallocate": "TRUE"}
    assert quorum.decide(AlterConfigs3(None, "", tuple(LongConfigChange(k, "set", typed[k]) for k in typed))) == Done()
    assert list(quorum.image.broker_configs[""].values()) == ["off", "5000", "0.01", "true"]
    typed = {
        "consumer.session.timeout.ms": " +50000",
        "share.renew.acknowledge.enable": "FALSE",
        "share.auto.offset.reset": " earliest ",
        "consumer.assignment.interval.ms": "5",
    }
    assert quorum.decide(AlterGroupConfigs2("g", tuple(ConfigChange(k, "set", typed[k]) for k in typed))) == Done()
    assert list(quorum.image.group_configs["g"].values()) == ["50000", "false", "earliest", "5"]


def test_whatever_level_2_has_stored_stays_legal(quorum: SmallQuorum) -> None:
    for name in tables_at(2).topic:
        for value in (*VALUES, "\xa0gzip", "0:1 ,1:1"):
            if quorum.decide(AlterConfigs2(TOPIC, "", (LongConfigChange(name, "set", value),), True)) == Done():
                assert stored(quorum, "segment.bytes", "99") == "99", (name, value)


@given(st.sampled_from(sorted(tables_at(3).topic)), st.text("0123456789+-.,:*eExXpPfdtrueTRUE \t", max_size=8))
def test_a_canonical_value_is_its_own_canonical_form(name: str, value: str) -> None:
    rule = tables_at(3).topic[name]
    once = canonical(rule, value)
    assert canonical(rule, once) == once
    if rule.validation_error(once) is None and rule.kind in ("int", "long", "double"):
        (float if rule.kind == "double" else int)(once)


@pytest.mark.parametrize("name", ["retention.ms", "min.cleanable.dirty.ratio", "leader.replication.throttled.replicas"])
def test_a_very_long_number_is_refused(quorum: SmallQuorum, name: str) -> None:
    for value in ("9" * 200_000, "9" * 200_000 + ":1", "0x1p" + "9" * 9):
        assert stored(quorum, name, value) is REFUSED
