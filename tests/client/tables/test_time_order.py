"""The warnings of a table whose timestamps are out of order."""

from datetime import UTC, datetime, timedelta

import pytest

import ottla.client.sync as ottla
from ottla.client.tables import time_order
from ottla.client.testing import cluster

START = datetime.now(UTC).replace(microsecond=0) - timedelta(days=1)
HOURS = {"sorted": [0, 1, 2, 3, 4], "stations": [0, 1, 2, 3, 4] * 3, "late": [0, 1, 2, 3, 4, 2]}


def at(hour):
    return None if hour is None else START + timedelta(hours=hour)


@pytest.fixture(scope="module")
def client():
    with cluster(num_partitions=2) as servers, ottla.connect(servers) as client:
        with client.producer() as producer:
            for topic, hours in HOURS.items():
                for hour in hours:
                    for partition in (0, 1):
                        producer.send_nowait(topic, b"x", None, None, partition, int(at(hour).timestamp() * 1000))
        yield client


@pytest.mark.parametrize(
    ("topic", "since", "until", "warning"),
    [
        ("sorted", 1, 3, None),
        ("stations", 0, 5, None),
        ("stations", 1, 3, "lacks: 8."),
        ("stations", None, 3, "lacks: 12."),
        ("stations", 1, None, "from before `since`"),
        ("late", 1, 2, None),
        ("late", 2, 3, "lacks: 2."),
    ],
)
def test_a_table_has_the_rows_of_its_range_or_warns(client, caplog, topic, since, until, warning):
    times = client.table(topic, since=at(since), until=at(until)).to_arrow()["_timestamp"].to_pylist()
    is_exact = times == 2 * [at(hour) for hour in HOURS[topic] if (since or 0) <= hour < (until or 9)]
    assert is_exact == (warning is None)
    messages = [each.message for each in caplog.records if each.name == "ottla.client"]  # the node logs here, too
    assert [warning in message for message in messages] == ([] if is_exact else [True])


@pytest.mark.parametrize("limit", ["CHECKED_RECORDS_MAX", "CHECKED_BYTES_MAX"])
@pytest.mark.parametrize(("topic", "warning"), [("sorted", "too many records"), ("late", "at least 1.")])
def test_an_incomplete_check_is_reported(client, caplog, monkeypatch, limit, topic, warning):
    monkeypatch.setattr(time_order, limit, 1)
    client.table(topic, until=at(3))
    assert warning in caplog.text
