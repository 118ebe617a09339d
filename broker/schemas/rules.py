"""Metadata and rules of schemas. The registry merges and returns them, and clients carry them out."""

import msgspec

from .refusals import RegistryError

KINDS = ("TRANSFORM", "CONDITION")
MODES_OF_READING = ("UPGRADE", "DOWNGRADE", "UPDOWN")
MODES = (*MODES_OF_READING, "WRITE", "READ", "WRITEREAD")


class SchemaMetadata(msgspec.Struct, frozen=True, omit_defaults=True):
    """People's notes about a schema: tags of its fields, properties, and the names of the secret properties."""

    tags: dict[str, list[str]] | None = None
    properties: dict[str, str] | None = None
    sensitive: list[str] | None = None


class SchemaRule(msgspec.Struct, frozen=True, omit_defaults=True, rename="camel"):
    """Something that clients do with each record."""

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
    """The rules of a schema, by the moment when clients apply them."""

    migration_rules: list[SchemaRule] | None = None
    domain_rules: list[SchemaRule] | None = None
    encoding_rules: list[SchemaRule] | None = None
    enable_at: str | None = None


def metadata_in(found: object) -> SchemaMetadata | None:
    """Return the metadata of a request. Raises RegistryError."""
    try:
        return msgspec.convert(found, SchemaMetadata | None)
    except msgspec.ValidationError as error:
        raise RegistryError(42201, f"the metadata is not valid: {error}") from error


def rules_in(found: object) -> RuleSet | None:
    """Return the rules of a request. Raises RegistryError."""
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
    """Return both. Properties of the second come before those of the first."""
    if first is None or second is None:
        return second if first is None else first
    tags = dict(first.tags or {})
    for field, names in (second.tags or {}).items():
        tags[field] = [*tags.get(field, ()), *(name for name in names if name not in tags.get(field, ()))]
    properties = {**(first.properties or {}), **(second.properties or {})}
    sensitive = list(dict.fromkeys([*(first.sensitive or ()), *(second.sensitive or ())]))
    return SchemaMetadata(tags or None, properties or None, sensitive or None)


def merged_rules(first: RuleSet | None, second: RuleSet | None) -> RuleSet | None:
    """Return both. A rule of the second replaces that of the first with the same name."""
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
