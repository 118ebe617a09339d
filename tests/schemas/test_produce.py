"""`ottla produce --schema` writes JSON by the newest schema of its topic."""

import json
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryFile

import pytest
from confluent_kafka.schema_registry import Schema, SchemaRegistryClient

from ottla.cli.main import run
from ottla.client.testing import LocalCluster

PRICE = {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}
FIELDS = [{"name": "number", "type": "long"}, {"name": "price", "type": ["null", PRICE], "default": None}]
ORDER = {"type": "record", "name": "Order", "fields": FIELDS}


@contextmanager
def standard_input(content: bytes) -> Iterator[None]:
    with TemporaryFile() as file:
        file.write(content)
        file.seek(0)
        before = os.dup(0)
        os.dup2(file.fileno(), 0)
        try:
            yield
        finally:
            os.dup2(before, 0)
            os.close(before)


def test_lines_of_json_become_records_with_a_schema(
    servers: LocalCluster, registry: SchemaRegistryClient, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    def ottla(*words: str, given: bytes = b"") -> tuple[int, str, str]:
        with standard_input(given):
            return run([*words, "--servers", ",".join(servers)]), *capfd.readouterr()

    code, _, output = ottla("produce", "sold", "--schema", given=b"{}\n")
    assert (code, "sold-value has no schema. Register one: ottla schema add sold-value FILE" in output) == (1, True)
    registry.register_schema("sold-value", Schema(json.dumps(ORDER), "AVRO"))

    code, _, output = ottla(
        "produce", "sold", "--schema", "-p", "0", given=b'{"number": 1}\n\n{"number": 2, "price": 1.5}'
    )
    assert (code, output.startswith("2 records")) == (0, True), output
    code, lines, _ = ottla("consume", "sold")
    assert lines == '{"number":1,"price":null}\n{"number":2,"price":"1.50"}\n'

    wrong = tmp_path / "wrong"
    wrong.write_text(lines + '{"number": "3"}\n')
    expected = 'line 3: the value does not fit the newest schema of sold-value: number is "3" and must be an integer'
    code, _, output = ottla("produce", "sold", "--schema", given=wrong.read_bytes())
    assert (code, expected in output) == (1, True), output
    code, _, output = ottla("produce", "sold", "--schema", "--file", str(wrong))
    assert (code, "wrong: the value does not fit" in output) == (1, True), output

    code, documents, _ = ottla("consume", "sold", "-o", "json")
    assert ottla("produce", "sold", "--schema", "--json", given=documents.encode())[0] == 0
    assert ottla("consume", "sold", "-p", "0")[1] == lines + lines
