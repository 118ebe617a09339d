"""Prepares the topics of a source's tables: it creates them, claims them, and warns if one could lose rows.

A source declares each table before it yields its rows. Without transforms, the topic is prepared at once, even for an
empty table. Transforms may change topics, keys and columns, so with them a topic is prepared at its first record.

A topic belongs to the table that has claimed it first. Another source may write the same table to the topic, as after a
rename, unless it captures deletes: those between the two sources would be missing. A source that already wrote to the
topic in a release without claims continues, with a warning.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress

from msgspec.structs import replace

from ottla.client import Client, ConfigError, NotAuthorized, TopicExists, TopicNotFound
from ottla.client.capture.captured_tables import TABLES_TOPIC, CapturedTable, CopyEnd, current_topic_id
from ottla.client.spi.cluster import Need, require_all
from ottla.client.spi.dead_letters import LARGE_RECORD_BYTES, raise_size_limit

from ..model import Record
from .legacy import sampled_tables
from .registry import TableRegistry, partition_ends
from .retention import SHARED, TopicConfig, is_compacted, keeping_config, retention_problem

log = logging.getLogger("ottla.connect")

COPIES_KEPT = 8
"""A description keeps the end offsets of a table's last snapshots, up to this many."""
SIZE_LIMIT = "max.message.bytes"


def topic_advice(name: str, template: str) -> str:
    """Return a hint for a permission error, which suggests putting the source's topics under its team's prefix.

    The prefix is the connector's name up to the first dot. The result is empty if ``template`` already has it.
    """
    prefix = name.partition(".")[0] if "." in name else "PREFIX"
    if template.startswith(f"{prefix}."):
        return ""
    return f'\nOr put its topics into a prefix that you may write, with the setting: topic = "{prefix}.{template}"'


class CaptureTopics:
    """Creates and claims the topics of a source task's tables. ``offsets`` returns its offsets topic's name."""

    def __init__(self, client: Client, name: str, offsets: Callable[[], str], *, has_transforms: bool) -> None:
        self._client, self._name, self.offsets, self._has_transforms = client, name, offsets, has_transforms
        self._registry = TableRegistry(
            client, f"{name} cannot claim its topics, or describe empty tables for sinks", claims=True
        )
        self._lock = asyncio.Lock()
        self._loop = asyncio.get_running_loop()
        self._may_share = False
        self._resumed: set[tuple[str, str, str]] = set()
        self._declared: dict[str, dict[str, CapturedTable]] = {}  # by the topic before transforms, and by name
        self._routes: dict[str, set[str]] = {}  # the topics after transforms, by the topic before them
        self._prepared: dict[str, dict[str, CapturedTable]] = {}  # by the topic after transforms, and by name
        self._configs: dict[str, TopicConfig] = {}
        self._reported: dict[tuple[str, str], int] = {}  # the generation of each table's last complete copy
        self._inputs: dict[str, set[str]] = {}  # the inverse of ``_routes``
        self.recopies: dict[str, int] = {}  # the calls of ``request_copy`` by topic, which the task stores

    def routed_to(self, topic: str) -> Collection[str]:
        """Return the topics, before transforms, of the tables whose rows go to ``topic``."""
        return self._inputs.get(topic, ())

    def request_copy(self, topic: str) -> int:
        """Make the source begin a generation of the tables of this topic before transforms. Returns the new count."""
        if self._has_transforms:
            self._routes.pop(topic, None)  # so that a deleted topic is created with its configs
        self.recopies[topic] = self.recopies.get(topic, 0) + 1
        return self.recopies[topic]

    async def copied_partitions(self) -> dict[str, int]:
        """Return the topic of each table, with its partition count at the last complete snapshot, or 0 without one."""
        if self._has_transforms:
            return {}
        await self._registry.refresh()
        written_ms = self._registry.written_ms
        own = (tables.values() for (name, *_), tables in self._registry.described.items() if name == self._name)
        latest = (max(tables, key=lambda table: written_ms[table.topic, *table.origin]) for tables in own)
        return {it.topic: len(it.copies[-1].ends) if it.copies else 0 for it in latest if it.topic_id}

    async def declare(self, tables: Sequence[CapturedTable], resumed: Collection[str], *, may_share: bool) -> None:
        """Prepare the topics of new and changed tables. Raises ConfigError.

        ``resumed`` names the tables with a stored position. With ``may_share``, other sources may use the same topics.
        """
        if not (self._declared or resumed or self._has_transforms):
            await self._check_permissions(tables)
        self._may_share = may_share
        counts = Counter(table.topic for table in tables)
        for table in sorted(tables, key=lambda table: table.topic):  # one order, so that one rival wins all claims
            if may_share or counts[table.topic] > 1:
                table = replace(table, compaction_risk=SHARED)
            declared = self._declared.setdefault(table.topic, {})
            if table.name not in declared and table.name in resumed:
                self._resumed.add(table.origin)
            declared[table.name] = table
            if not self._has_transforms:
                self._routes[table.topic] = self._inputs[table.topic] = {table.topic}
                await self._prepare(table)

    async def _check_permissions(self, tables: Sequence[CapturedTable]) -> None:
        """Raise NotAuthorized before the first snapshot if the source may not write to the topics of these tables.

        The check at the connector's start does not cover them if the settings name tables by patterns.
        """
        needs = [Need("write", "topic", table.topic) for table in tables]
        needs += [Need("create", "topic", table.topic, is_optional=True) for table in tables]
        try:
            await require_all(self._client.cluster, f"the connector {self._name}", needs)
        except NotAuthorized as error:
            error.hint += topic_advice(self._name, "{schema}.{table}" if tables[0].header.schema else "{table}")
            raise

    def declare_from_thread(self, table: CapturedTable, *, resumes: bool, may_share: bool) -> None:
        """The blocking version of ``declare``, for a source whose ``read`` runs in a thread."""
        declaring = self.declare([table], [table.name] if resumes else [], may_share=may_share)
        future = asyncio.run_coroutine_threadsafe(declaring, self._loop)
        while not future.done() and self._loop.is_running():  # the thread must not outlive the loop
            with suppress(TimeoutError):
                future.exception(timeout=1)
        future.result(timeout=0)

    async def route(self, record: Record, transformed: Record) -> None:
        """Create and claim the topic to which transforms route a record of a declared table. Raises ConfigError."""
        if record.topic not in self._declared or transformed.topic in self._routes.get(record.topic, ()):
            return
        for table in list(self._declared[record.topic].values()):
            risk = table.compaction_risk if transformed.key == record.key else "a transform changes the keys"
            header = replace(table.header, columns={})
            await self._prepare(replace(table, topic=transformed.topic, header=header, compaction_risk=risk))
        self._routes.setdefault(record.topic, set()).add(transformed.topic)
        self._inputs.setdefault(transformed.topic, set()).add(record.topic)

    async def report_copy(self, schema: str, table: str, generation: int, written_id: str) -> None:
        """Tell sinks that a table's snapshot is committed, by storing the end offsets of each topic that has the table.

        A source calls this again after each start, since it may have died before storing them. The offsets are then
        later than needed, which only makes sinks wait longer. ``written_id`` is the id that the table's topic had
        during the snapshot, or empty if that is not known.
        """
        if self._reported.get((schema, table)) == generation:
            return
        async with self._lock:
            if not self._reported:
                await self._registry.refresh()
            for described in list(self._registry.described.get((self._name, schema, table), {}).values()):
                if described.topic_id and all(copy.generation != generation for copy in described.copies):
                    await self._store_end(described, generation, written_id)
            self._reported[schema, table] = generation

    async def _store_end(self, described: CapturedTable, generation: int, written_id: str) -> None:
        topic = described.topic
        with suppress(NotAuthorized):  # a topic to which the source wrote with earlier settings
            topic_id = await current_topic_id(self._client.cluster, topic)
            if topic in self._declared and written_id not in ("", topic_id):
                return  # the topic was recreated or restored, so the source will copy the table again
            if any(it.origin == described.origin for it in await self._registry.current_tables(topic, topic_id)):
                earlier = described.copies[1 - COPIES_KEPT :] if described.topic_id == topic_id else ()
                end = CopyEnd(generation, await partition_ends(self._client, topic))
                await self._registry.put(replace(described, topic_id=topic_id, copies=(*earlier, end)))

    def has_copied(self) -> bool:
        """Whether this source has completed a snapshot of a table, also before a reset. Call ``declare`` first."""
        own = (tables for (name, *_), tables in self._registry.described.items() if name == self._name)
        return any(table.copies for tables in own for table in tables.values())

    def has_keyed_table(self, topic: str) -> bool:
        """Whether records of this topic before transforms replace the rows of a table. "" stands for any topic."""
        declared = [self._declared.get(topic, {})] if topic else list(self._declared.values())
        return any(table.key for tables in declared for table in tables.values())

    def is_compacted(self, topic: str) -> bool:
        """Whether a topic is compacted. False for topics that were not prepared for a table."""
        if topic not in self._configs:
            return False
        known = self._client.cluster.known_topic(topic)
        return is_compacted(known.configs if known and "cleanup.policy" in known.configs else self._configs[topic])

    def needs_whole_rows(self, topic: str) -> bool:
        """Whether records for this topic need all columns, because they may end up in a compacted topic."""
        return topic not in self._routes or any(map(self.is_compacted, self._routes[topic]))

    async def _prepare(self, table: CapturedTable) -> None:
        prepared, known = self._prepared.setdefault(table.topic, {}), self._client.cluster.known_topic(table.topic)
        if prepared.get(table.name) == replace(table, topic_id=(known.topic_id if known else None) or ""):
            return
        async with self._lock:
            await self._registry.refresh()
            topic_id = ""
            try:
                topic_id = await current_topic_id(self._client.cluster, table.topic) or await self._create(table)
            except NotAuthorized as error:  # an empty table must not stop the others; a row fails with the cause
                text = "%s cannot create the topic of %s. Choose another with the setting topic, or get the grant: %s"
                log.warning(text, self._name, table.name, error)
            table = replace(table, topic_id=topic_id)
            if topic_id:
                is_shared = bool(prepared.keys() - {table.name})
                await self._check_config(
                    await self._claim(replace(table, compaction_risk=SHARED) if is_shared else table)
                )
            prepared[table.name] = table

    # --- configs ------------------------------------------------------------------------------------------------------

    async def _create(self, table: CapturedTable) -> str:
        defaults = await self._defaults()
        config = keeping_config(table, defaults) if table.key and not table.compaction_risk else {}
        if config and not defaults:
            text = "%s lacks describe-configs on %s, and keeps old versions for 7 days."
            log.warning(text, self._name, self.offsets())
        if _has_low_limit(defaults):
            config[SIZE_LIMIT] = str(LARGE_RECORD_BYTES)
        with suppress(TopicExists):
            await self._client.admin.create_topic(table.topic, config=config)
            log.info("%s has created the %stopic %s.", self._name, "compacted " * is_compacted(config), table.topic)
        return (await self._client.cluster.current_topic(table.topic)).topic_id or ""

    async def _defaults(self) -> TopicConfig:
        """Return the cluster's default topic configs, or none if the user may not read them.

        They are read from what one of Connect's own topics inherits, which needs no permission on the cluster.
        """
        for topic in (self.offsets(),) if self._registry.uses_node else (TABLES_TOPIC, self.offsets()):
            with suppress(NotAuthorized, TopicNotFound):
                entries = await self._client.admin.topic_config(topic)
                return {entry.name: entry.value for entry in entries if entry.source != "topic"}
        return {}

    async def _check_config(self, table: CapturedTable) -> None:
        try:
            config = {entry.name: entry.value for entry in await self._client.admin.topic_config(table.topic)}
        except NotAuthorized:
            config = dict((await self._client.cluster.topic(table.topic)).configs)
        else:
            if _has_low_limit(config):  # an earlier release, a user or a producer has created the topic
                await raise_size_limit(self._client, table.topic)
        self._configs[table.topic] = config
        if is_compacted(config) and not table.key and not self._has_transforms:
            raise ConfigError(
                f"{table.name} has no primary key, and its topic {table.topic} is compacted.",
                hint="Add a primary key, or give the table another topic.",
            )
        if problem := retention_problem([table], config):
            log.warning("%s: %s %s", self._name, *problem)

    # --- claims -------------------------------------------------------------------------------------------------------

    async def _claim(self, table: CapturedTable) -> CapturedTable:
        """Claim a table's topic, and return the stored description. Raises ConfigError if another table owns it."""
        registry = self._registry
        claims = await registry.current_tables(table.topic, table.topic_id)
        before = next((claim for claim in claims if claim.origin == table.origin), None)
        is_upgraded = table.origin in self._resumed and table.origin not in registry.described
        if before is None and not is_upgraded and not self._may_share:
            await self._check_owner(table, claims or await sampled_tables(self._client, table.topic))
            await registry.put(table)
            await self._check_owner(table, registry.tables(table.topic, table.topic_id)[:1])
            return table
        if before is None:  # this also reads the claims of sources that start at the same time
            await registry.put(table)
        return await self._renew_claim(table)

    async def _renew_claim(self, table: CapturedTable) -> CapturedTable:
        """Update the description of a table that already uses its topic. A conflict is only a warning here."""
        registry = self._registry
        claims = registry.tables(table.topic, table.topic_id)
        before = next((claim for claim in claims if claim.origin == table.origin), None)
        if not self._may_share and (other := next((claim for claim in claims if _differs(table, claim)), None)):
            log.warning("%s: %s", self._name, _conflict(table, other))
            table = replace(table, compaction_risk=SHARED)
        if before is not None and table.key and before.key != table.key and table.header.dialect != "postgresql":
            raise ConfigError(
                f"{table.name} has another key, so {table.topic} would have its rows under their old keys too.",
                hint="Delete the topic, or give the source another one.",
            )
        if before != table:
            await registry.put(table)
        return table

    async def _check_owner(self, table: CapturedTable, claims: Sequence[CapturedTable]) -> None:
        """Withdraw the table's claim and raise ConfigError if another source's claim conflicts with it."""
        known = self._registry.tables(table.topic, table.topic_id)
        if former := next((claim for claim in known if claim.origin != table.origin and _is_same(table, claim)), None):
            if table.header.dialect != "postgresql":
                return  # the source was renamed, and sends no deletes that it could have missed
            await self._registry.put(replace(table, topic_id=""))
            raise _renamed(table, former)
        for other in claims:
            if _differs(table, other):
                await self._registry.put(replace(table, topic_id=""))
                raise ConfigError(
                    _conflict(table, other),
                    hint="Give this source topics of its own with a prefix in topic, or set share_topics = true.",
                )
            if other.header.source != self._name:
                log.warning("%s: unless it replaces that source, %s", self._name, _conflict(table, other))


def _has_low_limit(config: TopicConfig) -> bool:
    return int(config.get(SIZE_LIMIT) or 0) < LARGE_RECORD_BYTES


def _is_same(table: CapturedTable, other: CapturedTable) -> bool:
    """Whether two descriptions name the same table. ``other`` has no database if it comes from a sampled record."""
    return other.name == table.name and other.database in ("", table.database)


def _differs(table: CapturedTable, other: CapturedTable) -> bool:
    return other.header.source != table.header.source and not _is_same(table, other)


def _renamed(table: CapturedTable, former: CapturedTable) -> ConfigError:
    source = former.header.source
    return ConfigError(
        f"a copy of {table.name} would not replace the rows of {source} in {table.topic}, so rows that were deleted "
        "since that source stopped would remain.",
        hint=f"Run this source under the name {source}, or give it a new topic and a new destination. To accept "
        "those rows, and that a TRUNCATE holds the sinks, set share_topics = true.",
    )


def _conflict(table: CapturedTable, other: CapturedTable) -> str:
    return (
        f"the topic {table.topic} has the table {other.name} of the source {other.header.source}, and rows of this "
        f"source's {table.name} replace those with the same keys."
    )
