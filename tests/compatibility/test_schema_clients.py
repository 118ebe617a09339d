"""The registry's unmodified client for Node.js and the SDK read each other's records."""

import json
import subprocess
from base64 import b64decode, b64encode
from dataclasses import dataclass

import pytest

import ottla.client as ottla
from ottla.client import sync
from ottla.client.testing import cluster

from .registry import CACHE, HERE

CLIENT = None if CACHE is None else CACHE / "kafkajs"
PACKAGE = "node_modules/@kafkajs/confluent-schema-registry"
ORDER = {"number": 7, "item": "tea"}
AVRO = {
    "type": "record",
    "name": "Order",
    "fields": [{"name": "number", "type": "long"}, {"name": "item", "type": "string"}],
}
OBJECT = {"type": "object", "properties": {"number": {"type": "integer"}, "item": {"type": "string"}}}
MESSAGE = 'syntax = "proto3"; message Order { int32 number = 1; string item = 2; }'

pytestmark = [
    pytest.mark.nightly,
    pytest.mark.skipif(CLIENT is None or not (CLIENT / PACKAGE).is_dir(), reason="the client is not installed"),
]


@dataclass
class Order:
    number: int
    item: str


@pytest.fixture
def servers():
    with cluster() as servers:
        yield servers


@pytest.fixture
def ask(servers):
    command = ("node", str(HERE / "kafkajs" / "schemas.js"), f"http://{servers.servers[0]}", str(CLIENT))
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as client:

        def ask(**question):
            client.stdin.write(json.dumps(question) + "\n")
            client.stdin.flush()
            return json.loads(client.stdout.readline())

        yield ask
        client.stdin.close()


@pytest.mark.parametrize(
    ("kind", "schema"), [("AVRO", json.dumps(AVRO)), ("JSON", json.dumps(OBJECT)), ("PROTOBUF", MESSAGE)]
)
def test_a_value_comes_back(ask, kind, schema):
    written = ask(type=kind, schema=schema, subject=f"{kind}-value", value=ORDER)
    assert ask(bytes=written) == ORDER


def test_each_reads_what_the_other_wrote(servers, ask):
    with sync.connect(servers) as client:
        client.admin.create_topic("orders", partitions=1)
        with client.producer(value=ottla.Avro(Order)) as producer:
            producer.send("orders", Order(**ORDER))
        with client.consumer("orders") as consumer:
            (record,) = consumer.read_to_end()
        assert ask(bytes=b64encode(record.value).decode()) == ORDER
        theirs = ask(type="AVRO", schema=json.dumps(AVRO), subject="orders-value", value={"number": 8, "item": "milk"})
        with client.producer() as producer:
            producer.send("orders", b64decode(theirs))
        with client.consumer("orders", value=ottla.Avro(Order)) as consumer:
            assert [each.value for each in consumer.read_to_end()] == [Order(**ORDER), Order(8, "milk")]
