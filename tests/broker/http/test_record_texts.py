"""Records are read over HTTP exactly as HTTP or any other client wrote them, to the last digit."""

import json
import urllib.error
import urllib.request

import pytest

from ottla.client import sync
from ottla.client.testing import LocalCluster

from .record_requests import READ, V3, ask, topic, values

pytestmark = pytest.mark.slow

__all__ = ["topic"]  # fixtures


NUMBERS = [b"1.10", b"1e5", b"12345678901234567.891", b"12345678901234567890123", b'{"wei":0.123456789012345678}']


def test_text_that_looks_like_a_number_is_read_as_it_was_written(topic: LocalCluster) -> None:
    with sync.connect(topic) as client, client.producer() as producer:
        for text in NUMBERS:
            producer.send("t", text, key=text, headers={"h": text})
    shown = ask(topic, READ)
    for text in NUMBERS:
        assert shown.count(b'{"type":"JSON","data":%s}' % text) == 3
    plain = json.loads(ask(topic, f"{READ}?type=string"))
    assert [record["value"] for record in plain] == [{"type": "STRING", "data": text.decode()} for text in NUMBERS]


def test_json_is_stored_as_it_was_sent(topic: LocalCluster) -> None:
    sent = [*NUMBERS, b'{"a": 1, "a": 2}', b'{"price": 3.50, "n": [1E2]}', b'"1.10"']
    for text in [*sent[:-2], b'{\n  "price": 3.50,\r\n  "n": [\n    1E2\n  ]\n}', sent[-1]]:
        ask(topic, V3, b'{"value": {"type": "JSON", "data": %s}}' % text)
    ask(topic, V3, b'{"value": {"type": "STRING", "data": "1.10"}}')
    assert values(topic) == [*sent, b"1.10"]
    events = ask(topic, f"{READ}?limit=9", headers={"accept": "text/event-stream"}).decode()
    data = [line.removeprefix("data: ") for line in events.splitlines() if line.startswith("data: ")]
    assert len(data) == 9
    assert json.loads(data[6])["value"]["data"] == {"price": 3.5, "n": [100]}


def test_equal_keys_are_one_key_however_their_json_is_spaced(topic: LocalCluster) -> None:
    for key in (b'{"id":1.10}', b'{ "id" : 1.10 }'):
        ask(topic, V3, b'{"key": {"data": %s}}' % key)
    with sync.connect(topic) as client, client.consumer("t") as consumer:
        assert [record.key for record in consumer.read_to_end()] == [b'{"id":1.10}'] * 2


def test_what_is_no_json_is_text_or_base64(topic: LocalCluster) -> None:
    with sync.connect(topic) as client, client.producer() as producer:
        for value in (b"007", b"1e400", b"NaN", b"\xff"):
            producer.send("t", value)
    shown = [record["value"] for record in json.loads(ask(topic, READ))]
    assert [one["data"] for one in shown] == ["007", "1e400", "NaN", "/w=="]


def test_times_in_seconds_are_not_taken_for_milliseconds(topic: LocalCluster) -> None:
    with pytest.raises(urllib.error.HTTPError) as refused:
        ask(topic, V3, b'{"value": {"data": 1}, "timestamp": 1765432100}')
    problem = json.loads(refused.value.read())
    assert (refused.value.code, problem["code"]) == (400, "OTTLA-INVALID-TIMESTAMP")
    assert "multiply it by 1000" in problem["detail"]
    now_s = json.loads(ask(topic, V3, b'{"value": {"data": 1}}'))["timestamp"] // 1000
    assert len(json.loads(ask(topic, f"{READ}?from=@{now_s}"))) == 1
    assert json.loads(ask(topic, f"{READ}?from=@{now_s + 60}")) == []
