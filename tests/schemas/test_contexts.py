"""Records and settings of contexts, on a real node."""

import json
from collections.abc import Iterator
from typing import Any

import pytest

import ottla.client as ottla
from ottla.cli.main import run
from ottla.client.schemas.codec import SchemaCache
from ottla.client.schemas.readable import Readable
from ottla.client.testing import LocalCluster, cluster
from ottla.protocol.schemas import prefix_of

from .registry_requests import ask


def body(field: str, **more: object) -> dict[str, Any]:
    return {"schema": json.dumps({"type": "record", "name": "R", "fields": [{"name": field, "type": "long"}]}), **more}


@pytest.fixture(scope="module")
def node() -> Iterator[LocalCluster]:
    """The id 1 has two schemas, as after an import or in a registry of 0.1.0."""
    with cluster() as running:
        ask(running, "PUT", "/mode", {"mode": "IMPORT"})
        for subject in ("orders", "both", ":.staging:colours", ":.staging:both"):
            field = "colour" if subject.startswith(":") else "number"
            assert ask(running, "POST", f"/subjects/{subject}-value/versions", body(field, id=1))["id"] == 1
        ask(running, "PUT", "/mode", {"mode": "READWRITE"})
        yield running


async def test_records_are_decoded_in_the_context_of_their_topic(node: LocalCluster) -> None:
    new = ask(node, "POST", "/contexts/.staging/subjects/sizes-value/versions", body("size"))["id"]
    async with ottla.connect(list(node)) as client:
        for topic, schema_id, field in (("orders", 1, "number"), ("colours", 1, "colour"), ("sizes", new, "size")):
            async with client.producer() as producer:
                await producer.send(topic, prefix_of(schema_id) + b"\6")
            for codec, expected in ((ottla.Avro(), {field: 3}), (Readable(), b'{"%s":3}' % field.encode())):
                async with client.consumer(topic, value=codec) as consumer:
                    assert [record.value async for record in consumer.read_to_end()] == [expected]
        assert "colour" in (await SchemaCache(client.cluster).newest(":.staging:both-value"))[1].text


async def test_an_id_that_topics_do_not_resolve_is_reported(
    node: LocalCluster, caplog: pytest.LogCaptureFixture
) -> None:
    async with ottla.connect(list(node)) as client:
        schemas = SchemaCache(client.cluster)
        for topic in ("colours", "orders"):
            await schemas.learn([1], topic)
        assert schemas.schema(1) is None
        assert "contexts of colours, orders" in schemas.why_unknown(1)
        assert "Records are not decoded" in caplog.text


@pytest.mark.parametrize("topic", ["both", "copies"])
async def test_an_ambiguous_id_is_not_decoded_by_the_default_context(node: LocalCluster, topic: str) -> None:
    async def values():
        async with client.consumer(topic, value=ottla.Avro()) as consumer:
            return [record.value async for record in consumer.read_to_end()]

    async with ottla.connect(list(node)) as client, client.producer() as producer:
        await producer.send(topic, prefix_of(1) + b"\6")
        with pytest.raises(ottla.UndecodableRecord, match=f"{topic} selects none"):
            await values()
        if topic == "copies":
            subject = ":.staging:copies-colours"
            ask(node, "PUT", f"/mode/{subject}", {"mode": "IMPORT"})
            ask(node, "POST", f"/subjects/{subject}/versions", body("colour", id=1))
            assert await values() == [{"colour": 3}]


async def test_references_are_fetched_from_the_context_of_their_schema(node: LocalCluster) -> None:
    for subject, title in (("money", "default"), (":.staging:money", "staging")):
        ask(node, "POST", f"/subjects/{subject}/versions", {"schemaType": "JSON", "schema": f'{{"title":"{title}"}}'})
    references = [{"name": "money", "subject": "money", "version": 1}]
    bill = {"schemaType": "JSON", "schema": '{"$ref":"money"}', "references": references}
    schema_id = ask(node, "POST", "/subjects/:.staging:bills-value/versions", bill)["id"]
    async with ottla.connect(list(node)) as client:
        schemas = SchemaCache(client.cluster)
        await schemas.learn([schema_id], "bills")
    assert schemas.schema(schema_id).others == (("money", '{"title":"staging"}'),)


@pytest.mark.slow
def test_a_copy_has_the_settings_of_contexts_and_names_the_modes(
    node: LocalCluster, capfd: pytest.CaptureFixture[str]
) -> None:
    ask(node, "PUT", "/config/:.staging:", {"compatibility": "NONE"})
    ask(node, "PUT", "/mode/orders-value", {"mode": "READONLY"})
    with cluster() as new:
        assert run(["schema", "copy", f"http://{next(iter(node))}", "--servers", *new]) == 0
        assert ask(new, "GET", "/config/:.staging:") == {"compatibilityLevel": "NONE"}
    output = "".join(capfd.readouterr())
    assert ("orders-value: READONLY" in output, "READWRITE" in output) == (True, False)
