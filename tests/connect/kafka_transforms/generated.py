"""Random chains of transforms with records for them, and their results when each record is transformed alone.

A release records its results with ``python -m tests.connect.kafka_transforms.generated COUNT``. The recording in
``tests/released`` depends on the generator, so after changing that, record it again with the same release.
"""

import json
import logging
import sys
import zlib
from dataclasses import replace
from random import Random

from ottla.connect import Bad, Record
from ottla.connect.kafka_transforms import chosen_transforms
from ottla.connect.tasks.encoding import encoded
from ottla.connect.tasks.transforms import chain

TIMES = ["2024-02-29T23:59:58.123456+05:30", "0001-01-01T12:00:00.5Z", "2023-02-29T00:00:00.000Z", "2024-1-2T3:4:5.6Z"]
COLUMNS = {
    "id": ("bigint", ["0", "1", "7", "18446744073709551616"]),
    "n": ("numeric", ["0", "1", "1.0", "1.10", "0.1", "1e3", "-0.0", "0.1234567890123456789012", '"NaN"']),
    "s": ("text", ['""', '" "', '"1"', '"true"', '"\\u00e9\\n"', '"{\\"id\\":1}"', '"{"']),
    "b": ("boolean", ["true", "false"]),
    "j": ("jsonb", ["{}", '{"id": 1, "x": {"n": 0.1}}', '{"n":0.1}', "[1.50]", "1"]),
    "ms": ("bigint", ["-1", "43200000", "1709210096789", "86399999"]),
    "at": ("text", list(map(json.dumps, TIMES))),
}
NAMES = [*COLUMNS, "x", "y"]
ISO = "yyyy-MM-dd'T'HH:mm:ss.SSSXXX"
PREDICATES = [
    {"type": "TopicNameMatches", "pattern": "a"},
    {"type": "HasHeaderKey", "name": "h"},
    {"type": "RecordIsTombstone"},
]


def built_in(random):
    one, other = random.sample(NAMES, 2)
    part, kind = random.choice(["$Value"] * 4 + ["$Key"]), random.choice(["int64", "float64", "string", "boolean"])
    time = {
        "field": random.choice(["ms", "at", ""]),
        "target.type": random.choice(["string", "string", "unix", "Date", "Time", "Timestamp"]),
        "format": random.choice([ISO, ISO, "EEE dd MMM yy {hh}% a z"]),
        "unix.precision": random.choice(["milliseconds", "microseconds"]),
    }
    moved = {"fields": f"{one},{other}", "headers": "h,g", "operation": random.choice(["move", "copy"])}
    name, options = random.choice(
        [
            (f"Cast{part}", {"spec": random.choice([kind, f"n:{kind}", f"{one}:{kind},{other}:{kind}"])}),
            (f"ExtractField{part}", {"field": random.choice([one, "j", "j.x"]), "field.syntax.version": "V2"}),
            (f"Flatten{part}", {}),
            (f"HeaderFrom{part}", moved),
            (f"HoistField{part}", {"field": one}),
            (f"InsertField{part}", {"partition.field": one, "static.field": other, "static.value": "1"}),
            (f"InsertField{part}", {"topic.field": one, "offset.field": "x", "timestamp.field": "y"}),
            (f"MaskField{part}", {"fields": f"{one},{other}", "replacement": random.choice(["", "1", "*"])}),
            (f"ReplaceField{part}", {"renames": f"{one}:{other}", "exclude": random.choice(NAMES)}),
            (f"ReplaceField{part}", {random.choice(["include", "exclude"]): f"{one},{other}"}),
            (f"TimestampConverter{part}", time),
            (f"SetSchemaMetadata{part}", {}),
            ("DropHeaders", {"headers": random.choice(["h", "ottla.table"])}),
            ("InsertHeader", {"header": random.choice(["h", "ottla.key"]), "value.literal": '["s"]'}),
            ("RegexRouter", {"regex": "(a)", "replacement": random.choice(["b", "x$1"])}),
            ("TimestampRouter", {}),
            ("ValueToKey", {"fields": one}),
            ("Filter", {}),
        ]
    )
    if name == "Filter" or random.random() < 0.3:
        options |= {"predicate": "p", "negate": random.choice(["true", "false"])}
    settings = {f"transforms.t.{key}": value for key, value in (options | {"type": name}).items()}
    settings |= {f"predicates.p.{key}": value for key, value in random.choice(PREDICATES).items()}
    return chosen_transforms(["t"], settings)[0]


def function(random):
    reused = {}

    def rename(record):
        if isinstance(row := record.json, dict):
            reused.clear()
            reused.update({{"id": "x", "n": "y"}.get(name, name): value for name, value in row.items()})
            record.value = reused
        return record

    def binary(record):
        return replace(record, value=record.json | {"s": b"\0" if record.json["b"] else "AA=="})

    def split(record):
        return [record, Record("b", record.value, "part")] if record.key else None

    return random.choice([rename, rename, binary, split, lambda record: record])


def case(seed):
    """Return transforms, and consumed records of a table."""
    random = Random(seed)
    functions = [(function if random.random() < 0.2 else built_in)(random) for _ in range(random.choice([1, 1, 2, 4]))]
    table = {"source": "s", "schema": "p", "table": "t", "columns": {name: it[0] for name, it in COLUMNS.items()}}
    described = ("ottla.key", b'["id"]'), ("ottla.table", json.dumps(table).encode())
    extras = [("h", None), ("ottla.nulls", b'["j"]'), ("ottla.blobs", b'["s"]'), ("ottla.types", b'{"n":"decimal"}')]
    odd, records = random.choice([0, 0.03, 0.2]), []
    for offset in range(40):
        cells = {name: "null" if random.random() < odd else random.choice(it[1]) for name, it in COLUMNS.items()}
        fields = ",".join(f'"{name}":{cell}' for name, cell in cells.items() if random.random() > odd / 4)
        value, key, headers = f"{{{fields}}}".encode(), f'{{"id":{cells["id"]}}}'.encode(), described
        if random.random() < odd:
            value = random.choice([None, None, None, b"", b"null", b"12", b"text", b"\xff", b" " + value])
        if random.random() < odd:
            key = random.choice([None, b"7", b"k"])
        if random.random() < odd:
            headers = random.choice([(), (("ottla.key", b"["),), *((*described, extra) for extra in extras)])
        records.append(Record("ab"[offset // 30], value, key, headers, offset * 10**7, None, 1, offset))
    return functions, records


def shown(record):
    return record.topic, encoded(record.key), encoded(record.value), record.headers


def one_by_one(transform, records):
    """Return for each record the derived ones, or the reason of its dead letter."""
    results = []
    for record in records:
        try:
            results.append(list(map(shown, transform(record))))
        except Exception as error:
            results.append(str(error) if isinstance(error, Bad) else f"{type(error).__name__}: {error}")
    return results


def digest(results):
    """Return a checksum. It leaves out the end of a reason, which depends on the versions of Python and msgspec."""
    return zlib.crc32(repr([each.split(":")[0] if isinstance(each, str) else each for each in results]).encode())


if __name__ == "__main__":
    logging.disable()
    cases = map(case, range(int(sys.argv[1])))
    print(json.dumps([digest(one_by_one(chain(functions), records)) for functions, records in cases]))
