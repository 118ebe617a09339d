"""Describes the registry's new records for the audit log. A schema that is registered again writes none."""

from collections.abc import Iterable, Iterator

from msgspec.structs import asdict

from ...security.audit import AuditedChange
from .records import RegistryConfig, RegistryMode, RegistryRecord, SchemaVersion
from .table import SchemaTable


def changes_of(records: Iterable[RegistryRecord], table: SchemaTable) -> Iterator[AuditedChange]:
    """Yield the changes that ``records`` are about to make to ``table``."""
    deleted: dict[tuple[str, bool], set[int]] = {}
    for kind, subject, version, value in records:
        resource = f"subject:{subject}" if subject else "registry"
        if isinstance(value, SchemaVersion) and not value.deleted:
            old = {name: getattr(it, name) for it in table.versions(subject)[-1:] for name in ("version", "id")}
            yield AuditedChange("create", resource, "", old, {"version": version, "id": value.id})
        elif kind == "SCHEMA":
            deleted.setdefault((subject, value is None), set()).add(version)
        elif kind == "CONFIG":
            yield AuditedChange("alter-configs", resource, "", _settings(table.own_config(subject)), _settings(value))
        elif kind == "MODE":
            mode = value.mode if isinstance(value, RegistryMode) else None
            yield AuditedChange("alter-configs", resource, "", {"mode": table.own_mode(subject)}, {"mode": mode})
    for (subject, for_good), numbers in deleted.items():
        versions = (each for each in table.versions(subject, deleted=True) if each.version in numbers)
        ids = {f"id of version {each.version}": each.id for each in versions}
        yield AuditedChange("purge" if for_good else "delete", f"subject:{subject}", old=ids)


def _settings(config: object) -> dict[str, object]:
    """Return the settings that are set. Metadata and rules are hidden, since their properties may be secrets."""
    fields = asdict(config) if isinstance(config, RegistryConfig) else {}
    return {
        name: value if isinstance(value, str | bool) else "[hidden]"
        for name, value in fields.items()
        if value is not None and name != "subject"
    }
