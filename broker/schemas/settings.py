"""Decides about the settings and modes of subjects, of contexts and of the whole registry. No I/O."""

from typing import Any

import msgspec
from msgspec import structs

from ottla.protocol.schemas import in_context
from ottla.schemas.levels import LEVELS

from .reading import RegistryResult
from .records import RegistryConfig, RegistryMode, RegistryRecord
from .refusals import RegistryError
from .requests import RegistryRequest, body_of
from .rules import metadata_in, rules_in
from .table import SchemaTable

MODES = ("READWRITE", "READONLY", "IMPORT")
POLICIES = ("STRICT", "LENIENT")


def config(table: SchemaTable, method: str, subject: str, asked: RegistryRequest) -> RegistryResult:
    """Answer a request about settings. Without a subject, they are those of the whole registry. Raises RegistryError."""
    own = table.own_config(subject)
    if method == "PUT":
        _check_writable(table, subject)
        given = _given(asked)
        changed = structs.replace(own or RegistryConfig(subject=subject), **given)
        document = {("compatibility" if name == "compatibilityLevel" else name): value for name, value in _json(given)}
        return RegistryResult(document, [RegistryRecord("CONFIG", subject, value=changed)])
    if method == "DELETE":
        _check_writable(table, subject)
        if subject and own is None:
            raise RegistryError(40401, f"{subject[:200]} has no settings of its own")
        return RegistryResult(_shown(own or table.config(subject)), [RegistryRecord("CONFIG", subject)])
    if method != "GET":
        raise RegistryError(405, "use GET, PUT or DELETE")
    if subject and own is None and not asked.flag("defaultToGlobal"):
        raise RegistryError(40408, f"{subject[:200]} has no settings of its own", "Add ?defaultToGlobal=true.")
    return RegistryResult(_shown(table.config(subject)))


def _check_writable(table: SchemaTable, subject: str) -> None:
    if table.mode(subject) == "READONLY":
        raise RegistryError(42205, f"{subject[:200] or 'the registry'} is in mode READONLY")


def _shown(config: RegistryConfig) -> dict[str, Any]:
    return {name: value for name, value in _json(structs.asdict(config)) if name != "subject"}


def _json(fields: dict[str, Any]) -> list[tuple[str, Any]]:
    """Return fields of RegistryConfig as those of a document. What is None is left out."""
    names = dict(zip(RegistryConfig.__struct_fields__, RegistryConfig.__struct_encode_fields__, strict=True))
    return [(names[name], msgspec.to_builtins(value)) for name, value in fields.items() if value is not None]


class _NewConfig(msgspec.Struct, rename="camel"):
    """The body of PUT. A setting that it does not name stays, and null removes one."""

    compatibility: str | msgspec.UnsetType | None = msgspec.UNSET
    compatibility_level: str | msgspec.UnsetType | None = msgspec.UNSET
    compatibility_policy: str | msgspec.UnsetType | None = msgspec.UNSET
    compatibility_group: str | msgspec.UnsetType | None = msgspec.UNSET
    normalize: bool | msgspec.UnsetType | None = msgspec.UNSET
    default_metadata: Any = msgspec.UNSET
    override_metadata: Any = msgspec.UNSET
    default_rule_set: Any = msgspec.UNSET
    override_rule_set: Any = msgspec.UNSET


def _given(asked: RegistryRequest) -> dict[str, Any]:
    body = structs.asdict(body_of(asked, _NewConfig, 42203))
    given = {name: value for name, value in body.items() if value is not msgspec.UNSET}
    if "compatibility" in given:
        given["compatibility_level"] = given.pop("compatibility")
    if not given:
        raise RegistryError(42203, "the body has no setting, such as compatibility")
    for name, values in {"compatibility_level": LEVELS, "compatibility_policy": POLICIES}.items():
        if given.get(name) is not None:
            given[name] = _one_of(given[name], values, 42203, name.replace("_level", "").replace("_p", "P"))
    for name in given.keys() & {"default_metadata", "override_metadata"}:
        given[name] = metadata_in(given[name])
    for name in given.keys() & {"default_rule_set", "override_rule_set"}:
        given[name] = rules_in(given[name])
    return given


def _one_of(text: str, values: tuple[str, ...], code: int, what: str) -> str:
    if text.upper() not in values:
        raise RegistryError(code, f"{what} must be {', '.join(values[:-1])} or {values[-1]}")
    return text.upper()


class _NewMode(msgspec.Struct):
    mode: str = ""


def mode(table: SchemaTable, method: str, subject: str, asked: RegistryRequest) -> RegistryResult:
    """Answer a request about the mode of the same. Raises RegistryError."""
    own = table.own_mode(subject)
    if method == "PUT":
        new = _one_of(body_of(asked, _NewMode, 42204).mode, MODES, 42204, "mode")
        if new == "IMPORT" and own != new and not asked.flag("force") and (found := _subject_in(table, subject)):
            raise RegistryError(42205, f"there are schemas already, such as those of {found}", "Add ?force=true.")
        return RegistryResult({"mode": new}, [RegistryRecord("MODE", subject, value=RegistryMode(subject, new))])
    if method == "DELETE":
        if subject and own is None:
            raise RegistryError(40401, f"{subject[:200]} has no mode of its own")
        return RegistryResult({"mode": table.mode(subject)}, [RegistryRecord("MODE", subject)])
    if method != "GET":
        raise RegistryError(405, "use GET, PUT or DELETE")
    if subject and own is None and not asked.flag("defaultToGlobal"):
        raise RegistryError(40409, f"{subject[:200]} has no mode of its own", "Add ?defaultToGlobal=true.")
    return RegistryResult({"mode": table.mode(subject)})


def _subject_in(table: SchemaTable, scope: str) -> str | None:
    """Return a subject to which a mode would apply."""
    subjects = table.subjects(deleted=True)
    is_context = scope.startswith(":.") and scope.endswith(":")
    return next(
        (each for each in subjects if each == scope or not scope or (is_context and each.startswith(scope))), None
    )


def delete_context(table: SchemaTable, name: str) -> RegistryResult:
    """Delete the settings of a context without subjects. Raises RegistryError."""
    scope = in_context(f".{name.strip(':').removeprefix('.')}", "")
    if not scope or (found := _subject_in(table, scope)):
        what = f"has subjects, such as {found}" if scope else "is the default one"
        raise RegistryError(42211, f"the context {name[:100]} {what}", "Delete its subjects for good first.")
    kinds = {"CONFIG": table.own_config(scope), "MODE": table.own_mode(scope)}
    return RegistryResult(None, [RegistryRecord(kind, scope) for kind, value in kinds.items() if value is not None])
