"""Bugs in the registry of schemas."""

from typing import Any

from ottla.broker.coordinator.schemas.coordinator import SchemaCoordinator
from ottla.broker.coordinator.schemas.table import SchemaTable

from .base import Bug, put


def _believes_it_leads(self: SchemaCoordinator, *given: Any, real: Any = SchemaCoordinator.__init__) -> None:
    async def confirm() -> None:
        return None

    real(self, *given)
    self._confirm = confirm


def _count_those_left(self: SchemaTable) -> dict[str, int]:
    return {
        context: max((each for each, places in ids.subject_versions.items() if places), default=0)
        for context, ids in self._ids.items()
    }


SCHEMAS: dict[str, Bug] = {
    "schema_id_comes_back": Bug(
        put(SchemaTable, "highest_ids", property(_count_those_left)),
        "an id never means another schema",
        "Confluent's registry, after a deletion for good",
    ),
    "schemas_of_a_deposed_leader": Bug(
        put(SchemaCoordinator, "__init__", _believes_it_leads),
        "what one node has shown, every other shows at once",
        "registries that answer from a copy of the topic",
    ),
}
