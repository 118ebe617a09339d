"""A table has the rows of its time range, even if timestamps are out of order."""

from datetime import UTC, datetime, timedelta

import pytest

import ottla.client.sync as ottla
from ottla.client import ConfigError
from ottla.client.tables import scan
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


@pytest.mark.parametrize("chunk_bytes", [1, scan.CHUNK_BYTES])
@pytest.mark.parametrize("topic", HOURS)
@pytest.mark.parametrize(("since", "until"), [(1, 3), (0, 5), (None, 3), (1, None), (1, 2), (2, 3), (3, 1), (None, 0)])
def test_a_table_has_exactly_the_rows_of_its_range(client, monkeypatch, chunk_bytes, topic, since, until):
    monkeypatch.setattr(scan, "CHUNK_BYTES", chunk_bytes)
    times = client.table(topic, since=at(since), until=at(until)).to_arrow()["_timestamp"].to_pylist()
    assert times == 2 * [at(hour) for hour in HOURS[topic] if (since or 0) <= hour < (9 if until is None else until)]


def test_a_table_has_ends_only_if_they_divide_its_rows_from_the_others(client):
    assert client.table("sorted", until=at(3)).ends == {0: 3, 1: 3}
    assert client.table("late", until=at(2)).ends == {0: 2, 1: 2}
    with pytest.raises(ConfigError, match="no offsets divide"):
        _ = client.table("late", until=at(3)).ends
