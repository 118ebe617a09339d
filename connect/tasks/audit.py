"""Reports changes of connectors and their positions to the audit log. To a node, they are ordinary records."""

import logging
from collections.abc import Mapping
from contextvars import ContextVar
from typing import NamedTuple

from ottla.client import Client, OttlaError
from ottla.client.spi.connect_topics import ConnectorOperation, audit_connector

from ..secrets import hide, shown_value

log = logging.getLogger("ottla.connect")

rest_caller: ContextVar[tuple[str, str] | None] = ContextVar("rest_caller", default=None)
"""The user and the address of the REST client for which a worker makes a change with its own login."""


class ConnectorChange(NamedTuple):
    """A change of a connector, which is stored in ``topic``. ``old`` and ``new`` may contain secrets."""

    topic: str
    connector: str
    operation: ConnectorOperation
    old: Mapping[str, object]
    new: Mapping[str, object]


async def report(client: Client, *changes: ConnectorChange) -> None:
    """Report the values that differ, without secrets. The changes are committed, so a failure is only logged."""
    for topic, connector, operation, old, new in changes:
        names = (name for name in {**old, **new} if old.get(name) != new.get(name))
        values = [(_shown("", it) or "", _shown(it, old.get(it)), _shown(it, new.get(it))) for it in names]
        try:
            await audit_connector(client.cluster, topic, connector, operation, values, rest_caller.get())
        except OttlaError as error:
            log.warning("The audit log lacks a change of %s (%s): %s", connector, operation, error)


def _shown(name: str, value: object) -> str | None:
    return None if value is None else hide(shown_value(name, str(value)))
