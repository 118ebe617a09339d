"""Writes options, also those that a file or its imports define."""

from collections.abc import Iterable, Iterator
from typing import Any

from google.protobuf import text_encoding, text_format
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.descriptor_pb2 import DESCRIPTOR, FileDescriptorProto
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

from ..model import InvalidSchema


class OptionPrinter:
    """Knows the options that files define. Each of them stands behind those that it imports. Raises InvalidSchema."""

    def __init__(self, files: Iterable[FileDescriptorProto]) -> None:
        self._pool = DescriptorPool()
        added = {file.name: file for file in files}
        try:
            if DESCRIPTOR.name not in added:
                self._pool.AddSerializedFile(DESCRIPTOR.serialized_pb)
            for file in added.values():
                self._pool.AddSerializedFile(file.SerializeToString())
        except (TypeError, ValueError) as error:
            raise InvalidSchema(f"its descriptor is not valid: {str(error)[:500]}") from error

    def of(self, options: Any) -> Iterator[str]:
        """Yield ``name = value`` for each option."""
        data = options.SerializeToString()
        if not data:
            return
        known = GetMessageClass(self._pool.FindMessageTypeByName(options.DESCRIPTOR.full_name)).FromString(data)
        for field, value in known.ListFields():
            name = f"(.{field.full_name})" if field.is_extension else field.name
            is_single = isinstance(value, Message | str | bytes | int | float)
            for each in [value] if is_single else value:
                yield f"{name} = {_value(field, each)}"


def _value(field: FieldDescriptor, value: Any) -> str:
    if field.cpp_type == FieldDescriptor.CPPTYPE_MESSAGE:
        return f"{{ {text_format.MessageToString(value, as_one_line=True, as_utf8=True)} }}"
    if field.cpp_type == FieldDescriptor.CPPTYPE_ENUM:
        known = field.enum_type.values_by_number.get(value)
        return str(value) if known is None else known.name
    if field.cpp_type == FieldDescriptor.CPPTYPE_STRING:
        return quoted(value)
    return str(value).lower() if isinstance(value, bool) else repr(value)


def quoted(text: str | bytes) -> str:
    """Return a text as it stands in a .proto file."""
    return f'"{text_encoding.CEscape(text, as_utf8=isinstance(text, str))}"'
