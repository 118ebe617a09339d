"""Answers requests that have no schema in their body. No I/O."""

from . import settings
from .changes import delete
from .reading import RegistryResult, read, version_at
from .refusals import RegistryError
from .requests import RegistryRequest, version_number
from .table import SchemaTable


def answer(table: SchemaTable, asked: RegistryRequest) -> RegistryResult:
    """Answer a request. Raises RegistryError."""
    if (found := read(table, asked)) is not None:
        return found
    for_good = asked.flag("permanent")
    match asked.method, *asked.path:
        case "DELETE", "subjects", subject:
            return delete(table, subject, table.versions(subject, deleted=True), for_good, whole=True)
        case "DELETE", "subjects", subject, "versions", number:
            version = version_at(table, subject, number, deleted=for_good or version_number(number) is not None)
            gone = delete(table, subject, [version], for_good, whole=False)
            return RegistryResult(version.version, gone.records)
        case "DELETE", "contexts", name:
            return settings.delete_context(table, name)
        case method, "config", *rest if len(rest) < 2:
            return settings.config(table, method, rest[0] if rest else "", asked)
        case method, "mode", *rest if len(rest) < 2:
            return settings.mode(table, method, rest[0] if rest else "", asked)
    raise RegistryError(404, f"the registry has no request {asked.method} /{'/'.join(asked.path)[:200]}")
