"""Builds a sample of any request of the SDK from its annotations."""

import re
from typing import Any

import msgspec
from msgspec import inspect


def example(kind: inspect.Type) -> Any:
    """Return a value of this type, which names something wherever it can."""
    match kind:
        case inspect.StructType(fields=fields):
            return [example(field.type) for field in fields if field.required]
        case inspect.VarTupleType(item_type=item):
            return [example(item)]
        case inspect.TupleType(item_types=items):
            return [example(item) for item in items]
        case inspect.UnionType(types=types):
            return example(next(each for each in types if not isinstance(each, inspect.NoneType)))
        case inspect.LiteralType(values=values):
            return values[0]
        case inspect.EnumType(cls=cls):
            return next(iter(cls)).value
        case inspect.DictType():
            return {}
        case inspect.BytesType():
            return b"d" * 32
        case inspect.IntType():
            return 1
        case inspect.BoolType():
            return False
        case inspect.StrType(pattern=str(pattern)):
            return next(text for text in ("ack", "") if re.search(pattern, text))
    return "id-secret"


def sample(request_type: type) -> Any:
    struct = inspect.type_info(request_type)
    assert isinstance(struct, inspect.StructType)
    return msgspec.convert([struct.tag, *example(struct)], request_type)
