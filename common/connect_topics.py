"""The names of the topics in which connectors keep their state."""

OFFSETS_TOPIC, TABLES_TOPIC = "connect-offsets", "connect-tables"
"""All connectors share these topics, so a permission on them covers the state of every team's connectors."""
OWN_OFFSETS_PREFIX = f"{OFFSETS_TOPIC}."


def own_offsets_topic(connector: str) -> str:
    """Return a connector's own offsets topic, for when its user has no access to the shared ``connect-offsets``."""
    return OWN_OFFSETS_PREFIX + connector


def connector_resource(workers: str, connector: str) -> str:
    """Return the resource of a connector's events. It names the worker group, unless that is the default one."""
    return f"connector:{connector}" if workers == "connect" else f"connector:{workers}/{connector}"
