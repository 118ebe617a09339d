"""The records of the registry's topic: JSON, in the format of Confluent's registry."""

import base64
import hashlib
from collections.abc import Sequence
from typing import Any, NamedTuple

import msgspec

from ..coordinator.record_wire import BadCoordinatorRecord
from .rules import RuleSet, SchemaMetadata


class SchemaReference(msgspec.Struct, frozen=True):
    """A schema that another one uses under ``name``. A subject without a context is in that of the other schema."""

    name: str
    subject: str
    version: int


class SchemaVersion(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    """One version of a subject. If it is ``deleted``, it only serves to read old records."""

    subject: str
    version: int
    id: int
    md5: str = ""  # of the schema without metadata and rules
    schema_type: str = "AVRO"
    references: tuple[SchemaReference, ...] = ()
    metadata: SchemaMetadata | None = None
    rule_set: RuleSet | None = None
    schema: str
    deleted: bool = False

    @property
    def identity(self) -> str:
        """The parts that make this schema different from others. Versions with the same identity have the same id."""
        return identity(self.md5, self.metadata, self.rule_set)


class RegistryConfig(msgspec.Struct, frozen=True, kw_only=True, rename="camel", omit_defaults=True):
    """The settings of a subject, of a context, or of all. A setting that is None has the value of the next of these."""

    subject: str = ""
    compatibility_level: str | None = None
    compatibility_policy: str | None = None
    compatibility_group: str | None = None
    normalize: bool | None = None
    default_metadata: SchemaMetadata | None = None
    override_metadata: SchemaMetadata | None = None
    default_rule_set: RuleSet | None = None
    override_rule_set: RuleSet | None = None


class RegistryMode(msgspec.Struct, frozen=True):
    """READWRITE, READONLY or IMPORT, for the same."""

    subject: str
    mode: str


class HighestIds(msgspec.Struct, frozen=True):
    """The highest id that each context ever had. It stays when the schemas are deleted for good."""

    highest_ids: dict[str, int] = {}


class RegistryRecord(NamedTuple):
    """A change. ``kind`` is SCHEMA, CONFIG, MODE or NOOP. Without a value, what the key names is deleted."""

    kind: str
    subject: str
    version: int = 0
    value: SchemaVersion | RegistryConfig | RegistryMode | HighestIds | None = None


_VALUES: dict[str, Any] = {"SCHEMA": SchemaVersion, "CONFIG": RegistryConfig, "MODE": RegistryMode, "NOOP": HighestIds}


class _Key(msgspec.Struct):
    keytype: str
    subject: str = ""
    version: int = 0


def digest(schema_type: str, text: str, references: Sequence[SchemaReference]) -> str:
    """Return what tells a schema without metadata and rules from others."""
    found = hashlib.md5(text.encode(), usedforsecurity=False)
    for each in references:
        found.update(each.name.encode() + each.subject.encode() + each.version.to_bytes(4, "big"))
    if schema_type != "AVRO":  # since the same text may be a schema of two kinds
        found.update(schema_type.encode())
    return base64.b64encode(found.digest()).decode()


def identity(md5: str, metadata: SchemaMetadata | None, rule_set: RuleSet | None) -> str:
    """Return the same for a schema with metadata and rules."""
    if metadata is None and rule_set is None:
        return md5
    more = msgspec.json.encode([metadata, rule_set], order="sorted")
    return base64.b64encode(hashlib.md5(md5.encode() + more, usedforsecurity=False).digest()).decode()


def encode_key(record: RegistryRecord) -> bytes:
    """Return the key. Its fields have the order that other registries expect."""
    key: dict[str, Any] = {"keytype": record.kind}
    if record.subject:
        key["subject"] = record.subject
    if record.kind == "SCHEMA":
        return msgspec.json.encode(key | {"version": record.version, "magic": 1})
    return msgspec.json.encode(key | {"magic": 0})


def encode_value(record: RegistryRecord) -> bytes | None:
    """Return the value, or None for a deletion."""
    return None if record.value is None else msgspec.json.encode(record.value)


def decode_record(key: bytes, value: bytes | None) -> RegistryRecord | None:
    """Return a record, or None if this release does not know its kind. Raises BadCoordinatorRecord."""
    try:
        found = msgspec.json.decode(key, type=_Key)
        if found.keytype not in _VALUES or (found.keytype == "NOOP" and value is None):
            return None
        decoded = None if value is None else msgspec.json.decode(value, type=_VALUES[found.keytype])
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise BadCoordinatorRecord(str(error)) from error
    return RegistryRecord(found.keytype, found.subject, found.version, decoded)
