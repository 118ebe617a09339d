"""The Arrow types of field types."""

from functools import lru_cache

import pyarrow as pa

from .field_types import DIGITS_MAX, FLOATS, INTEGER_RANGES, UNITS, FieldType

_ARROW = {
    **{kind: pa.type_for_alias(kind) for kind in (*list(INTEGER_RANGES)[:-2], *FLOATS)},
    **dict.fromkeys(("uint64", "int128"), pa.decimal128(DIGITS_MAX, 0)),
    "null": pa.null(),
    "bool": pa.bool_(),
    "string": pa.string(),
    "binary": pa.binary(),
    "date": pa.date32(),
}
EXTENSION_TYPES = {"json": pa.json_(), "uuid": pa.uuid()}
_FORMS = {
    "extension": EXTENSION_TYPES,
    "storage": {kind: each.storage_type for kind, each in EXTENSION_TYPES.items()},
    "text": dict.fromkeys(EXTENSION_TYPES, pa.string()),
}


@lru_cache(maxsize=4096)
def arrow_type(kind: FieldType, form: str = "extension", *, keeps_nulls: bool = False) -> pa.DataType:
    """Return the Arrow type of a finalized type. A struct's null-typed fields are dropped unless ``keeps_nulls``.

    ``form`` selects the types of JSON text and UUIDs: Arrow's ``extension`` types, their ``storage``, or ``text``.
    """
    fields = [
        pa.field(name, arrow_type(each, form, keeps_nulls=keeps_nulls))
        for name, each in kind.fields
        if keeps_nulls or each.kind != "null" or kind.kind != "struct"
    ]
    match kind.kind:
        case "struct":
            return pa.struct(fields)
        case "list":
            return pa.list_(fields[0].type)
        case "map":
            return pa.map_(fields[0].type, fields[1].type)
        case "decimal":
            return pa.decimal128(max(kind.digits + kind.scale, 1), kind.scale)
        case "timestamp" | "local_timestamp":
            return pa.timestamp(UNITS[kind.scale], "UTC" if kind.kind == "timestamp" else None)
        case "duration":
            return pa.duration(UNITS[kind.scale])
        case "time":
            return (pa.time64 if kind.scale > 3 else pa.time32)(UNITS[kind.scale])
    return _ARROW[kind.kind] if kind.kind in _ARROW else _FORMS[form][kind.kind]
