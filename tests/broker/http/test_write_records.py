"""Records in the body of a request: Confluent's form, several at once, and files of any form."""

import asyncio
import json
import urllib.error

import pytest

from ottla.client import sync
from ottla.client.testing import LocalCluster

from .record_requests import JSON, READ, V3, ask, topic, values

pytestmark = pytest.mark.slow

__all__ = ["topic"]

V1 = "/v1/topics/t/records"
TWO = '{"value": {"data": 1.10}, "key": {"type": "STRING", "data": "süß"}}\n{"value": {"data": 2}}\n'


def refusal(cluster: LocalCluster, path: str, body: bytes) -> tuple[int, dict[str, object]]:
    with pytest.raises(urllib.error.HTTPError) as refused:
        ask(cluster, path, body)
    return refused.value.code, json.loads(refused.value.read())


def test_confluents_client_may_send_several_records_and_times_as_text(topic: LocalCluster) -> None:
    stamped = b'{"value": {"data": 1}, "timestamp": "2026-11-01T00:00:00Z"}'
    response = json.loads(ask(topic, V3, stamped))
    assert (response["error_code"], response["offset"], response["timestamp"]) == (200, 0, 1_793_491_200_000)
    responses = ask(topic, V3, b'{"value": {"data": 2}}{"value": {"data": 3}, "partition_id": 7}').splitlines()
    first, second = map(json.loads, responses)
    assert (first["error_code"], first["offset"]) == (200, 1)
    assert (second["error_code"], "not 7" in second["message"]) == (404, True)
    assert values(topic) == [b"1", b"2"]


@pytest.mark.parametrize(
    ("body", "message"),
    [
        (b'{"value": {"schema": 1, "data": 1}}', "unknown field `schema` - at `$.value`"),
        (b'{"value": {"data": 1}, "header": []}', "unknown field `header`"),
        (b'{"value": {"data": 1}}\n\n{"value": 2}', "line 3: "),
        (b'[{"value": {"data": 1}}', "line 1: the array has no comma or ]"),
        ('{"value": {"data": "süß"}}'.encode("latin-1"), "line 1 is not UTF-8; save the text as UTF-8"),
        (TWO.encode("utf-16"), "line 1 is not UTF-8"),
        (TWO.encode("utf-16-le"), "UTF-8"),
        (b"[]", "the body is empty"),
        (b"{}" * 10_001, "more than 10000 records; send several requests"),
        (b'{"value": {"data": NaN}}', "line 1: not JSON: NaN is not JSON"),
        (b'{"value": {"type": "STRING", "data": 1}}', "STRING data must be a string"),
        (b'{"value": {"type": "AVRO", "data": 1}}', "type is 'AVRO', not JSON, STRING or BINARY"),
        (b'{"value": "x"}', "value is text, not an object"),
        (b'{"value": {"data": 1}, "headers": {"a": "b"}}', "headers is an object, not a list"),
        (b'{"value": {"data": 1}, "partition": 0.5}', "partition is 0.5, not a whole number"),
        (
            b'{"value": {"data": 1}, "headers": [{"name": "src", "value": "web"}]}',
            """header 'src': 'web' is not base64; for text, write {"type":"STRING","data":"web"}""",
        ),
        (b'{"value": {"data": 1},}', "at column 22: ',}'"),
    ],
)
def test_a_body_with_a_mistake_is_refused_as_a_whole(topic: LocalCluster, body: bytes, message: str) -> None:
    for path in (V3, V1):
        status, problem = refusal(topic, path, body)
        assert (status, problem["code"]) == (400, "OTTLA-INVALID-REQUEST")
        assert message in str(problem["detail"])
    assert values(topic) == []


def test_several_records_in_one_request(topic: LocalCluster) -> None:
    forms = [
        TWO.encode("utf-8-sig"),
        TWO.replace("\n", "\r\n\r\n").encode(),
        TWO.replace("\n", "\r").encode(),
        f"[{TWO.strip().replace(chr(10), ',')}]".encode(),
    ]
    for number, body in enumerate(forms):
        stored = json.loads(ask(topic, V1, body))
        assert [(one["topic"], one["partition"], one["offset"]) for one in stored] == [
            ("t", 0, 2 * number),
            ("t", 0, 2 * number + 1),
        ]
    assert values(topic) == [b"1.10", b"2"] * len(forms)
    lines = {**JSON, "content-type": "application/x-ndjson"}
    assert len(json.loads(ask(topic, V1, TWO.encode(), lines))) == 2


@pytest.mark.parametrize(
    "record",
    [
        {"partition_id": 0.0, "timestamp": 1_793_491_200_000.0},
        {"partition": "0", "timestamp": "1793491200000", "offset": "7"},
        {"timestamp": "20261101", "value": {"type": " string ", "data": "text"}},
        {"timestamp": "2026-11-01T01:00+01:00", "value": {"type": "binary", "data": "dGV4\ndA==\n"}},
    ],
)
def test_numbers_times_and_types_in_other_spellings(topic: LocalCluster, record: dict[str, object]) -> None:
    value = {"value": {"type": "STRING", "data": "text"}}
    [stored] = json.loads(ask(topic, V1, json.dumps(value | record).encode()))
    assert (stored["partition"], stored["timestamp"]) == (0, 1_793_491_200_000)
    assert values(topic) == [b"text"]


def test_what_is_read_can_be_written(topic: LocalCluster) -> None:
    with sync.connect(topic) as client, client.producer() as producer:
        producer.send("t", b"1.10", key=b"\xff", headers={"a": b"x", "b": None}, timestamp_ms=1_793_491_200_000)
        producer.send("t", None, key=b"k")
    ask(topic, V1, ask(topic, READ))
    with sync.connect(topic) as client, client.consumer("t") as consumer:
        records = [record._replace(offset=0) for record in consumer.read_to_end()]
    assert records[:2] == records[2:]


def test_each_record_that_fails_is_named(topic: LocalCluster) -> None:
    body = b'[{"value": {"data": 1}}, {"value": {"data": 2}, "partition": 5}]'
    status, problem = refusal(topic, V1, body)
    assert (status, problem["failed"]) == (404, 1)
    stored, failed = problem["records"]  # type: ignore[misc]
    assert stored["offset"] == 0
    assert failed["code"] == "OTTLA-UNKNOWN-TOPIC-OR-PARTITION"


@pytest.mark.parametrize("path", [V1, V3, "/v1/transactions", "/v1/queues/t"])
def test_records_need_no_task_of_their_own(topic: LocalCluster, path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    records = [{"topic": "t", "value": {"data": number}} for number in range(1_000)]
    body = json.dumps({"records": records} if "transactions" in path else records).encode()
    awaited, gather = [0], asyncio.gather
    monkeypatch.setattr(asyncio, "gather", lambda *some, **how: awaited.append(len(some)) or gather(*some, **how))
    ask(topic, path, body)
    assert max(awaited) < 100
    assert values(topic) == [b"%d" % number for number in range(1_000)]


def test_the_last_records(ottla_cluster: LocalCluster) -> None:
    with sync.connect(ottla_cluster) as client:
        client.admin.create_topic("t", partitions=3)
        with client.producer() as producer:
            for number in range(20):
                producer.send("t", b"%d" % number, partition=number % 2, timestamp_ms=1_793_491_200_000 + number)
    shown = json.loads(ask(ottla_cluster, f"{READ}?from=-5"))
    assert [record["value"]["data"] for record in shown] == [15, 16, 17, 18, 19]
    assert len(json.loads(ask(ottla_cluster, f"{READ}?from=-200"))) == 20
    shown = json.loads(ask(ottla_cluster, f"{READ}?from=-2&partition=0"))
    assert [record["value"]["data"] for record in shown] == [16, 18]


@pytest.mark.ottla_cluster(num_partitions=1, disk_reserve_bytes=1 << 50)
def test_a_full_disk_refuses_records_instead_of_letting_them_time_out(ottla_cluster: LocalCluster) -> None:
    for _ in range(2):  # the producer goes on after a refusal
        status, problem = refusal(ottla_cluster, V1, b'{"value": {"data": 1}}')
        assert (status, problem["code"], problem["retriable"]) == (503, "OTTLA-KAFKA-STORAGE-ERROR", True)
        assert "free some space. The record was not stored" in str(problem["detail"])
