"""Sources write their values by the newest schemas of their topics."""

import asyncio
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import ottla.client as ottla
from ottla.client.testing import LocalCluster, cluster
from ottla.connect import Bad, Record
from ottla.connect.configuration import check_connector
from ottla.connect.preview import preview
from ottla.connect.run import make_task
from ottla.connect.tasks.encoding import NoSchema, SchemaForm
from ottla.connect.tasks.source.offset_store import ClusterOffsetStore
from tests.client.time_limit import limited
from tests.connect.tasks.harness import ask_registry, register

NUMBER = {"name": "number", "type": "long"}
NOTE = {"name": "note", "type": "string", "default": ""}


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster() as running:
        yield running


@pytest.mark.slow
@limited
async def test_a_source_writes_avro_and_buries_what_does_not_fit(servers: LocalCluster, tmp_path: Path) -> None:
    file = tmp_path / "orders.jsonl"
    file.write_text('{"number": 1, "note": "tea"}\n{"number": "many"}\n{"number": 3}\n')
    settings = {"use": "files-source", "files": str(file), "topic": "orders", "use_schema": True}
    connector = check_connector("shop", settings)
    async with ottla.connect(servers) as client:
        await client.admin.create_topic("orders", partitions=1)
        remedy = r"orders-value has no schema\. Register one: ottla schema add orders-value FILE"
        with pytest.raises(NoSchema, match=remedy):
            await make_task(client, connector, ClusterOffsetStore(client, "shop")).run()
        with pytest.raises(ottla.OttlaError, match=remedy):
            await preview(connector, ",".join(servers), 5)

        await register(client, "orders", NUMBER, NOTE)
        running = asyncio.create_task(make_task(client, connector, ClusterOffsetStore(client, "shop")).run())
        async with client.consumer("orders", value=ottla.Avro()) as consumer:
            assert [(await anext(consumer)).value for _ in range(2)] == [
                {"number": 1, "note": "tea"},
                {"number": 3, "note": ""},
            ]
        async with client.consumer("dlq.connect-shop") as consumer:
            dead_letter = await anext(consumer)
        running.cancel()
        await asyncio.wait([running])
    reason = (
        'the value does not fit the newest schema of orders-value: number is "many" and must be an integer of 64 bits.'
    )
    assert (dead_letter.value, dict(dead_letter.headers)["__connect.errors.exception.message"]) == (
        b'{"number": "many"}',
        reason.encode(),
    )
    assert (await preview(connector, ",".join(servers), 5))[1] == f"dead letter: {reason}"
    sink = check_connector("copy", {"use": "files-sink", "directory": str(tmp_path / "out"), "topics": ["orders"]})
    assert '{"number":1,"note":"tea"}' in (await preview(sink, ",".join(servers), 1))[0]
    sink = sink._replace(transforms=[lambda record: Record(record.topic, {"n": record.json["number"]})])
    assert '{"n":1}' in (await preview(sink, ",".join(servers), 1))[0]


@pytest.mark.slow
@pytest.mark.parametrize("topic", ["avro", "optional", "json"])
@limited
async def test_a_table_whose_text_cells_meet_a_numeric_field_stops(
    servers: LocalCluster, tmp_path: Path, topic: str
) -> None:
    (file := tmp_path / "orders.csv").write_text("number,note\n1,007\n")
    settings = {"use": "files-source", "files": str(file), "topic": topic, "use_schema": True}
    connector, remedy = check_connector(topic, settings), r"(?s)field number of .*infer_types = true"
    async with ottla.connect(servers) as client:
        if topic == "json":
            body = {"schemaType": "JSON", "schema": '{"type":"object","properties":{"number":{"type":"integer"}}}'}
            await ask_registry(client.cluster, "POST", "subjects", "json-value", "versions", body=body)
        else:
            await register(client, topic, NUMBER if topic == "avro" else NUMBER | {"type": ["null", "long"]}, NOTE)
        with pytest.raises(ottla.ConfigError, match=remedy):
            await preview(connector, ",".join(servers), 1)
        with pytest.raises(ottla.ConfigError, match=remedy):
            await make_task(client, connector, ClusterOffsetStore(client, topic)).run()
    for infer_types in (True, False):
        lines = await preview(check_connector(topic, settings | {"infer_types": infer_types}), ",".join(servers), 1)
        assert lines[-1].startswith("dead letter") != infer_types


@limited
async def test_a_newer_schema_is_looked_up_when_a_record_does_not_fit(servers: LocalCluster) -> None:
    wide = Record("growing", {"number": 1, "note": "tea"})
    async with ottla.connect(servers) as client:
        await register(client, "growing", NUMBER)
        patient, eager = SchemaForm(client, refresh_s=1_000), SchemaForm(client, refresh_s=0)
        for form in (patient, eager):
            assert (await form.written(Record("growing", {"number": 1}))).value[5:] == b"\2"
            assert (await form.written(Record("growing", None, "k"))).value is None
            with pytest.raises(Bad, match="note is not in the schema"):
                await form.written(wide)
        await register(client, "growing", NUMBER, NOTE)
        assert (await eager.written(wide)).value[5:] == b"\2\6tea"
        with pytest.raises(Bad, match="note is not in the schema"):
            await patient.written(wide)


@pytest.mark.parametrize(
    ("settings", "why"),
    [
        ({"use": "files-source", "files": "a", "topic": "t", "use_schema": "perhaps"}, "use_schema is 'perhaps'"),
        ({"use": "files-sink", "directory": "a", "topics": ["t"], "use_schema": True}, "use_schema is for sources"),
    ],
)
def test_the_setting_is_checked(settings: dict[str, Any], why: str) -> None:
    with pytest.raises(ottla.ConfigError, match=why):
        check_connector("shop", settings)
    texts = {name: "false" if name == "use_schema" else value for name, value in settings.items()}
    assert not check_connector("shop", texts).use_schema
