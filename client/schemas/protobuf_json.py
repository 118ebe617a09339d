"""Converts Protobuf messages to and from JSON, using descriptors from the schema registry."""

import json
from base64 import b64decode
from collections.abc import Callable
from functools import cache, lru_cache
from typing import Any

from google.protobuf import descriptor_pool
from google.protobuf.descriptor import FileDescriptor
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.json_format import MessageToDict, Parse, ParseError
from google.protobuf.message import EncodeError
from google.protobuf.message_factory import GetMessageClass

from ottla.log.batch.varints import encode_varint

from .codec import KnownSchema, read_message_indexes
from .protobuf_floats import with_floats_in_range

_as_text = json.JSONEncoder(ensure_ascii=False).encode


def shown(content: bytes, written: KnownSchema, *, with_defaults: bool = False) -> bytes:
    """Convert a binary Protobuf message to JSON. Raises an error if the bytes are not a valid message."""
    fields = MessageToDict(
        _message(content, written), always_print_fields_with_no_presence=with_defaults, preserving_proto_field_name=True
    )
    return _as_text(fields).encode()


def _message(content: bytes, written: KnownSchema) -> Any:
    message_indexes, at = read_message_indexes(content, 0)
    return message_class(written, message_indexes).FromString(content[at:])


def message_name(content: bytes, written: KnownSchema) -> str:
    """Return the full name of a binary message's type."""
    return str(message_class(written, read_message_indexes(content, 0)[0]).DESCRIPTOR.full_name)


def _message_indexes(schema: KnownSchema, name: str) -> tuple[int, ...]:
    """Return the path of a message type through the schema's nested types. Raises ValueError if it has none such."""
    file = FileDescriptorProto.FromString(b64decode(schema.text))
    types, indexes = file.message_type, []
    for part in name.removeprefix(f"{file.package}.").split("."):
        names = [each.name for each in types]
        if part not in names:
            raise ValueError(f"it has no message {name:.100}")
        indexes.append(names.index(part))
        types = types[indexes[-1]].nested_type
    return tuple(indexes)


def protobuf_writer(schema: KnownSchema, message: str | None = None) -> Callable[[bytes], bytes]:
    """Return a function that encodes JSON as a message type, by default the schema's first. Both raise ValueError."""
    indexes = (0,) if message is None else _message_indexes(schema, message)
    kind = message_class(schema, indexes)
    prefix = b"\0" if indexes == (0,) else b"".join(map(encode_varint, (len(indexes), *indexes)))

    def write(data: bytes) -> bytes:
        try:
            return prefix + bytes(Parse(with_floats_in_range(data, kind.DESCRIPTOR), kind()).SerializeToString())
        except (ParseError, EncodeError) as error:
            raise ValueError(str(error)) from error

    return write


@lru_cache(maxsize=100)
def message_class(written: KnownSchema, message_indexes: tuple[int, ...]) -> Any:
    """Build the Protobuf class of a message type. ``message_indexes`` is its path through the schema's nested types."""
    pool = descriptor_pool.DescriptorPool()
    for name, text in (*written.others, ("", written.text)):
        proto = FileDescriptorProto.FromString(b64decode(text))
        proto.name = name or proto.name
        file = _add(pool, proto)
    first, *inner = message_indexes
    found = list(file.message_types_by_name.values())[first]
    for index in inner:
        found = found.nested_types[index]
    return GetMessageClass(found)


def _add(pool: descriptor_pool.DescriptorPool, file: FileDescriptorProto) -> FileDescriptor:
    """Add a file to the pool, after any imports that the pool lacks, such as Google's well-known types."""
    for name in file.dependency:
        try:
            pool.FindFileByName(name)
        except KeyError:
            _add(pool, _known(name))
    pool.Add(file)
    return pool.FindFileByName(file.name)


@cache
def _known(name: str) -> FileDescriptorProto:
    """Return the descriptor of a built-in file, such as ``google/protobuf/timestamp.proto``."""
    try:
        return FileDescriptorProto.FromString(descriptor_pool.Default().FindFileByName(name).serialized_pb)
    except KeyError:  # this program has not imported it
        from ottla.schemas.model import SchemaText
        from ottla.schemas.protobuf.protoc import compiled

        files = compiled(SchemaText(f'syntax = "proto3"; import "{name}";')).file
        return next(file for file in files if file.name == name)
