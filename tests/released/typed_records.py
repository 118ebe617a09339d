"""Classes and values whose bytes and schemas a release has written: ``python typed_records.py`` prints them as JSON.

Run it with the release on the path. ``COMMIT/typed_records.json`` has the output, without what the release refused.
"""

import json
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any, Union

import msgspec
import pydantic
from pydantic import AliasChoices, AliasPath, BaseModel, ConfigDict, Field
from pydantic.alias_generators import to_camel

from ottla.client.schemas.avro import AvroFormat
from ottla.client.schemas.json_schema import JsonFormat
from ottla.client.serializers import codec_for
from ottla.streams.state.codecs import store_codec


class Plain(BaseModel):
    number: int
    at: datetime


class Price(BaseModel):
    amount: Decimal
    note: str = Field("", exclude=True)


class Camel(BaseModel):
    model_config = ConfigDict(alias_generator=to_camel, frozen=True)
    id: int
    discount_cents: int = 0


class Required(BaseModel):
    order_id: int = Field(alias="orderId")


class ByName(BaseModel):
    model_config = ConfigDict(alias_generator=to_camel, populate_by_name=True)
    order_id: int


class ByAlias(BaseModel):
    model_config = ConfigDict(alias_generator=to_camel, serialize_by_alias=True)
    order_id: int


class Mixed(BaseModel):
    model_config = ConfigDict(serialize_by_alias=True)
    inner: Camel = Field(alias="Inner")
    total: int = Field(0, serialization_alias="sum")


class Paths(BaseModel):
    city: str = Field("", validation_alias=AliasPath("address", "city"))
    first: str = Field("", validation_alias=AliasChoices("firstName", AliasPath("names", 0)))


class Swapped(BaseModel):
    a: int = Field(alias="b")
    b: int = Field(alias="a")


@pydantic.dataclasses.dataclass(frozen=True)
class Validated:
    data: bytes
    item_count: int = Field(0, alias="itemCount")


@dataclass(frozen=True)
class Point:
    x: int


@dataclass(frozen=True)
class Label:
    text: str


class Renamed(msgspec.Struct, rename="camel", tag=True):
    order_id: int
    kind: str = msgspec.field(name="class", default="")


class Other(msgspec.Struct, tag=True):
    order_id: int


CAMEL = Camel(id=1, discountCents=500)
VALUES: dict[str, tuple[Any, Any]] = {
    type(value).__name__: (type(value), value)
    for value in (
        Plain(number=1, at=datetime(2026, 1, 2, tzinfo=UTC)),
        Price(amount=Decimal("1.10")),
        CAMEL,
        Required(orderId=7),
        ByName(order_id=7),
        ByAlias(orderId=7),
        Mixed(Inner=CAMEL, total=3),
        Paths.model_validate({"address": {"city": "Bonn"}, "names": ["Ada"]}),
        Swapped(b=1, a=2),
        Validated(b"\xff", 2),
        Point(1),
        Renamed(7, "a"),
    )
} | {"tagged": (Union[Renamed, Other], Other(7)), "untagged": (Point | Label, Label("a"))}  # noqa: UP007


def written(kind: Any, value: Any) -> dict[str, str]:
    """Return the bytes of a value in each format, as Latin-1, and the schemas of its class."""
    found = {}
    for name, codec in (("plain", codec_for), ("store", store_codec), ("key", lambda kind: store_codec(kind, "key"))):
        with suppress(Exception):
            found[name] = codec(kind).encode(value).decode("latin-1")
    for name, make in (("json", JsonFormat), ("avro", AvroFormat)):
        with suppress(Exception):
            form = make(kind, "")
            found |= {name: form.encode(value, form.schema).decode("latin-1"), f"{name} schema": form.schema}
    return found


if __name__ == "__main__":
    print(json.dumps({name: written(*each) for name, each in VALUES.items()}, indent=1))
