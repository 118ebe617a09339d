"""The permissions that a connector needs. They are checked before it starts, so that one error names them all.

A missing *optional* permission does not stop the start. It is only included in the grants that the error suggests.
"""

import re
from collections.abc import Iterator, Sequence

from ottla.client import Client, NotAuthorized, OttlaError
from ottla.client.spi.cluster import Need, require_all

from .capture.topics import topic_advice
from .checkpoints import Strategy
from .configuration import Configured
from .connector import Sink, Source, strategy_of
from .secrets import REFERENCE
from .tasks.dead_letters import dead_letter_topic
from .tasks.offsets_topic import topic_to_write
from .tasks.source.offset_store import ClusterOffsetStore
from .topic_selection import is_pattern
from .workers.groups import WorkerGroup

_LISTS = {"tables": "table", "patterns": "topic", "streams": "stream"}
"""The settings of sources that list what they read, and the placeholder in ``topic`` that an item replaces."""


async def check_connectors(client: Client, connectors: Sequence[tuple[Configured, ClusterOffsetStore]]) -> None:
    """Raise NotAuthorized if a connector lacks a required permission. The hint lists the grant commands."""
    needs: list[Need] = []
    try:
        for connector, store in connectors:
            offsets = await topic_to_write(client, connector.name, store.group_offsets)
            needs += connector_needs(connector, offsets, store.transactional_id)
        names = ", ".join(connector.name for connector, _ in connectors)
        await require_all(client.cluster, f"the connector {names}" if len(connectors) == 1 else "this file", needs)
    except NotAuthorized as error:
        for connector, _ in connectors:
            source = connector.unresolved or connector.kind()
            if isinstance(source, Source) and (topic := error.resource.removeprefix("topic:")) in (
                need.name for need in _topics_of_source(connector, source) if need.operation == "write"
            ):
                error.hint += topic_advice(connector.name, getattr(source, "topic", topic))
        raise
    except OttlaError as error:
        if not error.retriable:  # otherwise the connector waits for the cluster, and reports that
            raise


async def check_may_reset(client: Client, name: str, *groups: WorkerGroup) -> None:
    """Raise NotAuthorized if the client cannot change a connector's source offsets in these worker groups."""
    needs: list[Need] = []
    for group in groups:
        offsets = await topic_to_write(client, name, group.offsets)
        needs += [Need("read", "topic", offsets), Need("write", "topic", offsets)]
        needs += [Need("create", "topic", offsets)] if offsets != group.offsets else []  # they may have to move first
        needs.append(Need("write", "transactional-id", f"{group.name}-{name}"))
    await require_all(client.cluster, f"a {'reset' if len(groups) == 1 else 'move'} of {name}", needs)


def connector_needs(each: Configured, offsets: str, transactional_id: str) -> Iterator[Need]:
    """Yield the permissions that a connector needs. ``offsets`` is the name of its offsets topic."""
    connector = each.unresolved or each.kind()
    if isinstance(connector, Source):
        yield from _topics_of_source(each, connector)
        yield Need("write", "transactional-id", transactional_id)
    else:
        yield from _topics_of_sink(each)
        yield Need("read", "group", f"connect-{each.name}")
    if not isinstance(connector, Sink) or strategy_of(connector) is Strategy.RECORD_IDS:
        for operation in ("read", "write", "create"):
            yield Need(operation, "topic", offsets, is_optional=isinstance(connector, Sink))
        yield Need("describe-configs", "topic", offsets, is_optional=True)
    if (each.errors_tolerance or connector.errors_tolerance) != "none":
        for optional in ("write", "create", "alter-configs"):  # the last raises the limit for a large dead letter
            yield Need(optional, "topic", dead_letter_topic(each.name), is_optional=True)


def _topics_of_sink(each: Configured) -> Iterator[Need]:
    for topic in each.topics:
        if not is_pattern(topic):
            yield Need("read", "topic", topic)
        elif prefix := re.split(r"[*?]", topic)[0]:  # a pattern matches only the topics that the user may see
            yield Need("read", "topic", prefix, f"{prefix}*", is_optional=True)


def _topics_of_source(each: Configured, source: Source) -> Iterator[Need]:
    """Yield the permissions that a source needs on the topics in its ``topic`` setting.

    Write permission is optional where the names are uncertain, for example because a transform may reroute records.
    """
    template = getattr(source, "topic", None)
    if not isinstance(template, str):
        return
    is_certain = _follows_template(each, source)
    for topic in _expanded(REFERENCE.sub("*", template), source):
        if not (name := re.split(r"[{*?\[]", topic)[0]):
            continue
        granted_as = "" if name == topic else f"{name}*"
        is_exact = name == template or (name == topic and _lists_plain_names(source))
        yield Need("write", "topic", name, granted_as, is_optional=not is_certain or not is_exact)
        yield Need("create", "topic", name, granted_as, is_optional=True)
        if source.captures_tables or hasattr(source, "patterns"):  # it checks the topic's settings
            yield Need("describe-configs", "topic", name, granted_as, is_optional=True)
        if hasattr(source, "patterns"):  # a copy gets more partitions with its original
            yield Need("alter", "topic", name, granted_as, is_optional=True)


def output_patterns(each: Configured, source: Source) -> list[str]:
    """Return patterns that match at least the topics to which a source writes."""
    template = getattr(source, "topic", None)
    if not isinstance(template, str) or not _follows_template(each, source):
        return ["*"]
    topics = _expanded(template, source) if _lists_plain_names(source) else [template]
    return [re.sub(r"\{.*", "*", topic) for topic in topics]


def _follows_template(each: Configured, source: Source) -> bool:
    """Whether the ``topic`` setting surely covers all output topics. Transforms and plugins may use other topics."""
    return not each.transforms and type(source).__module__.startswith("ottla.")


def _lists_plain_names(source: Source) -> bool:
    """Whether the source's topics follow exactly from its settings: it lists no patterns, and excludes no tables."""
    items = [item for setting in _LISTS for item in getattr(source, setting, None) or ()]
    is_plain = all(re.fullmatch(r"[\w.-]+", str(item), re.ASCII) for item in items)
    return is_plain and not getattr(source, "exclude_tables", None)


def _expanded(template: str, source: Source) -> list[str]:
    """Fill in the template of the setting ``topic`` for each table, pattern or stream that the source lists.

    For PostgreSQL, ``{schema}.{table}`` with the table ``orders`` gives ``public.orders``.
    """
    for setting, placeholder in _LISTS.items():
        if isinstance(items := getattr(source, setting, None), list) and items:
            topics = []
            for item in (REFERENCE.sub("*", str(item)) for item in items if not str(item).startswith("!")):
                schema, _, name = item.rpartition(".") if hasattr(source, "slot") else ("", "", item)
                topics.append(template.replace("{schema}", schema or "public").replace(f"{{{placeholder}}}", name))
            return topics
    return [template]
