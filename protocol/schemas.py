"""Messages that carry the schema registry's HTTP requests, and helpers for subject contexts and schema id prefixes."""

from collections.abc import Sequence
from uuid import UUID

import msgspec

from ottla.common.reasons import ErrorInfo

from .message import Message

DEFAULT_CONTEXT = "."
"""A context is a set of subjects. ``:.staging:orders`` is the subject ``orders`` in the context ``.staging``."""
OWNERS = "owners"
"""Put before the path of an id, a GUID or a version, this requests its ``SchemaOwner``s."""


class SchemaOwner(msgspec.Struct, frozen=True, order=True):
    """A subject under which a given schema is registered.

    If ``refers`` is true, a version of the subject only references that schema, directly or indirectly.
    ``is_referenced`` is whether other schemas reference this version of the subject.
    """

    subject: str
    refers: bool = False
    is_referenced: bool = False


class SchemasRequest(Message, tag="schemas"):
    """A request to the schema registry. ``path`` is the decoded HTTP path, as in ("subjects", "orders-value").

    ``properties`` pairs up the URL's repeatable query parameters ``key`` and ``value``. A node that does not lead the
    registry forwards the request to the leader, or refuses it if it was already forwarded (``passed_on``). It names the
    client in ``sender``, for the audit log: principal, address, program and port. A client's own claim is ignored.
    """

    method: str
    path: tuple[str, ...]
    query: dict[str, str]
    body: bytes
    passed_on: bool = False
    properties: dict[str, str] = msgspec.field(default_factory=dict)
    sender: tuple[str, str, str, str] | None = None


class SchemasResponse(Message, tag="schemas"):
    """Response to SchemasRequest: an HTTP status and a JSON document."""

    status: int
    body: bytes
    info: ErrorInfo | None = None


def context_of(subject: str) -> str:
    """Return a subject's context: ``.staging`` for ``:.staging:orders``, and ``.`` for ``orders``."""
    return subject[1:].partition(":")[0] if subject.startswith(":.") else DEFAULT_CONTEXT


def in_context(context: str, subject: str) -> str:
    """Qualify a subject with a context, as in ``:.staging:orders``, unless the subject already names one."""
    if subject.startswith(":."):
        return subject.removeprefix(":.:")
    return subject if context == DEFAULT_CONTEXT else f":{context}:{subject}"


def without_context(subject: str) -> str:
    """Strip the context from a subject: ``:.staging:orders`` becomes ``orders``."""
    return subject[1:].partition(":")[2] if subject.startswith(":.") else subject


def split_path(path: tuple[str, ...]) -> tuple[str, tuple[str, ...]]:
    """Split a path such as ``/contexts/.staging/subjects`` into its context, or the default one, and the rest."""
    if len(path) < 3 or path[0] != "contexts":
        return DEFAULT_CONTEXT, path
    return f".{path[1].strip(':').removeprefix('.')}", path[2:]


# --- schema framing ---------------------------------------------------------------------------------------------------
# The bytes in front of a record with a schema: a zero byte and the schema's id, as from Confluent's serializers.

MAGIC = 0
PREFIX_SIZE = 5
GUID_MAGIC, GUID_SIZE = 1, 17
HEADERS = {"key": "__key_schema_id", "value": "__value_schema_id"}
"""Some serializers write a byte 1 and the schema's GUID into a header, and nothing in front of the data."""


def guid_in(headers: Sequence[tuple[str, bytes | None]], part: str) -> UUID | None:
    """Return the GUID of the schema that a record's headers name for its "key" or "value", if any."""
    given = next((value for name, value in reversed(headers) if name == HEADERS[part]), None)
    if given is None or len(given) < GUID_SIZE or given[0] != GUID_MAGIC:
        return None
    return UUID(bytes=given[1:GUID_SIZE])  # Protobuf's message indexes may follow


def prefix_of(schema_id: int) -> bytes:
    """Return the five-byte prefix of a key or value with this schema: a zero byte, then the schema id."""
    return bytes([MAGIC]) + schema_id.to_bytes(4, "big")


def id_in(data: bytes) -> int | None:
    """Return the schema id in the five-byte prefix of a key or value, or None if ``data`` has no such prefix."""
    return int.from_bytes(data[1:PREFIX_SIZE], "big") if len(data) >= PREFIX_SIZE and data[0] == MAGIC else None
