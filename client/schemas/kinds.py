"""``Avro``, ``Json`` and ``Protobuf``, which give records a schema: ``client.producer(value=ottla.Avro(Order))``."""

from typing import Any, TypeForm, TypeVar, overload

from ottla.common.extras import needs_extra

from .codec import SchemaKind, Subject

T = TypeVar("T")


class Avro(SchemaKind[T]):
    """Records in Avro. The class ``record``, or a union of classes, is the schema.

    Without a class, a producer writes dictionaries by the subject's newest schema as of its first send, and a consumer
    reads each record by its writer's schema. With ``register=False``, the schema must be in the registry already.
    ``name`` is the name of the Avro record, such as "shop.Order". The default is the name of the class.
    """

    @overload
    def __init__(
        self, record: TypeForm[T], *, subject: Subject = ..., register: bool = ..., name: str = ...
    ) -> None: ...
    @overload
    def __init__(self: "Avro[dict[str, Any]]", *, subject: Subject = ...) -> None: ...
    def __init__(
        self, record: Any = None, *, subject: Subject = "topic", register: bool = True, name: str = ""
    ) -> None:
        with needs_extra("avro"):
            from .avro import AvroFormat  # fastavro takes a while to load

        super().__init__(AvroFormat(record, name), subject, register=register)


class Json(SchemaKind[T]):
    """JSON records that have a JSON Schema in the registry. The arguments are those of ``Avro``."""

    @overload
    def __init__(
        self, record: TypeForm[T], *, subject: Subject = ..., register: bool = ..., name: str = ...
    ) -> None: ...
    @overload
    def __init__(self: "Json[Any]", *, subject: Subject = ...) -> None: ...
    def __init__(
        self, record: Any = None, *, subject: Subject = "topic", register: bool = True, name: str = ""
    ) -> None:
        from .json_schema import JsonFormat

        super().__init__(JsonFormat(record, name), subject, register=register)


class Protobuf(SchemaKind[T]):
    """Records in Protobuf. ``record`` is a class that protoc has generated, such as ``order_pb2.Order``."""

    def __init__(self, record: type[T], *, subject: Subject = "topic", register: bool = True) -> None:
        with needs_extra("protobuf"):
            from .protobuf import ProtobufFormat

        super().__init__(ProtobufFormat(record), subject, register=register)
