"""Finds the right place for a setting that was given in a wrong one: a topic, the cluster, or a node at its start."""

from collections.abc import Iterable

from ottla.raft.metadata.config_tables import NEWEST_TABLES, ConfigTables

from ..config import in_milliseconds
from ..settings import Settings


def misplaced_topic_config(names: Iterable[str], tables: ConfigTables = NEWEST_TABLES) -> str | None:
    """Return why one of these names is no config of a topic but another setting. None: there is no such name."""
    for name in names:
        if name not in tables.topic and name in tables.defaults:
            return f"{name} is the default of all topics; for one topic, set {tables.defaults[name]}"
        if name not in tables.topic and (where := _where_else(name, tables)) is not None:
            return where
    return None


def misplaced_broker_config(names: Iterable[str], tables: ConfigTables = NEWEST_TABLES) -> str | None:
    """Return why one of these names is no config of the cluster but another setting. None: there is no such name."""
    defaults = {topic_name: name for name, topic_name in tables.defaults.items()}
    for name in names:
        if name in tables.broker:
            continue
        if name in defaults:
            return f"{name} is a config of topics; to change their default, set {defaults[name]}"
        if name in tables.topic:
            return f"{name} is a config of topics: ottla topic set TOPIC {name}=VALUE"
        if (where := _where_else(name, tables)) is not None:
            return where
    return None


def _where_else(name: str, tables: ConfigTables) -> str | None:
    if (in_ms := in_milliseconds(name)) in tables.broker:
        return f"{name} is not supported; use {in_ms}, with a unit: ottla config set {in_ms}=168h"
    if name in tables.broker:
        return f"{name} is a setting of the cluster: ottla config set {name}=VALUE"
    if name.replace(".", "_") in Settings.__struct_fields__:
        return (
            f"a node reads {name} when it starts; put it into the node's ottla.toml, or use: "
            f"ottla start --set {name}=VALUE"
        )
    return None
