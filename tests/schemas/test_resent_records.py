"""A record that is read and written again keeps its union branches, its schema's header and its key's partition."""

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from ottla.client import sync
from ottla.client.testing import LocalCluster
from tests.broker.http.record_requests import ask
from tests.cli.records.commands import ottla
from tests.helpers.confluent_records import EVENTS, KINDS, TIMEOUT_S, Confluent

from .test_topic_writes import MILK, call, post_everywhere, servers, topic

pytestmark = pytest.mark.slow

__all__ = ["servers", "topic"]  # fixtures


def resend_everywhere(servers: LocalCluster, topic: str) -> None:
    """Write the topic's first record five more times."""
    path = f"/v1/topics/{topic}/records"
    for query in ("", "&type=STRING"):
        ask(servers, path, ask(servers, f"{path}?limit=1{query}"))
    found = call(servers, f"/v1/topics/{topic}/search?find=milk")[1]["records"]
    assert call(servers, path, found[0])[0] == 200
    for flags in ([], ["--raw"]):
        line = ottla(servers, "consume", topic, "-n", "1", "-o", "json", *flags).stdout
        assert ottla(servers, "produce", topic, "--json", given=line).returncode == 0


def test_a_union_keeps_its_branch(servers: LocalCluster, topic: str) -> None:
    judge = Confluent(servers, topic)
    judge.write([("ann", ("Refunded", MILK))], EVENTS)
    resend_everywhere(servers, topic)
    line = ottla(servers, "consume", topic, "-n", "1").stdout
    assert json.loads(line) == {"Refunded": MILK}
    ottla(servers, "queue", "put", topic, given=line)
    ottla(servers, "produce", topic, "--schema", given=json.dumps(MILK).encode())
    assert judge.read_with_names() == [("Refunded", MILK)] * 7 + [("Paid", MILK)]


@pytest.mark.parametrize("kind", KINDS)
def test_a_schema_in_a_header_is_kept_and_json_is_refused(servers: LocalCluster, topic: str, kind: str) -> None:
    judge, path = Confluent(servers, topic, kind), f"/v1/topics/{topic}/records"
    judge.write_with_header(MILK)
    [shown] = call(servers, path)[1]
    printed = json.loads(ottla(servers, "consume", topic, "-o", "json").stdout)
    assert shown["value_schema"] == printed["value_schema"]
    assert "__value_schema_id" in shown["value_schema"]["error"]
    assert (shown["value"]["type"], type(printed["value"])) == (("JSON", str) if kind == "JSON" else ("BINARY", dict))
    for status, problem in post_everywhere(servers, topic, MILK):
        assert status == 400
        assert "__value_schema_id" in problem["detail"]
    for command in (["produce"], ["queue", "put"]):
        assert b"__value_schema_id" in ottla(servers, *command, topic, given=json.dumps(MILK).encode()).stderr
    if kind != "JSON":
        assert call(servers, path, shown | {"value": {"data": MILK}})[0] == 400
        assert ottla(
            servers, "produce", topic, "--json", given=json.dumps(printed | {"value": MILK}).encode()
        ).returncode
    resend_everywhere(servers, topic)
    named = {"schema_id": call(servers, f"/subjects/{topic}-value/versions/1")[1]["id"], "message": "shop.Order"}
    if kind == "PROTOBUF":  # --schema would take the file's first message type
        assert call(servers, path, {"value": {"data": MILK, **named}})[0] == 200
    else:
        assert ottla(servers, "produce", topic, "--schema", given=json.dumps(MILK).encode()).returncode == 0
    assert judge.read_with_headers() == [MILK] * 7


def test_data_with_a_header_is_not_taken_for_data_with_an_id(servers: LocalCluster, topic: str) -> None:
    judge = Confluent(servers, topic)
    schema_id = judge.register()
    fixed = {"type": "fixed", "name": "Bytes", "size": 11}
    value = {"data": b"\0" + schema_id.to_bytes(4, "big") + b"\4\10milk"}
    other = Confluent(servers, f"{topic}.other")
    other.write_with_header(
        value, json.dumps({"type": "record", "name": "R", "fields": [{"name": "data", "type": fixed}]})
    )
    assert call(servers, f"/v1/topics/{topic}.other/records")[1][0]["value"]["type"] == "BINARY"
    resend_everywhere(servers, f"{topic}.other")
    assert other.read_with_headers() == [value] * 6


KEYS = [b"customer-%d" % number for number in range(12)]
LINES = b"".join(key + b":new\n" for key in KEYS)


def keyed_topic(servers: LocalCluster, name: str) -> Confluent:
    with sync.connect(servers) as client:
        client.admin.create_topic(name, partitions=6)
    return Confluent(servers, name)


def records(**more: Any) -> list[dict[str, Any]]:
    return [{"key": {"type": "STRING", "data": key.decode()}, "value": {"data": 1}, **more} for key in KEYS]


def test_keys_of_librdkafka_get_a_warning_whose_remedy_works(servers: LocalCluster) -> None:
    judge, path = keyed_topic(servers, "crc"), "/v1/topics/crc/records"
    judge.write_bytes((key, b"old") for key in KEYS)
    for flags in ([], ["--transaction", "t"]):
        done = ottla(servers, "produce", "crc", "-k", ":", "--partitioner", "crc32", *flags, given=LINES)
        assert (done.returncode, b"Warning" in done.stderr) == (0, False)
    for partitioner in ("crc32", "sampled"):
        assert call(servers, path, records(partitioner=partitioner))[0] == 200
    assert call(servers, "/v1/queues/crc", records(partitioner="crc32"))[0] == 200
    stored = judge.stored()
    assert (len(stored), len({(partition, key) for partition, key, _ in stored})) == (6 * len(KEYS), len(KEYS))

    line = b"customer-2:new\n"
    for command in (["produce"], ["produce", "--raw"], ["queue", "put"]):
        assert b"--partitioner crc32" in ottla(servers, *command, "crc", "-k", ":", given=line).stderr
    binary = {"key": {"type": "BINARY", "data": "Y3VzdG9tZXItMg=="}}
    for target, body in (
        (path, records()[2]),
        (path, binary),
        ("/v1/queues/crc", records()[2]),
        ("/v1/transactions", {"records": [records(topic="crc")[2]]}),
    ):
        assert '"partitioner": "crc32"' in call(servers, target, body)[1][0]["warning"]
    assert "CRC-32" in call(servers, "/v1/topics/crc/keys/customer-2", {"value": {"data": 1}}, "PUT")[1]["warning"]
    assert "warning" not in call(servers, path, records(partitioner="murmur2")[2])[1][0]
    assert len({partition for partition, key, _ in judge.stored() if key == b"customer-2"}) == 2  # as it was released


def test_keys_of_murmur2_get_no_warning_and_the_sample_is_no_reader(servers: LocalCluster) -> None:
    judge = keyed_topic(servers, "murmur")

    def run(*words: str) -> bytes:  # by the name under which a node knows the command
        command = [str(Path(sys.executable).with_name("ottla")), *words, "--servers", ",".join(servers)]
        return subprocess.run(command, input=LINES, capture_output=True, timeout=TIMEOUT_S, check=False).stderr

    for command in (["produce"], ["produce"], ["queue", "put"]):
        assert b"Warning" not in run(*command, "murmur", "-k", ":")
    for body in (records(), records(partitioner="sampled")):
        assert not any("warning" in each for each in call(servers, "/v1/topics/murmur/records", body)[1])
    run("doctor")
    run("consume", "murmur")
    assert [each["client"] for each in call(servers, "/v1/topics/murmur/clients")[1]["readers"]] == ["ottla consume"]
    assert len({(partition, key) for partition, key, _ in judge.stored()}) == len(KEYS)
