"""The settings for the position at which a share group begins to read a topic, in Kafka's words."""

import pytest

from ottla.protocol.group_configs import group_configs_at
from ottla.protocol.share_groups import duration_ms, is_start

pytestmark = pytest.mark.slow

HOUR_MS = 3_600_000


@pytest.mark.parametrize(
    ("text", "ms"),
    [
        ("PT1H", HOUR_MS),
        ("P1D", 24 * HOUR_MS),
        ("P2DT3H4M5.678S", 183_845_678),
        ("pt0,5s", 500),
        ("PT0S", 0),
        ("P1DT-1H", 23 * HOUR_MS),
        ("-PT-1H", HOUR_MS),
        ("PT-0.5S", None),
        ("PT1.S", 1_000),
        ("-PT1H", None),
        ("P-1D", None),
        ("", None),
        ("P", None),
        ("PT", None),
        ("P1DT", None),
        ("1H", None),
        ("P1Y", None),
        ("P1W", None),
        ("PT1H30", None),
        ("PT1.0123456789S", None),
        ("PT\uff11H", None),
        ("P106751991167301D", None),
        (" PT1H", None),
        ("PT1H\n", None),
    ],
)
def test_durations_are_read_as_kafka_reads_them(text: str, ms: int | None) -> None:
    assert duration_ms(f"by_duration:{text}") == ms
    assert is_start(f"by_duration:{text}") is (ms is not None)


def test_other_values_are_refused_with_those_that_are_legal() -> None:
    rule = group_configs_at(2)["share.auto.offset.reset"]
    assert [value for value in ("earliest", "latest", "by_duration:PT1H") if rule.validation_error(value)] == []
    for value in ("none", "by_duration", "by_duration:", "by_duration:1h", "EARLIEST", ""):
        assert "by_duration:PT1H" in (rule.validation_error(value) or "")
