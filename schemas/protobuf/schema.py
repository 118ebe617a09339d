"""The implementation of formats.Format for Protobuf."""

import base64
import re
from functools import lru_cache

from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.message import DecodeError

from ..model import Break, Direction, InvalidSchema, SchemaText, StoredSchema
from .compare import breaks as breaks_between
from .imports import tokens_of
from .printing import printed, quoted
from .protoc import Compiled, compiled_leniently

_BASE64 = re.compile(r"[A-Za-z0-9+/\s]+=*\s*")
"""Matches a descriptor in Base64. The text of a .proto file does not match, since it has quotes or semicolons."""


def stored(text: SchemaText, *, normalize: bool = False, strict: bool = True, is_legacy: bool = False) -> StoredSchema:
    """Validate a schema, and return its stored form. White space and comments do not change its identity."""
    files, lacks_options = _compiled(text)
    if lacks_options:  # schemas that differ only in these options are different ones
        return StoredSchema(_source(text), " ".join(token[0] for token in tokens_of(_source(text))))
    *imported, file = files.file
    identity = printed(file, imported, normalize=normalize)
    return StoredSchema(identity if normalize else _source(text), identity)


def breaks(reader: SchemaText, writer: SchemaText, direction: Direction) -> list[Break]:
    """Return the incompatibilities that keep ``reader`` from reading what ``writer`` wrote."""
    return breaks_between(_compiled(reader).files, _compiled(writer).files, direction)


def formatted(text: SchemaText, form: str) -> str:
    """Return the schema's text, or for the form ``serialized`` its descriptor in Base64."""
    if form != "serialized":
        return text.schema
    return base64.b64encode(_compiled(text).files.file[-1].SerializeToString()).decode()


@lru_cache(maxsize=100)
def _compiled(text: SchemaText) -> Compiled:
    return compiled_leniently(text._replace(schema=_source(text)))


@lru_cache(maxsize=100)
def _source(text: SchemaText) -> str:
    """Return the schema as .proto text. A descriptor in Base64, which serializers send, is converted."""
    if not _BASE64.fullmatch(text.schema):
        return text.schema
    try:
        file = FileDescriptorProto.FromString(base64.b64decode(text.schema))
    except (ValueError, DecodeError) as error:
        raise InvalidSchema("it is neither the text of a .proto file nor a descriptor in Base64") from error
    imports = "".join(f"import {quoted(name)};\n" for name in file.dependency)
    imported = (
        compiled_leniently(SchemaText(f'syntax = "proto3";\n{imports}', text.others)).files.file[:-1] if imports else ()
    )
    return printed(file, imported)
