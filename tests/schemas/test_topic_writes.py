"""Commands and HTTP encode JSON for topics whose records have a schema, or refuse it. librdkafka is the judge."""

import base64
import itertools
import json
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest
from confluent_kafka.schema_registry import record_subject_name_strategy

from ottla.broker.coordinator.schemas.coordinator import SchemaCoordinator
from ottla.broker.errors import ApiError
from ottla.client import sync
from ottla.client.schemas import topic_formats
from ottla.client.testing import LocalCluster, cluster
from ottla.protocol.error_codes import ErrorCode
from tests.broker.http.record_requests import ask
from tests.cli.records.commands import ottla
from tests.helpers.confluent_records import AVRO, EVENTS, FIELDS, JSON, KINDS, LONG, TIMEOUT_S, Confluent

pytestmark = pytest.mark.slow

TEA, MILK = {"id": LONG, "item": "tea"}, {"id": 2, "item": "milk"}
_numbers = itertools.count()


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(kafka=True, num_partitions=1, transaction_state_log_num_partitions=1) as running:
        yield running


@pytest.fixture
def topic(servers: LocalCluster) -> str:
    with sync.connect(servers) as client:
        client.admin.create_topic(name := f"t{next(_numbers)}", config={"key.index": "true"})
    return name


def call(servers: LocalCluster, path: str, body: object = None, method: str | None = None) -> tuple[int, Any]:
    data = None if body is None else json.dumps(body).encode()
    headers = {"content-type": "application/json"}
    request = urllib.request.Request(f"http://{next(iter(servers))}{path}", data, headers, method=method)
    try:
        with urllib.request.urlopen(request) as response:
            return response.status, json.loads(response.read())
    except urllib.error.HTTPError as error:
        with error:
            return error.code, json.loads(error.read())


def post_everywhere(servers: LocalCluster, topic: str, value: object) -> list[tuple[int, Any]]:
    record = {"key": {"type": "STRING", "data": "ann"}, "value": {"data": value}}
    return [
        call(servers, f"/v1/topics/{topic}/records", record),
        call(servers, f"/v3/clusters/-/topics/{topic}/records", record),
        call(servers, f"/v1/queues/{topic}", record),
        call(servers, "/v1/transactions", {"records": [{"topic": topic, **record}]}),
        call(servers, f"/v1/topics/{topic}/keys/ann", record, "PUT"),
    ]


@pytest.mark.parametrize("kind", KINDS)
def test_every_way_to_write_encodes_or_refuses(servers: LocalCluster, topic: str, kind: str) -> None:
    judge = Confluent(servers, topic, kind)
    judge.write([("ann", TEA)])
    assert [status for status, _ in post_everywhere(servers, topic, TEA)] == [200] * 5
    for status, problem in post_everywhere(servers, topic, {"itme": "tea"}):
        assert (status, problem["code"]) == (400, "OTTLA-UNENCODABLE-RECORD")
        assert f"{topic}-value" in problem["detail"]
    line = f"ann|{json.dumps(TEA)}\n\n".encode()
    for command in (["produce"], ["queue", "put"]):
        assert f"{topic}-value".encode() in ottla(servers, *command, topic, "-k", "|", given=line).stderr
    refused = ottla(servers, "produce", topic, given=b"not JSON\n")
    assert refused.returncode != 0
    assert b"--raw" in refused.stderr
    assert judge.read() == [("ann", TEA)] * 8
    _, leased = call(servers, f"/v1/queues/{topic}/groups/workers/leases", {"wait_s": 60})
    assert leased["jobs"][0]["value_schema"]["type"] == kind


@pytest.mark.parametrize("kind", KINDS)
def test_what_was_read_is_written_back_with_the_same_bytes(servers: LocalCluster, topic: str, kind: str) -> None:
    judge = Confluent(servers, topic, kind, keyed=True)
    judge.write([("ann", TEA)])
    path = f"/v1/topics/{topic}/records"
    for query in ("", "&type=STRING", "&type=BINARY"):
        ask(servers, path, body := ask(servers, f"{path}?limit=1{query}"))
        [shown] = json.loads(body)
        assert shown["key_schema"]["subject"] == f"{topic}-key"
        assert shown["value_schema"].items() >= {"type": kind, "subject": f"{topic}-value", "version": 1}.items()
    for flags in ([], ["--raw"]):
        line = ottla(servers, "consume", topic, "-n", "1", "-o", "json", *flags).stdout
        assert json.loads(line)["value_schema"] == shown["value_schema"]
        assert ottla(servers, "produce", topic, "--json", given=line).returncode == 0
    assert call(servers, f"/v1/topics/{topic}/search?find=tea&cut=3")[1]["records"][0]["value_schema"]["type"] == kind
    assert judge.read() == [("ann", TEA)] * 6
    assert len({key for _, key, _ in judge.stored()}) == 1


def test_keys_are_encoded_and_tombstones_stay(servers: LocalCluster, topic: str) -> None:
    judge = Confluent(servers, topic, keyed=True)
    judge.write([("ann", TEA)])
    assert call(servers, f"/v1/topics/{topic}/records", {"key": {"data": "ann"}})[0] == 200
    ottla(servers, "produce", topic, "--key", "12", given=json.dumps(MILK).encode())
    keys = f"/v1/topics/{topic}/keys"
    assert call(servers, f"{keys}/ann", {"value": {"data": MILK}}, "PUT")[0] == 400
    assert call(servers, f"{keys}/{quote(judge.stored()[0][1])}", {"value": {"data": MILK}}, "PUT")[0] == 200
    assert judge.read() == [("ann", TEA), ("ann", None), ("12", MILK), ("ann", MILK)]


def test_raw_bytes_are_stored_and_shown_as_lacking_the_schema(servers: LocalCluster, topic: str) -> None:
    judge, path = Confluent(servers, topic), f"/v1/topics/{topic}/records"
    judge.write([("ann", TEA)])
    ottla(servers, "produce", topic, "--raw", given=b"poison\n" * 100)
    call(servers, path, {"value": {"type": "BINARY", "data": base64.b64encode(b"poison").decode()}})
    assert [value for _, _, value in judge.stored()[1:]] == [b"poison"] * 101
    assert call(servers, path, {"value": {"data": MILK}})[0] == 200  # although the last records are all plain
    assert judge.stored()[-1][2][:5] == judge.stored()[0][2][:5]
    printed = json.loads(ottla(servers, "consume", topic, "--from", "5", "-n", "1", "-o", "json").stdout)
    for shown in (printed, call(servers, f"{path}?from=5&limit=1")[1][0]):
        assert shown["value_schema"] is None
        assert "key_schema" not in shown


def test_a_subject_applies_to_an_empty_topic_at_once_and_so_does_its_next_version(
    servers: LocalCluster, topic: str
) -> None:
    judge, path = Confluent(servers, topic), f"/v1/topics/{topic}/records"
    assert call(servers, f"{path}?page=first")[1]["formats"]["value"]["schemas"] == []
    first = judge.register()
    call(servers, path, {"value": {"data": TEA}})
    note = {"name": "note", "type": "string", "default": ""}
    second = judge.register(json.dumps({**json.loads(AVRO), "fields": [*FIELDS, note]}))
    call(servers, path, {"value": {"data": MILK | {"note": "cold"}}})
    ask(servers, path, ask(servers, f"{path}?limit=1"))
    assert judge.read() == [(None, TEA), (None, MILK | {"note": "cold"}), (None, TEA)]
    assert [each["value_schema"]["id"] for each in call(servers, path)[1]] == [first, second, first]


@pytest.mark.parametrize("kind", ["AVRO", "JSON"])
def test_json_needs_a_choice_if_a_subject_may_not_apply(servers: LocalCluster, topic: str, kind: str) -> None:
    judge = Confluent(servers, topic, kind)
    if kind != "JSON":  # for that, an empty topic is ambiguous too
        judge.write_bytes([(None, b"{}")])
    schema_id = judge.register(JSON if kind == "JSON" else AVRO)
    for status, problem in post_everywhere(servers, topic, MILK):
        assert (status, f"schema of {topic}-value" in problem["detail"]) == (400, True)
    refused = ottla(servers, "produce", topic, given=b"{}")
    assert (refused.returncode != 0, b"--schema" in refused.stderr, b"--raw" in refused.stderr) == (True,) * 3
    assert len(judge.stored()) == (kind != "JSON")
    ottla(servers, "produce", topic, "--raw", given=b"{}")
    assert {value[:1] for _, _, value in judge.stored()} == {b"{"}
    call(servers, f"/v1/topics/{topic}/records", {"value": {"data": MILK, "schema_id": schema_id}})
    ottla(servers, "produce", topic, "--schema", given=json.dumps(MILK).encode())
    assert [value[:1] for _, _, value in judge.stored()[-2:]] == [b"\0", b"\0"]


def test_plain_keys_stay_plain_although_they_have_a_subject(servers: LocalCluster, topic: str) -> None:
    judge = Confluent(servers, topic)
    judge.write([("ann", TEA)])
    assert call(servers, f"/subjects/{topic}-key/versions", {"schema": '"string"'})[0] == 200
    ottla(servers, "produce", topic, "--key", "ann", given=json.dumps(MILK).encode())
    assert [key for _, key, _ in judge.stored()] == [b"ann", b"ann"]


def test_subjects_that_are_named_after_records(servers: LocalCluster, topic: str) -> None:
    judge, path = Confluent(servers, topic), f"/v1/topics/{topic}/records"
    for name, fields in (("Bought", FIELDS), ("Returned", FIELDS), ("Closed", FIELDS[:1])):
        schema = json.dumps({"type": "record", "name": name, "fields": fields})
        value = {each["name"]: TEA[each["name"]] for each in fields}
        judge.write([("ann", value)], schema, subject_name_strategy=record_subject_name_strategy)
    assert call(servers, path, {"value": {"data": {"id": 5}}})[0] == 200
    assert "several schemas" in call(servers, path, {"value": {"data": TEA}})[1]["detail"]
    ask(servers, path, ask(servers, f"{path}?from=1&limit=1"))
    assert judge.read()[3:] == [(None, {"id": 5}), ("ann", TEA)]
    assert [each["value_schema"]["subject"] for each in call(servers, path)[1][3:]] == ["Closed", "Returned"]


def test_ids_of_another_registry_refuse_json_and_longs_do_not(servers: LocalCluster, topic: str) -> None:
    judge = Confluent(servers, topic)
    judge.write_bytes([((1 << 40).to_bytes(8, "big"), b"\0\0\0\x30\x39\x06tea")] * 3)
    assert "12345" in call(servers, f"/v1/topics/{topic}/records", {"value": {"data": 1}})[1]["detail"]
    assert call(servers, f"/v1/topics/{topic}/records", {"key": {"data": 1}})[0] == 200
    assert "key_schema" not in call(servers, f"/v1/topics/{topic}/records")[1][0]


def test_a_copy_into_a_topic_without_a_schema_is_json(servers: LocalCluster, topic: str) -> None:
    Confluent(servers, topic).write([("ann", TEA)])
    ask(servers, f"/v1/topics/{topic}.copy/records", ask(servers, f"/v1/topics/{topic}/records"))
    assert json.loads(Confluent(servers, f"{topic}.copy").stored()[0][2]) == TEA


def test_nothing_of_a_file_is_sent_if_one_line_does_not_fit(servers: LocalCluster, topic: str, tmp_path) -> None:
    Confluent(servers, topic).register()
    (file := tmp_path / "orders").write_text(f"{json.dumps(TEA)}\n" * 5_000 + "{}\n")
    assert b"line 5001" in ottla(servers, "produce", topic, given=file).stderr
    assert Confluent(servers, topic).stored() == []


def test_a_word_as_separator_names_the_option_for_a_key(servers: LocalCluster, topic: str) -> None:
    refused = ottla(servers, "produce", topic, "-k", "ann", given=b"joanna\n")
    assert (refused.returncode, b"--key" in refused.stderr) == (2, True)
    assert b"--key" not in ottla(servers, "produce", topic, "-k", "\\t", given=b"a\tb\n").stderr


def test_without_the_registry_only_plain_topics_take_json(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(topic_formats, "REGISTRY_S", 2.0)
    with cluster(kafka=True, num_partitions=1) as servers:
        Confluent(servers, "typed").write([("ann", TEA)])
        Confluent(servers, "plain").write_bytes([(None, b"{}")])

        async def unavailable(*_: object) -> None:
            raise ApiError(ErrorCode.COORDINATOR_NOT_AVAILABLE, "the registry is down")

        monkeypatch.setattr(SchemaCoordinator, "_confirm_lead", unavailable)
        status, problem = call(servers, "/v1/topics/typed/records", {"value": {"data": MILK}})
        assert (status, problem["retriable"]) == (503, True)
        assert call(servers, "/v1/topics/plain/records", {"value": {"data": MILK}})[0] == 200
        assert len(Confluent(servers, "typed").stored()) == 1


# --- Union branches, schemas in headers, and the partitions of keys ---------------------------------------------------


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


def test_keys_of_librdkafka_stay_in_their_partitions(servers: LocalCluster) -> None:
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
    for command in (["produce"], ["produce", "--raw"], ["produce", "--transaction", "t"], ["queue", "put"]):
        assert b"by CRC-32" in ottla(servers, *command, "crc", "-k", ":", given=line).stderr
    binary = {"key": {"type": "BINARY", "data": "Y3VzdG9tZXItMg=="}}
    for target, body in (
        (path, records()[2]),
        (path, binary),
        ("/v1/queues/crc", records()[2]),
        ("/v1/transactions", {"records": [records(topic="crc")[2]]}),
    ):
        assert "by CRC-32" in call(servers, target, body)[1][0]["warning"]
    stored = judge.stored()
    assert (len(stored), len({(partition, key) for partition, key, _ in stored})) == (6 * len(KEYS) + 8, len(KEYS))
    assert "CRC-32" in call(servers, "/v1/topics/crc/keys/customer-2", {"value": {"data": 1}}, "PUT")[1]["warning"]
    assert "warning" not in call(servers, path, records(partitioner="murmur2")[2])[1][0]
    assert len({partition for partition, key, _ in judge.stored() if key == b"customer-2"}) == 2  # lookups need murmur2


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


def test_a_key_in_the_path_is_written_and_deleted_where_librdkafka_has_put_it(servers: LocalCluster) -> None:
    judge = keyed_topic(servers, "crc-paths")
    judge.write_bytes((key, b"old") for key in KEYS)
    for key in KEYS:
        path = f"/v1/topics/crc-paths/keys/{key.decode()}"
        assert call(servers, path, {"value": {"data": 1}}, "PUT")[0] == call(servers, path, None, "DELETE")[0] == 200
    stored = judge.stored()
    assert (len(stored), len({(partition, key) for partition, key, _ in stored})) == (3 * len(KEYS), len(KEYS))
