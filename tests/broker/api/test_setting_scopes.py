"""A user who gives a setting in the wrong place learns the right one."""

import pytest

from ottla.broker.api.configs import misplaced_broker_config, misplaced_topic_config
from ottla.broker.config import load_settings
from ottla.common.errors import ConfigError


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("num.partitions", "ottla start --set num.partitions=VALUE"),
        ("retention.ms", "set log.retention.ms"),
        ("log.retention.hours", "ottla config set log.retention.ms=168h"),
        ("log.roll.minutes", "use log.roll.ms"),
        ("log.retention.ms", None),
        ("no.such.thing", None),
    ],
)
def test_what_is_no_config_of_the_cluster(name, expected):
    found = misplaced_broker_config(["log.retention.bytes", name])
    assert found is None if expected is None else expected in found


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("log.retention.ms", "for one topic, set retention.ms"),
        ("leader.replication.throttled.rate", "ottla config set leader.replication.throttled.rate=VALUE"),
        ("num.partitions", "ottla start --set num.partitions=VALUE"),
        ("retention.ms", None),
        ("no.such.thing", None),
    ],
)
def test_what_is_no_config_of_a_topic(name, expected):
    found = misplaced_topic_config([name])
    assert found is None if expected is None else expected in found


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("log.retention.ms", "ottla config set log.retention.ms=VALUE"),
        ("cleanup.policy", "ottla topic set TOPIC cleanup.policy=VALUE"),
        ("log.retention.hours", "ottla config set log.retention.ms=168h"),
        ("num.partition", "Did you mean num.partitions?"),
    ],
)
def test_what_is_no_setting_of_a_node(name, expected):
    with pytest.raises(ConfigError) as refused:
        load_settings({}, file=f'{name} = "1"'.encode())
    assert expected in str(refused.value)
