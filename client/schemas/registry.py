"""The schemas that a producer or consumer has learnt from the cluster's registry."""

import asyncio
from collections.abc import AsyncIterator, Iterable, Sequence
from typing import Any, NamedTuple

from ..administration.schemas import SchemaNotFound, ask_registry
from ..cluster.metadata import Cluster

TYPE_DEFAULT = "AVRO"
NOT_FOUND = 40403


class KnownSchema(NamedTuple):
    """``text`` has the references of an Avro schema put in. A Protobuf schema is a descriptor in Base64.

    ``others`` has the names and texts of what other schemas refer to, each after its own references.
    """

    kind: str
    text: str
    others: tuple[tuple[str, str], ...] = ()


class Reference(NamedTuple):
    """Another schema that a schema uses under ``name``."""

    name: str
    subject: str
    version: int


class SchemaCache:
    """An id never changes its meaning, so that each is asked for once. "Not found" is never remembered."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._known: dict[int, KnownSchema] = {}

    def schema(self, schema_id: int) -> KnownSchema | None:
        """Return a schema that was learnt, or None."""
        return self._known.get(schema_id)

    async def learn(self, ids: Iterable[int]) -> None:
        """Ask for the schemas that are not known yet. Those that do not exist stay unknown. Raises OttlaError."""
        await asyncio.gather(*(self._learn(schema_id) for schema_id in ids if schema_id not in self._known))

    async def _learn(self, schema_id: int) -> None:
        try:
            found = await ask_registry(self._cluster, "GET", "schemas", "ids", str(schema_id))
            kind = found.get("schemaType", TYPE_DEFAULT)
            others: tuple[tuple[str, str], ...] = ()
            if kind == "PROTOBUF" or found.get("references"):
                shape = {"format": "serialized" if kind == "PROTOBUF" else "resolved"}
                found = await ask_registry(self._cluster, "GET", "schemas", "ids", str(schema_id), query=shape)
            if kind != "AVRO":
                others = tuple(dict.fromkeys([file async for file in self._imported(found.get("references", ()))]))
        except SchemaNotFound:
            return
        self._known[schema_id] = KnownSchema(kind, found["schema"], others)

    async def _imported(self, references: Iterable[dict[str, Any]]) -> AsyncIterator[tuple[str, str]]:
        for each in references:
            path = ("subjects", each["subject"], "versions", str(each["version"]))
            found = await ask_registry(self._cluster, "GET", *path, query={"format": "serialized", "deleted": "true"})
            async for file in self._imported(found.get("references", ())):
                yield file
            yield each["name"], found["schema"]

    async def id_of(
        self, subject: str, kind: str, text: str, *, register: bool, references: Sequence[Reference] = ()
    ) -> int:
        """Return the id of a schema in a subject, and register it before if that is wanted. Raises OttlaError."""
        return int((await self._found(subject, kind, text, register, references))["id"])

    async def refer_to(self, name: str, kind: str, text: str, references: Sequence[Reference]) -> Reference:
        """Register a schema that others use, in a subject with its name. Raises OttlaError."""
        await self._found(name, kind, text, True, references)
        found = await self._found(name, kind, text, False, references)
        return Reference(name, name, int(found["version"]))

    async def _found(
        self, subject: str, kind: str, text: str, register: bool, references: Sequence[Reference]
    ) -> dict[str, Any]:
        body = {"schema": text, "schemaType": kind, "references": [each._asdict() for each in references]}
        path = ("subjects", subject, "versions") if register else ("subjects", subject)
        found: dict[str, Any] = await ask_registry(self._cluster, "POST", *path, body=body)
        return found

    async def newest(self, subject: str) -> tuple[int, KnownSchema]:
        """Return the newest version's id and schema. Raises SchemaNotFound or another OttlaError."""
        found = await ask_registry(self._cluster, "GET", "subjects", subject, "versions", "latest")
        schema_id = int(found["id"])
        await self.learn([schema_id])
        known = self._known.get(schema_id)
        if known is None:
            raise SchemaNotFound(f"schema {schema_id} of {subject} was deleted.", "Try again.", 404, NOT_FOUND)
        return schema_id, known
