"""Measures the codecs of typed records: ``python tests/benchmarks/bench_codecs.py``. Nothing is asserted."""

import time
import timeit
from collections.abc import Callable
from contextlib import suppress
from dataclasses import make_dataclass
from functools import partial
from typing import Any

import msgspec
import pydantic
from pydantic.alias_generators import to_camel

from ottla.client import ConfigError
from ottla.client.schemas.avro import AvroFormat
from ottla.client.schemas.codec import KnownSchema
from ottla.client.serializers import codec_for

VALUES = {"order_id": 123_456, "customer": "customer-17", "item": "a cup of tea", "unit_price": 2.5, "note": "none"}
FIELDS = [(name, type(value)) for name, value in VALUES.items()]
MODEL_FIELDS: dict[str, Any] = {name: (kind, kind()) for name, kind in FIELDS}
CALLS = 2_000


def microseconds(work: Callable[[], object]) -> float:
    """Return the least CPU time of a call."""
    return min(timeit.repeat(work, number=CALLS, repeat=15, timer=time.process_time)) / CALLS * 1e6


def main() -> None:
    struct, data = msgspec.defstruct("Order", FIELDS), make_dataclass("Order", FIELDS)
    model = pydantic.create_model("Order", **MODEL_FIELDS)
    camel = pydantic.create_model("Order", __config__={"alias_generator": to_camel}, **MODEL_FIELDS)
    cases = {
        "struct": (struct, struct(**VALUES)),
        "dataclass": (data, data(**VALUES)),
        "model": (model, model(**VALUES)),
        "model with aliases": (camel, camel(**{to_camel(name): value for name, value in VALUES.items()})),
        "union of dataclasses": (data | make_dataclass("Refund", FIELDS[:1]), data(**VALUES)),
    }
    print(f"{'µs a record':<22} JSON: encode, decode   Avro: encode, decode")
    for name, (kind, value) in cases.items():
        with suppress(ConfigError):  # of a release without unions
            codec, form = codec_for(kind), AvroFormat(kind, "")
            assert codec is not None
            schema = KnownSchema("AVRO", form.schema or "")
            works = (
                partial(codec.encode, value),
                partial(codec.decode, codec.encode(value)),
                partial(form.encode, value, schema.text),
                partial(form.decode, form.encode(value, schema.text), schema),
            )
            print(f"{name:<22}", *(f"{microseconds(work):10.2f}" for work in works))


if __name__ == "__main__":
    main()
