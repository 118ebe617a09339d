"""A search decodes records with a schema, and counts those that it cannot decode."""

import json
import urllib.request
from collections.abc import Iterator
from typing import Any
from urllib.parse import urlencode

import pytest

from ottla.broker.http.rest import search, search_decoding
from ottla.cli.cluster.dev_nodes import write_secret
from ottla.client import sync
from ottla.client.errors import OttlaError
from ottla.client.schemas.codec import SchemaCache
from ottla.client.testing import LocalCluster, cluster

from .requests import ask

pytestmark = pytest.mark.slow

FIELDS = [{"name": "id", "type": "long"}, {"name": "city", "type": "string"}]
SCHEMAS = {
    "avro-value": ("AVRO", json.dumps({"type": "record", "name": "Order", "fields": FIELDS})),
    "protobuf-value": ("PROTOBUF", 'syntax = "proto3"; message Order { int32 id = 1; string city = 2; }'),
    "json-value": ("JSON", '{"type": "object"}'),
    "avro-key": ("AVRO", '"string"'),
}
ZURICH = "Zürich".encode()
ORDERS = {  # order 0 is from Rome, and order 7 from Zürich
    "avro": (b"\x00\x08Rome", b"\x0e\x0e" + ZURICH),
    "protobuf": (b"\x00\x12\x04Rome", b"\x00\x08\x07\x12\x07" + ZURICH),
    "json": (b'{"id": 0, "city": "Rome"}', b'{"id": 7, "city": "' + ZURICH + b'"}'),
}


def framed(schema_id: int, content: bytes) -> bytes:
    return b"\0" + schema_id.to_bytes(4, "big") + content


def filled_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    directory = tmp_path_factory.mktemp("secret")
    write_secret(directory)
    with cluster(secret_file=str(next(directory.iterdir()))) as running, sync.connect(running) as client:
        ids = {
            subject: ask(running, f"/subjects/{subject}/versions", "POST", {"schemaType": kind, "schema": text})["id"]
            for subject, (kind, text) in SCHEMAS.items()
        }
        rome, zurich = (framed(ids["avro-value"], order) for order in ORDERS["avro"])
        for topic in (*ORDERS, "mixed", "many"):
            client.admin.create_topic(topic, partitions=1)
        with client.producer() as producer:
            for topic, orders in ORDERS.items():
                for key, order in zip((b"\x02a", b"\x02b"), orders, strict=True):
                    producer.send(topic, framed(ids[f"{topic}-value"], order), key=framed(ids["avro-key"], key))
            for value in (zurich, b'{"id": 7}', None, zurich[:7], framed(99, b"tea")):
                producer.send("mixed", value, key=(5).to_bytes(8, "big"))
            producer.send_columns("many", values=[rome, zurich, framed(99, b"")] * 200)
        yield running


servers = pytest.fixture(filled_cluster, scope="module", name="servers")
own_servers = pytest.fixture(filled_cluster, name="own_servers")  # for a test that turns security on


def searched(servers: LocalCluster, topic: str, find: str, **more: object) -> Any:
    return ask(servers, f"/v1/topics/{topic}/search?{urlencode({'find': find, **more})}")


def offsets(response: Any) -> list[int]:
    return sorted(record["offset"] for record in response["records"])


@pytest.mark.parametrize("topic", ORDERS)
def test_records_are_found_by_their_fields_and_shown_as_in_a_list(servers: LocalCluster, topic: str) -> None:
    listed = ask(servers, f"/v1/topics/{topic}/records?type=STRING")
    for find, offset in ((".id=7", 1), (".id=0", 0), (".city=Rome", 0), ("zürich .id=7", 1), ("key=b", 1)):
        response = searched(servers, topic, find)
        assert (response["records"], response["undecoded"], response["more"]) == ([listed[offset]], 0, None), find


def test_records_that_cannot_be_decoded_are_counted(servers: LocalCluster) -> None:
    response = searched(servers, "mixed", ".id=7")
    assert (offsets(response), response["searched"], response["undecoded"]) == ([0, 1], 5, 2)
    example = response["undecoded_example"]
    assert (example["offset"], "schema id 99, which is not in the registry" in example["reason"]) == (4, True)
    response = searched(servers, "mixed", "tea")  # the keys are integers, and have no schema
    assert (offsets(response), response["undecoded"]) == ([4], 2)
    assert searched(servers, "mixed", "key=5")["undecoded"] == 0


def test_a_failure_of_the_registry_is_reported(servers: LocalCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    async def fail(*_: object) -> None:
        raise OttlaError("the registry has no leader")

    monkeypatch.setattr(SchemaCache, "learn", fail)
    response = searched(servers, "avro", ".id=7")
    assert (response["records"], response["undecoded"]) == ([], 2)
    assert "the registry has no leader" in response["undecoded_example"]["reason"]


def test_lookups_of_unknown_ids_are_limited(servers: LocalCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(search_decoding, "UNKNOWN_IDS_MAX", 0)
    assert "was not looked up" in searched(servers, "avro", ".id=7")["undecoded_example"]["reason"]


def test_a_window_that_is_read_again_counts_once(servers: LocalCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    scan, abandoned = search._Search._scan, []

    async def scan_slowly_once(self: Any, records: Any, window: Any) -> bool:
        if not abandoned and self._window > search.WINDOW_RECORDS:
            window.decoding_s = 1e6
        if not (is_in_time := await scan(self, records, window)):
            abandoned.append(window)
        return is_in_time

    monkeypatch.setattr(search._Search, "_scan", scan_slowly_once)
    monkeypatch.setattr(search, "WINDOW_DECODING_S", 1e3)
    response = searched(servers, "many", ".id=7", limit=500)
    assert len(abandoned) == 1
    assert (offsets(response), response["searched"], response["undecoded"]) == (list(range(1, 600, 3)), 600, 200)


def test_a_hidden_schema_is_not_used(own_servers: LocalCluster) -> None:
    def search_as(user: str) -> Any:
        passwords = urllib.request.HTTPPasswordMgrWithPriorAuth()
        address = f"http://{next(iter(own_servers))}/v1/topics/mixed/search"
        passwords.add_password(None, address, user, "long secret", is_authenticated=True)
        opener = urllib.request.build_opener(urllib.request.HTTPBasicAuthHandler(passwords))
        with opener.open(f"{address}?find=.id=7") as response:
            return json.load(response)

    with sync.connect(own_servers) as client:
        client.admin.add_user("root", "long secret", is_super=True)
        client.admin.add_user("shop", "long secret")
        client.admin.grant("shop", "read", "topic:mixed")
        client.admin.set_security_mode("on", plain_text=True)
    assert offsets(search_as("root")) == [0, 1]
    response = search_as("shop")  # the schema of offset 0 belongs to the topic avro
    assert (offsets(response), response["undecoded"]) == ([1], 3)
