"""One example of every typed message between nodes, with a value in each field. A release records them once:

    python -m tests.released.typed_messages COMMIT      # with that release installed

``messages.json`` has the bytes of each message, and the values that they stand for by field name. The examples are
generated from the message types, so none is left out.
"""

import enum
import itertools
import json
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
from msgspec import inspect as shapes

from ottla.broker.peers import controller_channel, coordinator_messages
from ottla.protocol import frames, requests
from ottla.raft.consensus import codec
from ottla.raft.membership import bootstrap, bootstrap_rules, joining, observer_fetch, unsafe_recovery
from ottla.raft.metadata import commands, legacy, results
from ottla.raft.peers import handshake

FILE = "messages.json"
SHORT = "short fetches"


class Channel(NamedTuple):
    """The messages of one direction of a stream or route, and their encoding."""

    messages: Any
    encoding: Any = msgspec.msgpack


CHANNELS = {
    "handshake": Channel(handshake._Frame),
    "raft": Channel(codec.RaftMessage),
    "log tail": Channel(observer_fetch.TailResponse),
    "forming requests": Channel(bootstrap._Ask, msgspec.json),
    "forming responses": Channel(bootstrap_rules.BootstrapResponse, msgspec.json),
    "join requests": Channel(joining._Ask, msgspec.json),
    "join responses": Channel(joining._Answer, msgspec.json),
    "recovery requests": Channel(unsafe_recovery._Ask, msgspec.json),
    "recovery responses": Channel(unsafe_recovery.Survivor, msgspec.json),
    "control requests": Channel(controller_channel.ControlRequest),
    "control responses": Channel(controller_channel.ControlResponse),
    "commands": Channel(commands.Body | legacy.Superseded),
    "results": Channel(results.CommandResult),
    "transaction and share state requests": Channel(coordinator_messages.CoordinatorRequest),
    "transaction and share state responses": Channel(coordinator_messages.CoordinatorResponse),
    "replication and client requests": Channel(requests.Request),
    "replication and client responses": Channel(requests.Response),
}


def examples(channel: Channel) -> dict[str, Any]:
    """Return one message of each type of a channel, by its tag."""
    shape = shapes.type_info(channel.messages)
    return {
        str(each.tag or each.cls.__name__): _example(each, itertools.count(2), ())
        for each in getattr(shape, "types", (shape,))
    }


def _example(shape: Any, numbers: Iterator[int], within: tuple[Any, ...]) -> Any:
    """Return a valid value. Neighbouring fields differ, so that their order shows."""
    number = next(numbers)
    match shape:
        case shapes.StructType() | shapes.NamedTupleType() | shapes.DataclassType():
            inner = (*within, shape.cls)
            return shape.cls(**{field.name: _example(field.type, numbers, inner) for field in shape.fields})
        case shapes.UnionType():
            return _example(next(one for one in shape.types if not isinstance(one, shapes.NoneType)), numbers, within)
        case shapes.VarTupleType() | shapes.ListType() | shapes.FrozenSetType() | shapes.SetType():
            kinds = getattr(shape.item_type, "types", (shape.item_type,))
            items = [_example(kind, numbers, within) for kind in kinds if getattr(kind, "cls", None) not in within]
            return {shapes.VarTupleType: tuple, shapes.ListType: list}.get(type(shape), frozenset)(items)
        case shapes.TupleType():
            return tuple(_example(item, numbers, within) for item in shape.item_types)
        case shapes.DictType():
            return {_example(shape.key_type, numbers, within): _example(shape.value_type, numbers, within)}
        case shapes.Metadata():
            return _example(shape.type, numbers, within)
    return _scalar(shape, number)


def _scalar(shape: Any, number: int) -> Any:
    match shape:
        case shapes.IntType():
            return min(max(number, shape.ge or 0), number if shape.le is None else shape.le)
        case shapes.StrType():
            fitting = (f"text{number}", f"{number:022}", str(number), "ack")
            text = next(one for one in fitting if re.search(shape.pattern or "", one))
            return text.ljust(shape.min_length or 0, "x")[: shape.max_length]
        case shapes.BytesType():
            return bytes([number % 256]) * (shape.min_length or 2)
        case shapes.FloatType():
            return number + 0.5
        case shapes.BoolType():
            return number % 2 == 0
        case shapes.EnumType():
            return list(shape.cls)[-1]
        case shapes.LiteralType():
            return shape.values[-1]
        case shapes.AnyType():
            return number
        case shapes.NoneType():
            return None
    raise TypeError(f"no example of {shape}")


def by_name(value: Any) -> Any:
    """Return a message as JSON in which each value stands under its field's name."""
    if isinstance(value, enum.Enum):
        return value.name
    for listed in ("__struct_fields__", "__dataclass_fields__", "_fields"):
        if hasattr(value, listed):
            return {name: by_name(getattr(value, name)) for name in getattr(value, listed)}
    if isinstance(value, dict):
        return [[by_name(key), by_name(one)] for key, one in value.items()]
    if isinstance(value, tuple | list | frozenset | set):
        return [by_name(one) for one in value]
    return value.hex() if isinstance(value, bytes) else value


def short_messages() -> dict[str, str]:
    """Return the fixed layouts between a follower and its leader."""
    positions: Any = [(1, 2**40), (3, 4)]
    news: Any = [(1, 2, 3, 2**40, 5), (6, 7, 0, 8, 9)]
    return {
        "one position": frames.encode_short_request(positions[:1]).hex(),
        "two positions": frames.encode_short_request(positions).hex(),
        "one partition": (frames.encode_short_response(news[:1]) + b"abc").hex(),
        "two partitions": frames.encode_short_response(news).hex(),
    }


def _record(file: Path) -> None:
    lines = []
    for name, channel in CHANNELS.items():
        for tag, message in examples(channel).items():
            entry = {"bytes": channel.encoding.encode(message).hex(), "fields": by_name(message)}
            lines.append(f" {json.dumps(f'{name}: {tag}')}: {json.dumps(entry)}")
    lines.append(f" {json.dumps(SHORT)}: {json.dumps(short_messages())}")
    with file.open("x") as written:  # a release's messages are recorded once
        written.write("{\n" + ",\n".join(lines) + "\n}\n")


if __name__ == "__main__":
    _record(Path(__file__).parent / sys.argv[1] / FILE)
