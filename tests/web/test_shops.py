"""Under load and faults, each committed order gives one record, no other order gives any, and all are handled.

The judges are PostgreSQL's rows and confluent-kafka, which share no code with the SDK.
With ``-s`` a test prints its counts.
"""

import asyncio
import json
import re
from collections import Counter
from contextlib import closing

import psycopg
import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, TopicPartition

import ottla.client.sync as ottla
from tests.connect import postgres_server
from tests.helpers.examples import examples
from tests.helpers.polling import wait_until
from tests.processes.harness import Cluster

from .load import Load
from .programs import TIMEOUT_S
from .shop import Shop

pytestmark = pytest.mark.real_system

SERVERS = {
    "uvicorn": "uvicorn",
    "sync-preload": "--worker-class sync --preload",
    "gthread-preload": "--worker-class gthread --threads 4 --preload",
    "gevent": "--worker-class gevent",
    "gevent-preload": "--worker-class gevent --preload",
}
FAULTS = examples(20, quick=8)
ORDERS_BETWEEN_FAULTS = 10
SETTINGS = (  # so that others soon get the work of a killed process
    "group.consumer.session.timeout.ms=10000",
    "group.share.session.timeout.ms=10000",
    "group.share.heartbeat.interval.ms=1000",
    "group.share.record.lock.duration.ms=10000",
)
EXPECTED_LINES = re.compile(
    r"""
    INFO:\ .* | \[[^]]+\]\ \[\d+\]\ \[INFO\]\ .*  # uvicorn and gunicorn
    | .*\ Worker\ \(pid:\d+\)\ was\ sent\ SIG(KILL|TERM)!.*  # gunicorn repeats SIGTERM until a worker has ended
    | [-\d]+\ [\d:,]+\ INFO\ outbox\ runs\.  # the relay
    | SIGTERM:\ waiting\ for\ the\ running\ jobs\ .*  # the task worker
    | A\ consumer\ of\ the\ group\ shipping\ waits\ for\ \d+\ partitions?\ .*  # of a killed web worker
    | .*\ The\ (client|producer)\ keeps\ trying\. | .*The\ cluster\ answers\ again,\ .*  # the node has stalled
    | \S+\ \(\S+\)\ has\ blocked\ the\ event\ loop\ for\ [\d.]+\ s\.\ .*  # a stall; a handler has two frames
    | Working\ on\ shop\.tasks\.default\ .* | \d+\ done,\ 0\ failed\.
    """,
    re.VERBOSE,
)


@pytest.fixture
def connection():
    with postgres_server.server() as server:
        with psycopg.connect(server.url, autocommit=True) as first:
            first.execute("CREATE DATABASE shop")
        with psycopg.connect(server.url, dbname="shop", autocommit=True) as made:
            yield made


@pytest.fixture
def cluster(tmp_path):
    made = Cluster(tmp_path, 1, *(part for setting in SETTINGS for part in ("--set", setting)), kafka=True)
    with asyncio.Runner() as runner:
        runner.run(made.__aenter__())
        try:
            with ottla.connect(made.servers) as client:
                client.admin.create_topic("orders")
                # The test reads the finished tasks, which the workers' own setting would delete.
                client.admin.create_topic(
                    "shop.tasks.default", config={"retention.groups": "shop.tasks.workers,nobody"}
                )
            yield made
        finally:
            runner.run(made.__aexit__())


@pytest.mark.quick_cases(name=2)
@pytest.mark.parametrize("name", SERVERS)
def test_each_committed_order_gives_one_record_and_is_handled(name, connection, cluster, tmp_path):
    seed = list(SERVERS).index(name)
    with closing(Shop(SERVERS[name], connection, cluster.servers[0], tmp_path, seed)) as shop:
        load, faults = Load(shop.port, is_django=shop.is_django), shop.faults(FAULTS)
        shop.start()
        with load.running(seed):
            until_progress(shop, load)
            for fault in faults:
                fault()
                until_progress(shop, load)
        wait_until(lambda: not shop.database.has_backlog(), "the outbox is empty", interval_s=0.02)
        wait_until(lambda: not shop.database.unhandled(), "every order is handled", interval_s=0.02)
        for program in shop.programs:
            program.stop()

    orders, topics = shop.database.orders(), committed_values(cluster.kafka_servers)
    numbers = [order["number"] for order in orders]
    print(f"\n{name}: {len(orders)} orders, {len(load.rolled_back)} rollbacks, {len(load.viewed)} page views,")
    print(dict(Counter(fault.__name__ for fault in faults)))
    assert load.rolled_back
    assert set(load.created) - set(numbers) == set()
    assert sorted(map(json.loads, topics.pop("orders")), key=lambda order: order["number"]) == orders
    if shop.is_django:
        assert sorted(json.loads(call)["args"][0] for call in topics.pop("shop.tasks.default")) == numbers
        check_page_views(topics.pop("page-views"), shop, load, is_preloaded="preload" in name)
    assert {topic: values for topic, values in topics.items() if values} == {}, "dead letters"
    check_responses(shop, load)
    for program in shop.programs:
        assert [line for line in program.log.splitlines() if not EXPECTED_LINES.fullmatch(line)] == []


def until_progress(shop, load):
    """Wait until more orders are placed, and more are handled."""
    created, handled = len(load.created), shop.database.count_handled()

    def has_progressed():
        check_responses(shop, load)
        assert all(program.is_running for program in shop.programs), [each.log[-2000:] for each in shop.programs]
        return min(len(load.created) - created, shop.database.count_handled() - handled) >= ORDERS_BETWEEN_FAULTS

    wait_until(has_progressed, "more orders are placed and handled", interval_s=0.02)


def check_responses(shop, load):
    assert load.wrong_responses == [], shop.web.log[-4000:]


def check_page_views(values, shop, load, *, is_preloaded):
    """Each view is stored once. Only a process that was killed may have lost some."""
    stored = Counter(value.decode() for value in values)
    senders = {path: int(pid) for path, pid in re.findall(r"View (\S+) in \[(\d+)\]", shop.web.log)}
    of_hooks = [path for path in senders if path.startswith(("/master/", "/exit/"))]
    required = [path for path in (*load.viewed, *of_hooks) if senders[path] not in shop.killed]
    kinds = {"orders", "exit", "master"} if is_preloaded else {"orders", "exit"}
    assert {path.split("/")[1] for path in required} == kinds
    assert [path for path in required if path not in stored] == []
    assert [path for path, count in stored.items() if count > 1 or path not in senders] == []


def committed_values(servers):
    """Return the values of each topic, except for the internal ones."""
    options = {"group.id": "judge", "isolation.level": "read_committed", "enable.partition.eof": True}
    with closing(Consumer({"bootstrap.servers": servers, "enable.auto.commit": False, **options})) as consumer:
        topics = consumer.list_topics(timeout=TIMEOUT_S).topics
        values = {name: [] for name in topics if not name.startswith("__") and name != "connect-offsets"}
        unread = {(name, partition) for name in values for partition in topics[name].partitions}
        consumer.assign([TopicPartition(*key, OFFSET_BEGINNING) for key in unread])
        while unread:
            message = consumer.poll(TIMEOUT_S)
            assert message is not None, unread
            if message.error() is None:
                values[message.topic()].append(message.value())
            else:
                assert message.error().code() == KafkaError._PARTITION_EOF, message.error()
                unread.discard((message.topic(), message.partition()))
    return values
