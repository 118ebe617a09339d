"""The records of all shapes, and their formats."""

import random
import time
from collections.abc import Sequence
from dataclasses import dataclass, fields, replace
from typing import Any

from google.protobuf.descriptor_pb2 import DescriptorProto, FieldDescriptorProto, FileDescriptorProto
from google.protobuf.message_factory import GetMessages

import ottla.client as sdk

START_MS = int(time.time() - 86_400) * 1000


@dataclass
class Order:
    id: int
    user: str
    item: str
    price: float
    count: int
    at: int


def _message_class() -> Any:
    kinds = {int: FieldDescriptorProto.TYPE_INT64, str: FieldDescriptorProto.TYPE_STRING}
    parts = [
        FieldDescriptorProto(name=it.name, number=number, type=kinds.get(it.type, FieldDescriptorProto.TYPE_DOUBLE))
        for number, it in enumerate(fields(Order), 1)
    ]
    messages = [DescriptorProto(name="Order", field=parts)]
    return GetMessages([FileDescriptorProto(name="order.proto", syntax="proto3", message_type=messages)])["Order"]


OrderMessage = _message_class()
CODECS: dict[str, Any] = {"json": Order, "avro": sdk.Avro(Order), "schema": sdk.Json(Order)}
CODECS |= {"protobuf": sdk.Protobuf(OrderMessage), "large": Order}


def orders(n: int, users: int = 1000, first: int = 0) -> list[Order]:
    """Return orders of about 100 bytes as JSON. Each user has one in each second of event time."""
    times = ((i, START_MS + i // users * 1000) for i in range(first, first + n))
    return [Order(i, f"u{i % users}", "green tea, 250 g", i % 97 + 0.5, i % 7, at) for i, at in times]


def values_in(form: str, some: Sequence[Order]) -> Sequence[Any]:
    """Return orders as the codec of a form takes them. A "large" one has up to 4 KB of text, which is not ASCII."""
    if form == "large":
        chance = random.Random(len(some))
        return [replace(order, item='緑茶 "é" ' * chance.randrange(300)) for order in some]
    return [OrderMessage(**vars(order)) for order in some] if form == "protobuf" else some
