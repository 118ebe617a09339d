"""The records of the registry's topic: JSON, in the format of Confluent's registry."""

import base64
import hashlib
from collections.abc import Sequence
from typing import Any, NamedTuple

import msgspec

from ottla.protocol.primitives import Malformed

# --- errors -----------------------------------------------------------------------------------------------------------


UNAVAILABLE, TIMED_OUT = 50004, 50002


class RegistryError(Exception):
    """A request is refused. The first three digits of ``code`` are the HTTP status."""

    def __init__(self, code: int, message: str, hint: str = "") -> None:
        super().__init__(message)
        self.code = code
        self.hint = hint

    @property
    def status(self) -> int:
        return self.code // 100 if self.code > 999 else self.code


# --- rules ------------------------------------------------------------------------------------------------------------
# Metadata and rules of schemas. The registry merges and returns them, and clients execute them.

KINDS = ("TRANSFORM", "CONDITION")
MODES_OF_READING = ("UPGRADE", "DOWNGRADE", "UPDOWN")
MODES = (*MODES_OF_READING, "WRITE", "READ", "WRITEREAD")


class SchemaMetadata(msgspec.Struct, frozen=True, omit_defaults=True):
    """Annotations of a schema: tags of its fields, properties, and the names of the sensitive properties."""

    tags: dict[str, list[str]] | None = None
    properties: dict[str, str] | None = None
    sensitive: list[str] | None = None


class SchemaRule(msgspec.Struct, frozen=True, omit_defaults=True, rename="camel"):
    """A rule that clients execute for each record."""

    name: str = ""
    doc: str | None = None
    kind: str | None = None
    mode: str | None = None
    type: str | None = None
    tags: list[str] | None = None
    params: dict[str, str] | None = None
    expr: str | None = None
    on_success: str | None = None
    on_failure: str | None = None
    disabled: bool = False


class RuleSet(msgspec.Struct, frozen=True, omit_defaults=True, rename="camel"):
    """The rules of a schema, by the phase in which clients apply them."""

    migration_rules: list[SchemaRule] | None = None
    domain_rules: list[SchemaRule] | None = None
    encoding_rules: list[SchemaRule] | None = None
    enable_at: str | None = None


def metadata_in(found: object) -> SchemaMetadata | None:
    """Convert the JSON value of a request's metadata to SchemaMetadata. Raises RegistryError if it is invalid."""
    try:
        return msgspec.convert(found, SchemaMetadata | None)
    except msgspec.ValidationError as error:
        raise RegistryError(42201, f"the metadata is not valid: {error}") from error


def rules_in(found: object) -> RuleSet | None:
    """Convert the JSON value of a request's rule set to a RuleSet. Raises RegistryError if it is invalid."""
    try:
        rules = msgspec.convert(found, RuleSet | None)
    except msgspec.ValidationError as error:
        raise RegistryError(42210, f"the rules are not valid: {error}") from error
    if rules is not None:
        _check(rules.migration_rules, MODES_OF_READING)
        _check([*(rules.domain_rules or ()), *(rules.encoding_rules or ())], MODES[len(MODES_OF_READING) :])
    return rules


def _check(rules: list[SchemaRule] | None, modes: tuple[str, ...]) -> None:
    names = [rule.name for rule in rules or ()]
    for rule in rules or ():
        if not rule.name:
            raise RegistryError(42210, "a rule has no name")
        if names.count(rule.name) > 1:
            raise RegistryError(42210, f"two rules are called {rule.name[:100]!r}")
        if rule.kind not in (None, *KINDS):
            raise RegistryError(42210, f"the kind of {rule.name[:100]!r} must be {' or '.join(KINDS)}")
        if rule.mode not in (None, *modes):
            raise RegistryError(42210, f"the mode of {rule.name[:100]!r} must be one of {', '.join(modes)}")


def merged_metadata(first: SchemaMetadata | None, second: SchemaMetadata | None) -> SchemaMetadata | None:
    """Return the union of two schemas' metadata. If both have a property, the second one's value wins."""
    if first is None or second is None:
        return second if first is None else first
    tags = dict(first.tags or {})
    for field, names in (second.tags or {}).items():
        tags[field] = [*tags.get(field, ()), *(name for name in names if name not in tags.get(field, ()))]
    properties = {**(first.properties or {}), **(second.properties or {})}
    sensitive = list(dict.fromkeys([*(first.sensitive or ()), *(second.sensitive or ())]))
    return SchemaMetadata(tags or None, properties or None, sensitive or None)


def merged_rules(first: RuleSet | None, second: RuleSet | None) -> RuleSet | None:
    """Return the union of two rule sets. A rule of the second replaces that of the first with the same name."""
    if first is None or second is None:
        return second if first is None else first
    return RuleSet(
        _by_name(first.migration_rules, second.migration_rules),
        _by_name(first.domain_rules, second.domain_rules),
        _by_name(first.encoding_rules, second.encoding_rules),
        second.enable_at or first.enable_at,
    )


def _by_name(first: list[SchemaRule] | None, second: list[SchemaRule] | None) -> list[SchemaRule] | None:
    return list({rule.name: rule for rule in (*(first or ()), *(second or ()))}.values()) or None


# --- records ----------------------------------------------------------------------------------------------------------


class SchemaReference(msgspec.Struct, frozen=True):
    """A reference, under ``name``, to a version of another subject. Its context defaults to the referring schema's."""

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
        """The digest of the schema with its metadata and rules, by which a registration finds an existing id."""
        return identity(self.md5, self.metadata, self.rule_set)


class RegistryConfig(msgspec.Struct, frozen=True, kw_only=True, rename="camel", omit_defaults=True):
    """The settings of a subject, a context or the registry. One that is None is inherited from the wider scope."""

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
    """The mode of a subject, a context or the registry: READWRITE, READONLY or IMPORT."""

    subject: str
    mode: str


class HighestIds(msgspec.Struct, frozen=True):
    """The highest schema id ever used in each context. It is kept even if the schemas are deleted permanently."""

    highest_ids: dict[str, int] = {}


class RegistryRecord(NamedTuple):
    """A record of `__schemas`. ``kind`` is SCHEMA, CONFIG, MODE or NOOP. If ``value`` is None, it is a tombstone."""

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
    """Return the digest that identifies a schema without metadata and rules."""
    found = hashlib.md5(text.encode(), usedforsecurity=False)
    for each in references:
        found.update(each.name.encode() + each.subject.encode() + each.version.to_bytes(4, "big"))
    if schema_type != "AVRO":  # since the same text may be a schema of two kinds
        found.update(schema_type.encode())
    return base64.b64encode(found.digest()).decode()


def identity(md5: str, metadata: SchemaMetadata | None, rule_set: RuleSet | None) -> str:
    """Return the digest of a schema with its metadata and rules."""
    if metadata is None and rule_set is None:
        return md5
    more = msgspec.json.encode([metadata, rule_set], order="sorted")
    return base64.b64encode(hashlib.md5(md5.encode() + more, usedforsecurity=False).digest()).decode()


def encode_key(record: RegistryRecord) -> bytes:
    """Encode a record's key as JSON. Its fields have the order that other registries expect."""
    key: dict[str, Any] = {"keytype": record.kind}
    if record.subject:
        key["subject"] = record.subject
    if record.kind == "SCHEMA":
        return msgspec.json.encode(key | {"version": record.version, "magic": 1})
    return msgspec.json.encode(key | {"magic": 0})


def encode_value(record: RegistryRecord) -> bytes | None:
    """Encode a record's value as JSON. Returns None for a tombstone."""
    return None if record.value is None else msgspec.json.encode(record.value)


def decode_record(key: bytes, value: bytes | None) -> RegistryRecord | None:
    """Decode a registry record. Returns None for an unknown kind or a NOOP without a value. Raises Malformed."""
    try:
        found = msgspec.json.decode(key, type=_Key)
        if found.keytype not in _VALUES or (found.keytype == "NOOP" and value is None):
            return None
        decoded = None if value is None else msgspec.json.decode(value, type=_VALUES[found.keytype])
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise Malformed(str(error)) from error
    return RegistryRecord(found.keytype, found.subject, found.version, decoded)
