"""A cluster in which the quorum's leader has no Kafka port."""

from collections.abc import Iterator

import pytest

from .conftest import KAFKA, start
from .records import not_offered_is_a_skip
from .target import Target, running
from .worker import Worker

pytestmark = [pytest.mark.processes, pytest.mark.nightly]


@pytest.fixture(scope="module")
def partly_hidden(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Target]:
    with running(tmp_path_factory.mktemp("hidden"), KAFKA, hidden=True) as target:
        yield target


@not_offered_is_a_skip
def test_topics_are_made_while_a_hidden_node_leads(
    client: Worker, partly_hidden: Target, tmp_path_factory: pytest.TempPathFactory
) -> None:
    topic = partly_hidden.name()
    other = start(client.name, partly_hidden, tmp_path_factory.mktemp(client.name))
    try:
        found = other.admin("cluster")
        assert found["controller"] in found["brokers"]
        other.admin("create_topic", topic=topic, partitions=1, replicas=2, configs={})
        partly_hidden.until_known(topic)
        assert topic in other.admin("topics")
    finally:
        other.close()
