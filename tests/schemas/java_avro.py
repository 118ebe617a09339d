"""Asks Avro's Java library about many schemas: ``python -m tests.schemas.java_avro JARS`` writes java_avro.json.

The tests compare our answers with the recorded ones, so that they need no Java.
"""

import itertools
import json
import subprocess
import sys
from pathlib import Path
from typing import Any

HERE = Path(__file__).parent
RECORDED = HERE / "java_avro.json"


def record(*fields: Any, **more: Any) -> dict[str, Any]:
    named = [
        {"name": f"f{at}", **each} if isinstance(each, dict) and "name" not in each else each
        for at, each in enumerate(fields)
    ]
    return {"type": "record", "name": "R", **more, "fields": named}


ENUM = {"type": "enum", "name": "E", "symbols": ["A", "B"]}
GROUPS: list[list[Any]] = [
    [
        "null",
        "boolean",
        "int",
        "long",
        "float",
        "double",
        "bytes",
        "string",
        ["null", "string"],
        ["int", "string"],
        ["long"],
        {"type": "string"},
        {"type": "int", "logicalType": "date"},
        {"type": "array", "items": "int"},
        {"type": "array", "items": "long"},
        {"type": "map", "values": "int"},
        {"type": "map", "values": ["null", "int"]},
    ],
    [
        ENUM,
        ENUM | {"symbols": ["A", "B", "C"]},
        ENUM | {"symbols": ["A"], "default": "A"},
        ENUM | {"name": "F"},
        ENUM | {"name": "F", "aliases": ["E"]},
        ENUM | {"namespace": "x"},
        ENUM | {"default": "Z"},
        ENUM | {"symbols": ["A", "A"]},
        ENUM | {"symbols": ["a-b"]},
        ENUM | {"doc": "d", "own": {"b": 1, "a": 2}},
    ],
    [
        {"type": "fixed", "name": "X", "size": 4},
        {"type": "fixed", "name": "X", "size": 8},
        {"type": "fixed", "name": "X"},
        {"type": "fixed", "name": "X", "size": 4, "logicalType": "decimal", "precision": 4, "scale": 2},
    ],
    [
        record(),
        record({"type": "int"}),
        record({"type": "long"}),
        record({"type": "string"}),
        record({"type": "int", "default": 1}),
        record({"type": "int"}, {"type": "string"}),
        record({"type": "int"}, {"type": "string", "default": 'é\u2028\n"'}),
        record({"type": "int"}, {"type": ["null", "int"], "default": None}),
        record({"type": "int"}, {"type": ["null", "int"], "default": 3}),
        record({"type": "int", "default": "x"}),
        record({"name": "g", "type": "int", "aliases": ["f0"]}),
        record({"type": "int", "order": "descending", "doc": "d", "own": [1]}),
        record({"type": "int", "order": "ignore"}),
        record({"type": "int"}, namespace="a.b"),
        record({"type": "int"}, name="a.b.R"),
        record({"type": "int"}, name="S"),
        record({"type": "int"}, name="S", aliases=["R"]),
        record({"name": "a-b", "type": "int"}),
        record({"name": "f0", "type": "int"}, {"name": "f0", "type": "int"}),
        record({"type": "missing"}),
        record({"type": ["null", "R"], "default": None}),
        record({"type": {"type": "array", "items": "R"}}),
        record({"type": ENUM}, {"type": "E"}),
        record({"type": ENUM | {"namespace": "x"}}, {"type": "x.E"}, namespace="y"),
        record({"type": ENUM | {"namespace": ""}}, namespace="y"),
        record({"type": ENUM}, {"type": ENUM}),
        record({"type": "double", "default": 1}),
        record({"type": "double", "default": 1.10}),
        record({"type": "float", "default": 1e3}),
        record({"type": {"type": "array", "items": "int"}, "default": []}),
        record({"type": {"type": "map", "values": "int"}, "default": {"a": 1}}),
        record({"type": "int"}, doc="A record", own=True),
        record({"type": {"type": "long", "logicalType": "timestamp-millis"}}),
        record({"type": {"type": "string", "avro.java.string": "String"}}),
        record({"type": ["int", "int"]}),
        record({"type": ["null", ["int"]]}),
        record({"type": {"type": {"type": "int"}}}),
        record({"type": "int", "default": 3000000000}),
        record(
            {"type": {"type": "record", "name": "Q", "fields": [{"name": "x", "type": "int"}]}, "default": {"x": 1}}
        ),
        record({"type": {"type": "record", "name": "Q", "fields": [{"name": "x", "type": "int"}]}, "default": {}}),
    ],
]


def main() -> None:
    """Write Java's text of each schema, or null if it refuses the schema, and which others of its group it can read."""
    recorded = []
    for group in GROUPS:
        pairs = [[json.dumps(reader), json.dumps(writer)] for reader, writer in itertools.product(group, group)]
        command = ["java", "-cp", f"{sys.argv[1]}/*", str(HERE / "JavaAvro.java")]
        answered = subprocess.run(command, input=json.dumps(pairs).encode(), capture_output=True, check=True)
        responses = json.loads(answered.stdout)
        rows = [responses[at : at + len(group)] for at in range(0, len(responses), len(group))]
        recorded += [
            {
                "text": row[0].get("text"),
                "reads": "".join(".01"[int(each["reads"]) + 1 if "reads" in each else 0] for each in row),
            }
            for row in rows
        ]
    RECORDED.write_text(json.dumps(recorded, ensure_ascii=False, indent=0) + "\n")


if __name__ == "__main__":
    main()
