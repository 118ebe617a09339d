"""A backup has the schema registry, so that restored records can be decoded."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from ottla.backup.contents import encode_backup
from ottla.cli.main import run
from ottla.client import sync
from ottla.client.testing import LocalCluster, cluster
from ottla.protocol.schemas import prefix_of
from tests.schemas.registry_requests import add, ask, schema

from .backed_up import newest

pytestmark = pytest.mark.slow


def test_schemas_keep_their_ids(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    def backup(servers: LocalCluster, *words: str, code: int = 0) -> str:
        assert run(["backup", words[0], str(tmp_path / "b"), *words[1:], "--servers", ",".join(servers)]) == code
        return "".join(capfd.readouterr())

    with cluster() as old:
        for number in range(3):
            add(old, "orders-value", schema(doc=str(number)))
        with sync.connect(old) as client, client.producer() as producer:
            for topic, value in (("first", prefix_of(1)), ("second", prefix_of(2)), ("plain", b"tea")):
                client.admin.create_topic(topic, partitions=1)
                producer.send(topic, value)
            client.admin.create_topic("orders", partitions=1, config={"confluent.value.schema.validation": "true"})
        backup(old, "create", "--topic", "first|second|plain|orders")
    with cluster() as new:
        assert "1 topic and all schemas" in backup(new, "restore", "--topic", "first", "--as", "a.")
        backup(new, "restore")  # the schemas are equal
        messages = backup(new, "restore", "--topic", "orders", "--as", "a.", code=1)
        assert "backup: a.orders-value. Schema validation refuses the producers of a.orders." in messages
        unchecked = ("-c", "confluent.value.schema.validation=false")
        assert "backup: b.orders-value." in backup(new, "restore", "--topic", "orders", "--as", "b.", *unchecked)
        for number in range(3):
            add(new, "c.orders-value", schema(doc=str(number)))
        assert "subjects" not in backup(new, "restore", "--topic", "orders", "--as", "c.")
        assert ask(new, "GET", "/subjects/orders-value/versions") == [1, 2, 3]
        assert '"doc":"1"' in ask(new, "GET", "/schemas/ids/2")["schema"]
        assert add(new, "orders-value", schema(doc="new"))["id"] == 200_001, "the old cluster may have assigned 4"
    with cluster() as other:
        add(other, "a", schema(doc="0"))
        add(other, "b", schema())
        backup(other, "restore", "--topic", "first|plain", "--as", "a.")
        assert "another schema: 2 (orders-value)." in backup(
            other, "restore", "--topic", "second", "--as", "a.", code=1
        )
        assert "because this cluster has schemas of its own" in backup(other, "restore", code=1)

        made = newest(tmp_path / "b")  # earlier releases left the registry out of a backup of some topics
        topics = tuple(topic for topic in made.topics if topic.name != "__schemas")
        name, manifest = encode_backup(replace(made, topics=topics, made_ms=made.made_ms + 1))
        (tmp_path / "b" / "backups" / f"{name}.json").write_bytes(manifest)
        assert "records of b.first, b.second have schema ids" in backup(other, "restore", "--as", "b.", code=1)
