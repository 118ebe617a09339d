"""Needs java, and the directory of Apache Kafka's jars in OTTLA_KAFKA_JARS."""

import asyncio
import os
import random
import shutil
from contextlib import AsyncExitStack, closing
from pathlib import Path

import pytest

from tests.processes.harness import Cluster

from ..oracle import ApacheKafka
from .known import KNOWN, is_known
from .pair import Pair
from .scenarios import SCENARIOS

pytestmark = pytest.mark.real_system

ONE_BROKER = """
default.replication.factor=1
min.insync.replicas=1
offsets.topic.replication.factor=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
transaction.state.log.num.partitions=1
broker.session.timeout.ms=60000
log.cleaner.backoff.ms=200
log.cleaner.dedupe.buffer.size=4000000
"""


@pytest.fixture(scope="module")
def addresses(tmp_path_factory):
    jars = os.environ.get("TESTS_KAFKA_JARS")
    if not jars or shutil.which("java") is None:
        pytest.skip("needs java and Apache Kafka's jars in OTTLA_KAFKA_JARS")
    directory, stack = tmp_path_factory.mktemp("differential"), AsyncExitStack()

    async def start():
        kafka = ApacheKafka(directory / "kafka", Path(jars), 1, ONE_BROKER)
        stack.push_async_exit(kafka.__aexit__)
        await kafka.start()
        ottla = Cluster(directory, 1, "--set", "log.cleaner.backoff.ms=200", kafka=True)
        return (await stack.enter_async_context(ottla)).kafka_servers, kafka.kafka_servers

    with asyncio.Runner() as runner:
        try:
            yield runner.run(start())
        finally:
            runner.run(stack.aclose())


@pytest.mark.processes
@pytest.mark.xdist_group("differential")
def test_ottla_responds_as_apache_kafka_does(addresses, seed):
    """One test runs both seeds, so that parallel workers do not each start both brokers."""
    unknown, compared = [], 0
    for each_seed in (seed, seed + 1):
        for scenario in SCENARIOS:
            name = f"{scenario.__name__}-{each_seed}"
            with closing(Pair(*addresses, random.Random(name), name)) as pair:
                scenario(pair)
            assert pair.compared, name
            compared += pair.compared
            unknown += [f"{name}: {each}" for each in pair.differences if not is_known(each)][:5]
    print(f"{compared} comparisons")
    assert not unknown, "\n".join(unknown)


def test_every_known_difference_is_documented():
    docs = Path(__file__).parents[3] / "docs"
    page = " ".join(
        word for part in ("reference", "internals") for word in (docs / part / "kafka.md").read_text().split()
    )
    assert [sentence for sentence in KNOWN if sentence not in page] == []
