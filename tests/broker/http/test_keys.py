"""A key as a resource: entity tags, conditional writes, histories, searches and permissions."""

import asyncio
import json
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from http.client import HTTPConnection
from itertools import count
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import quote

import pytest

from ottla.broker.http import keys
from ottla.broker.http.rest import search
from ottla.broker.keys.key_index import KeyIndex
from ottla.client import NEW, Avro, Conflict, NotAuthorized, sync
from ottla.client.testing import LocalCluster, cluster

pytestmark = pytest.mark.slow

INDEXED = {"key.index": "true"}
CREATE = {"If-None-Match": "*"}
numbers = count()


@dataclass
class Account:
    number: int


class Reply(NamedTuple):
    status: int
    etag: str | None
    body: Any


def ask(servers: LocalCluster, method: str, path: str, body: object = None, headers: Any = ()) -> Reply:
    """Send the path as it is, which other clients would normalize."""
    with closing(HTTPConnection(servers.servers[0], timeout=60)) as connection:
        data = None if body is None else json.dumps(body)
        connection.request(method, path, data, {"content-type": "application/json", **dict(headers)})
        response = connection.getresponse()
        return Reply(response.status, response.getheader("ETag"), json.loads(response.read() or b"null"))


class Topic(NamedTuple):
    servers: LocalCluster
    client: sync.Client
    name: str

    def ask(self, method: str, rest: str, body: object = None, headers: Any = ()) -> Reply:
        return ask(self.servers, method, f"/v1/topics/{self.name}/{rest}", body, headers)

    def put(self, value: object, headers: Any = (), key: str = "ann") -> Reply:
        return self.ask("PUT", f"keys/{key}", {"value": {"data": value}}, headers)

    def get(self, headers: Any = ()) -> Reply:
        return self.ask("GET", "keys/ann", None, headers)

    def values(self) -> list[bytes | None]:
        return [record.value for record in self.client.history(self.name, "ann")]


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster() as running:
        yield running


@pytest.fixture
def topic(servers: LocalCluster) -> Iterator[Topic]:
    with sync.connect(servers) as client:
        client.admin.create_topic(name := f"ledger{next(numbers)}", partitions=3, config=INDEXED)
        yield Topic(servers, client, name)


def test_a_key_is_created_changed_deleted_and_created_again(topic: Topic) -> None:
    assert (topic.get().status, topic.get().body["code"]) == (404, "OTTLA-NO-SUCH-KEY")
    first = topic.put(1, CREATE)
    assert (first.status, first.body["offset"]) == (200, 0)
    assert topic.put(2, CREATE)[:2] == (412, first.etag)
    read = topic.get()
    assert (read.etag, read.body["value"]) == (first.etag, {"type": "JSON", "data": 1})
    second = topic.ask("PUT", "keys/ann", read.body | {"value": {"data": 3}}, {"If-Match": read.etag})
    for late in (
        topic.put(4, {"If-Match": first.etag}),
        topic.ask("DELETE", "keys/ann", None, {"If-Match": first.etag}),
    ):
        assert (*late[:2], late.body["code"], late.body["offset"]) == (412, second.etag, "OTTLA-CONFLICT", 1)
    assert topic.ask("DELETE", "keys/ann", None, {"If-Match": second.etag}).status == 200
    assert topic.get({"If-None-Match": "*"})[:2] == (404, None)
    assert topic.put(5, CREATE).status == 200
    assert topic.put(6).etag == topic.get().etag
    assert topic.values() == [b"1", b"3", None, b"5", b"6"]


def test_lists_and_weak_tags_are_compared_as_the_rfc_says(topic: Topic) -> None:
    tags = [topic.put(number).etag for number in range(4)]
    for text, status in ((tags[3], 304), (f'"a,b", W/{tags[3]}', 304), ("*", 304), (tags[0], 200)):
        assert topic.get({"If-None-Match": text})[:2] == (status, tags[3])
    for text, status in ((f'"x" , {tags[3]}', 200), ("*", 200), (f"W/{tags[3]}", 412), (tags[0], 412)):
        assert topic.get({"If-Match": text})[:2] == (status, tags[3])
    for text in (f"W/{tags[3]}", '"3"', f"{tags[0]},{tags[1]}"):
        assert topic.put(9, {"If-Match": text})[:2] == (412, tags[3])
    assert topic.put(4, {"If-Match": ", ".join(map(str, tags))}).status == 200
    assert topic.put(9, {"If-Match": tags[0]}, key="bob")[:2] == (412, None)
    assert topic.values() == [b"0", b"1", b"2", b"3", b"4"]


def test_a_tag_of_a_deleted_topic_never_matches(topic: Topic, monkeypatch: pytest.MonkeyPatch) -> None:
    def replace_topic() -> None:
        topic.client.admin.delete_topic(topic.name)
        topic.client.admin.create_topic(topic.name, partitions=3, config=INDEXED)
        with topic.client.producer(key=str) as producer:
            assert producer.send(topic.name, b"1", key="ann", after=NEW).offset == 0

    old = topic.put(0).etag
    replace_topic()
    current = topic.get({"If-None-Match": old})
    assert (current.status, topic.put(2, {"If-Match": old})[:2]) == (200, (412, current.etag))

    async def after_a_replacement(*arguments: Any) -> Any:
        await asyncio.to_thread(replace_topic)
        return await build(*arguments)

    build = keys.conditional_batch
    monkeypatch.setattr(keys, "conditional_batch", after_a_replacement)
    assert topic.put(3, {"If-Match": current.etag}).status == 404
    assert topic.values() == [b"1"]
    topic.get()
    replace_topic()
    assert topic.put(4).etag == topic.get().etag, "although the node's client had cached the deleted topic"


@pytest.mark.parametrize(
    "key", [b"a/b", b"a/history", b".", b"..", b"a b+c", b"100%", b"%2F", b"\xff\x00", b'{"id":1}', "süß?#".encode()]
)
def test_any_bytes_are_a_key(topic: Topic, key: bytes) -> None:
    encoded = quote(key, safe="+").replace(".", "%2E")
    etag = topic.put(1, CREATE, encoded).etag
    assert [record.key for record in topic.client.history(topic.name, key)] == [key]
    assert topic.ask("GET", f"keys/{encoded}")[:2] == (200, etag)
    assert topic.ask("GET", f"keys/{encoded}/history").body["etag"] == etag


def test_what_is_not_understood_is_refused(topic: Topic) -> None:
    record, tag = {"value": {"data": 1}}, topic.put(0).etag
    for *request, reason in (
        ("PUT", "keys/ann", record, {"If-Match": "0"}, "double quotes"),
        ("PUT", "keys/ann", record, {"If-Match": ""}, "double quotes"),
        ("PUT", "keys/ann", record, {"If-Match": f"{tag} x"}, "double quotes"),
        ("PUT", "keys/ann", record, {"If-Match": "*"}, "either If-Match"),
        ("PUT", "keys/ann", record, {"If-None-Match": tag}, "either If-Match"),
        ("PUT", "keys/ann", record, {"If-Match": tag, **CREATE}, "either If-Match"),
        ("PUT", "keys/ann", [record, record], {}, "one record"),
        ("PUT", "keys/ann", {}, {}, "use DELETE"),
        ("PUT", "keys/ann", record | {"key": {"data": 1}}, {}, "another key"),
        ("PUT", "keys/ann", record | {"partition": 7}, {}, "another key or partition"),
        ("PUT", "keys/ann?after=0", record, {}, "unknown field `after`"),
        ("PUT", "keys/100%", record, {}, "%25"),
        ("DELETE", "keys/", None, {}, "is empty"),
        ("GET", "keys/ann?wait_s=61", None, {}, "wait_s"),
        ("GET", "keys/ann/history?limit=0", None, {}, "limit"),
        ("POST", "records", record, {"If-Match": tag}, "neither If-Match"),
    ):
        reply = topic.ask(*request)
        assert (reply.status, reason in reply.body["detail"]) == (400, True), (request, reply)
    for path in (f"/v3/clusters/-/topics/{topic.name}/records", "/v1/transactions", f"/v1/queues/{topic.name}"):
        assert "neither If-Match" in ask(topic.servers, "POST", path, record, CREATE).body["detail"]
    assert topic.values() == [b"0"]
    topic.client.admin.alter_topic_config(topic.name, {"key.index": "false"})
    for reply in (topic.get(), topic.put(1, CREATE)):
        assert (reply.status, "has no key index" in reply.body["detail"]) == (400, True)


def test_a_history_comes_in_pages(topic: Topic) -> None:
    tags = [topic.put(number).etag for number in range(5)]
    pages, start = [], 0
    while start is not None:
        page = topic.ask("GET", f"keys/ann/history?limit=2&from={start}").body
        pages.append(([record["value"]["data"] for record in page["records"]], page["etag"]))
        start = page["next"]
    assert pages == [([0, 1], tags[1]), ([2, 3], tags[3]), ([4], tags[4])]
    assert topic.ask("GET", "keys/bob/history").body == {"records": [], "next": None, "etag": None}


def test_a_read_waits_for_a_value(topic: Topic, monkeypatch: pytest.MonkeyPatch) -> None:
    def noted(index: KeyIndex, key: bytes) -> Any:
        is_waiting.set()
        return watching(index, key)

    is_waiting, watching = threading.Event(), KeyIndex.watching
    monkeypatch.setattr(KeyIndex, "watching", noted)
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(topic.ask, "GET", "keys/ann?wait_s=50")
        assert is_waiting.wait(30)
        assert (200, topic.put(1).etag) == waiting.result()[:2]


def test_schemas_are_decoded_and_their_keys_are_still_found(topic: Topic) -> None:
    with topic.client.producer(key=Avro(Account), value=Avro(Account)) as producer:
        producer.send(topic.name, Account(7), key=Account(0))
        for _ in range(200):
            producer.send_nowait(topic.name, Account(8), key=Account(0))
    with topic.client.consumer(topic.name) as consumer:
        key = quote(next(iter(consumer.read_to_end())).key)
    assert topic.ask("GET", f"keys/{key}").body["value"] == {"type": "JSON", "data": {"number": 8}}
    assert topic.ask("GET", f"keys/{key}?type=BINARY").body["value"]["type"] == "BINARY"
    found = topic.ask("GET", "search?find=" + quote(r'key="{\"number\":0}" .number=7')).body
    assert (len(found["records"]), found["by_index"]) == (1, False)


def test_a_search_for_a_key_reads_few_other_records(topic: Topic, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(search, "KEY_PAGE_RECORDS", 4)
    with topic.client.producer(key=str) as producer:
        for number in range(3_000):
            producer.send_nowait(topic.name, b"%d" % number, key=f"other{number}" if number % 100 else "ann")
    values, searched, more = [], 0, ""
    while more is not None:
        found = topic.ask("GET", f"search?find=key=ann&limit=10&more={more}").body
        values += [int(record["value"]["data"]) for record in found["records"]]
        searched, more = searched + found["searched"], found["more"]
    assert values == list(range(2_900, -1, -100))
    assert searched < 300
    found = topic.ask("GET", "search?find=key=ann%201100").body
    assert (len(found["records"]), found["by_index"], found["more"]) == (1, True, None)
    counts = [len(topic.ask("GET", f"search?find=key=ann&partition={each}").body["records"]) for each in range(3)]
    assert sorted(counts) == [0, 0, 30]


def test_a_search_by_the_index_finds_a_key_as_text_and_as_json(topic: Topic) -> None:
    with topic.client.producer(key=str) as producer:
        for key in ("ann", '"ann"', *(f"other{number}" for number in range(300))):
            producer.send_nowait(topic.name, b"x", key=key)
    found = topic.ask("GET", "search?find=key=ann").body
    assert (sorted(each["key"]["data"] for each in found["records"]), found["by_index"]) == (['"ann"', "ann"], True)


def test_a_search_reads_everything_if_the_index_cannot_be_used(topic: Topic) -> None:
    topic.client.admin.alter_topic_config(topic.name, {"key.index": None})
    with topic.client.producer(key=str) as producer:
        for number in range(300):
            producer.send_nowait(topic.name, b"x", key="ann" if number < 3 else "bob", partition=number % 3)
    topic.client.admin.alter_topic_config(topic.name, INDEXED)
    found = topic.ask("GET", "search?find=key=ann").body
    assert (len(found["records"]), found["by_index"]) == (3, False)


def test_a_new_index_warns_of_retention(servers: LocalCluster) -> None:
    assert ask(servers, "POST", "/v1/topics", {"topic": "old", "configs": {"retention.ms": "7d"}}).status == 200
    change = partial(ask, servers, "PATCH", "/v1/topics/old/configs?dry_run=true")
    assert "retention.ms=604800000" in change({"configs": INDEXED}).body["warning"]
    assert change({"configs": {**INDEXED, "retention.ms": "-1"}}).body["warning"].startswith("With a key index, keys")


def test_reading_needs_read_and_a_condition_only_write(tmp_path: Path) -> None:
    (secret := tmp_path / "cluster.key").write_text("0123456789abcdef0123456789abcdef\n")
    with cluster(secret_file=str(secret)) as servers:
        logins = {}
        with sync.connect(servers) as client:
            client.admin.create_topic("t", partitions=2, config=INDEXED)
            client.admin.add_user("admin", "password", is_super=True)
            for name in ("read", "write"):
                client.admin.add_user(name, "password")
                client.admin.grant(name, name, "topic:t")
                logins[name] = {"Authorization": f"Bearer {client.admin.add_token(name, expires_s=600)}"}
            client.admin.set_security_mode("on")
        with sync.connect(servers, user="write", password="password") as writer, writer.producer(key=str) as producer:
            producer.send("t", b"secret", key="ann", after=NEW)
            with pytest.raises(Conflict):
                producer.send("t", b"2", key="ann", after=NEW)
            for read in (writer.get, writer.history):
                with pytest.raises(NotAuthorized):
                    read("t", "ann")
        with sync.connect(servers, user="read", password="password") as reader, reader.producer(key=str) as producer:
            assert reader.get("t", "ann").value == b"secret"
            with pytest.raises(NotAuthorized):
                producer.send("t", b"2", key="ann", after=0)
        topic = Topic(servers, reader, "t")
        conflict = topic.put(2, logins["write"] | CREATE)
        assert (conflict.status, "secret" in str(conflict)) == (412, False)
        assert topic.put(2, logins["read"] | {"If-Match": conflict.etag}).status == 403
        assert topic.put(2, logins["write"] | {"If-Match": conflict.etag}).status == 200
        for path in ("keys/ann", "keys/ann/history"):
            assert [topic.ask("GET", path, None, logins[name]).status for name in logins] == [200, 403]
