"""The checks before a worker starts, and the internal topics' formats in the worker registry.

The checks change nothing. A worker raises the first refusal; `ottla streams plan` runs them too, and shows all.
"""

import asyncio
import contextlib
import logging
from collections.abc import Container, Iterator, Mapping
from typing import NamedTuple

import msgspec

from ottla.client import Client, ConfigError, NotAuthorized, OttlaError, TopicExists, TopicNotFound
from ottla.client.spi.cluster import Need, check_permission, group_if_any, require_all
from ottla.client.spi.owners import TopicMetadata

from ..dsl.topology import Topology
from ..errors import REBUILD, START_OVER
from ..legacy.lineage import field_searches
from ..registry.announcer import create_registry
from ..registry.entries import LINEAGE, STORE, SUFFIX
from ..registry.reader import WorkerRegistry, read_snapshot
from ..registry.topologies import check_program
from ..rows import batches_of
from ..runtime.app_definition import AppDefinition
from ..runtime.copartitioning import START_RECORDS, CopartitionCheck
from ..runtime.internal_topics import internal_configs, layout_of
from ..state.changelog import TIMES
from ..state.store import StoreSpec
from ..steps.topic_limits import broker_settings
from ..versions.deployment import Deployment, keep_order
from ..versions.handover import in_flight
from ..versions.owners import Ownership
from .lost_offsets import LostOffsetsCheck

log = logging.getLogger("ottla.streams")


# --- formats ----------------------------------------------------------------------------------------------------------
# The formats of keys and values in internal topics, as the worker registry records them.
#
# The eight bytes of an int also decode as a float, and any bytes as bytes, so decoding does not reveal each change of a
# type. The worker registry has the formats like the meaning of a store, under a name that no store can have. 0.1.0
# recorded none.


def _entries(graph: Topology, topic: str) -> list[tuple[str, str, str]]:
    """Return an internal topic's key and value formats, each like ``("keys", "keys of TOPIC", "str")``."""
    formats = zip(("keys", "values"), graph.formats.get(topic, ()), strict=False)
    return [(what, f"{what} of {topic}", present) for what, present in formats]


def changed_format(graph: Topology, registry: WorkerRegistry, topic: str) -> str | None:
    """Describe how the application has changed an internal topic's key or value format, or return None."""
    for what, name, present in _entries(graph, topic):
        known = registry.stores.get(name)
        if known and present and known != present:
            return f"has {what} of type {known}, but this version needs {present}."
    return None


ACCEPTED = "acceptance of "


def acceptance(deployment: Deployment, store: str) -> str:
    """Return the digest of the definition with which an operator has accepted a store as incomplete, or ""."""
    return deployment.registry.stores.get(ACCEPTED + store, "")


def registry_updates(deployment: Deployment, topics: Container[str]) -> dict[bytes, object]:
    """Return the records that would describe these internal topics in the worker registry as the version has them."""
    graph, registry = deployment.graph, deployment.registry
    texts = {name: text for topic in graph.formats if topic in topics for _, name, text in _entries(graph, topic)}
    texts |= {name: spec.meaning for name, spec in graph.stores.items() if spec.changelog in topics}
    # An acceptance ends when the store is defined in another way or left out, so that it covers no later change.
    digests = {name: deployment.digest(name) for name in deployment.lineage.stores}
    texts |= {
        ACCEPTED + name: ""
        for name in (*digests, *deployment.version.earlier)
        if acceptance(deployment, name) not in ("", digests.get(name))
    }
    updates: dict[bytes, object] = {
        STORE + name.encode(): text for name, text in texts.items() if registry.stores.get(name) != text
    }
    entries = {name: deployment.entry_of(name) for name, topic in deployment.lineage.topics.items() if topic in topics}
    return updates | {LINEAGE + name.encode(): it for name, it in entries.items() if registry.lineage.get(name) != it}


async def update_registry(client: Client, app: str, updates: Mapping[bytes, object]) -> None:
    """Write records to the worker registry. Raises OttlaError."""
    if updates:
        await create_registry(client, app + SUFFIX)
        async with client.producer(linger_ms=0) as producer:
            await producer.send_columns(app + SUFFIX, list(map(msgspec.json.encode, updates.values())), list(updates))


# --- checks -----------------------------------------------------------------------------------------------------------

CHANGED, MISSING, REFUSED = "changed", "missing", "refused"
REFUSALS = (CHANGED, MISSING, REFUSED)
"""The changes with which a worker does not start."""
NO_INPUT = "the application reads no topic."
LAST_VERSION = "Let the last version handle them."
START_VALUES_MAX = 1_000
"""A worker decodes so many of the newest records of each changelog at its start, and the others when it needs them."""
SAMPLE_BYTES = 1 << 20
"""The size of the fetches that sample the keys of an input."""
START_READ_S = 5.0
"""How long a worker's start waits for offsets and records, whose partitions may have no leader."""


class StartRefusal(NamedTuple):
    """A reason for which a worker does not start. ``what`` and ``name`` identify the store or topic at fault."""

    what: str
    name: str
    change: str
    error: OttlaError
    needs_rebuild: bool = False  # a rebuild of the store removes the reason


def trimmed_hint(app: AppDefinition) -> str:
    """Return the error hint for a committed offset that is below its partition's log start offset."""
    return (
        "Records were deleted before they were handled. Continue without them: "
        f"ottla group seek {app.name} --to TOPIC:PARTITION:OFFSET, with the start that ottla topic show lists. "
        f"{START_OVER}"
    )


def missed_tombstones_hint(app: AppDefinition) -> str:
    """Return the error hint for an input whose unread tombstones were removed."""
    return f"Continue without these deletions: ottla group seek {app.name} --to TOPIC:PARTITION:OFFSET. {START_OVER}"


async def explain_refusal(client: Client, app: AppDefinition, transactional_id: str, denial: NotAuthorized) -> None:
    """Set the hint of an authorization error to the commands that grant all missing permissions."""
    checks = StartChecks(client, app, transactional_id, START_VALUES_MAX)
    with contextlib.suppress(OttlaError, TimeoutError):  # the refusal is what the user must see
        async with asyncio.timeout(START_READ_S):
            checks.present = {topic.name: len(topic.partitions) for topic in await client.admin.list_topics()}
            await checks.advise(denial)


class StartChecks:
    """The checks of one application against a cluster, and their results.

    ``values_max`` is roughly how many records of each changelog to decode, or None for all. ``decoded`` has the number
    of decoded values by store, and ``present`` the number of partitions of each topic that exists.
    """

    def __init__(self, client: Client, app: AppDefinition, transactional_id: str, values_max: int | None) -> None:
        self._client = client
        self._app = app
        self._graph = app.graph
        self._transactional_id = transactional_id
        self._values_max = values_max
        self._internal = internal_configs(app.graph)
        # A late, unmatched or failed record must not stop a worker, so its dead letter must be possible from the start.
        has_dead_letters = bool(app.graph.keeping or app.graph.graces_ms) or app.on_error == "dead_letter"
        self._outputs = [*app.graph.outputs, *[app.dead_letters] * has_dead_letters]
        self._inputs = sorted({*app.graph.topics, *app.graph.global_tables} - {*app.graph.repartition_topics})
        self._topics: dict[str, TopicMetadata] = {}
        self.registry = WorkerRegistry()
        self.copartitioning = CopartitionCheck(app.graph)
        self.deployment: Deployment | None = None  # unless topics or permissions are missing
        self.present: dict[str, int] = {}
        self.decoded: dict[str, int] = {}
        self.refusals: list[StartRefusal] = []
        self.differences: list[str] = []  # from the versions that other workers run

    async def run(self) -> None:
        """Run all checks, and collect their findings in ``refusals``. Raises OttlaError if a check cannot be run.

        The first authorization error gets a hint with the commands that grant all missing permissions.
        """
        try:
            await self._check_all()
        except NotAuthorized as error:
            await self.advise(error)
            raise
        if denial := next((each.error for each in self.refusals if isinstance(each.error, NotAuthorized)), None):
            await self.advise(denial)

    async def _check_all(self) -> None:
        if not self._graph.sources:
            self._refuse("application", self._app.name, ConfigError(NO_INPUT))
            return
        await self._find_topics()
        self.registry = await read_snapshot(self._client, self._app.name)
        if keep_order(self._graph, self.registry, self.present):
            self._internal = internal_configs(self._graph)
        await self._check_permissions()
        if not self._check_owners():
            return  # the other checks would judge another owner's topics
        await self._check_name()
        self._check_meanings()
        self._check_formats()
        await self._check_internal_topics()
        await self._check_outputs()
        await self._check_lost_offsets()  # without a timeout: no later step would notice
        await self._check_store_positions()
        if self._values_max is None:
            await self._check_records()
            return
        try:
            async with asyncio.timeout(START_READ_S):
                await self._check_records()
        except (TimeoutError, OttlaError) as error:  # tasks whose partitions are available can work meanwhile
            log.info("%s starts before all its positions and stores are checked: %r", self._app.name, error)

    def _refuse(self, what: str, name: str, error: OttlaError, change: str = REFUSED) -> None:
        self.refusals.append(StartRefusal(what, name, change, error))

    def _require_rebuild(self, what: str, name: str, error: OttlaError, change: str = CHANGED) -> None:
        self.refusals.append(StartRefusal(what, name, change, error, needs_rebuild=True))

    def _is_refused(self, *subjects: tuple[str, str]) -> bool:
        return any(refusal[:2] in subjects for refusal in self.refusals)

    def _subject(self, topic: str) -> tuple[str, str]:
        return "input" if topic in self._inputs else "topic" if topic in self._internal else "output", topic

    # --- topics and permissions --------------------------------------------------------------------------------------

    async def _find_topics(self) -> None:
        topics = {topic.name: topic for topic in await self._client.admin.list_topics(current=True)}
        self.present = {name: len(topic.partitions) for name, topic in topics.items()}  # for the advice
        for name in sorted({*self._inputs, *self._internal} - topics.keys()):
            await check_permission(self._client.cluster, "describe", "topic", name)  # or it may exist
        for name in self._inputs:
            if name not in topics:
                try:
                    topics[name] = await self._client.cluster.topic(name)
                except TopicNotFound as error:
                    self._refuse("input", name, error, MISSING)
        self.present = {name: len(topic.partitions) for name, topic in topics.items()}
        self._topics = topics

    def _check_owners(self) -> bool:
        """Refuse internal topics that belong to a user or another program. Returns whether there are none."""
        ownership = Ownership(self._app.name, self._topics, self.registry)
        foreign = [topic for topic in (self._app.name + SUFFIX, *self._internal) if ownership.is_foreign(topic)]
        for topic in foreign:
            self._refuse("topic", topic, ownership.refusal(topic))
        return not foreign

    def _needs(self) -> Iterator[Need]:
        """Yield the permissions without which a worker does not start."""
        app = self._app
        yield Need("read", "group", app.name)
        yield Need("write", "transactional-id", self._transactional_id, f"{app.name}-*")  # each worker has another id
        yield from (Need("read", "topic", topic) for topic in (*self._inputs, *self._internal))
        yield from (Need("write", "topic", topic) for topic in (*self._outputs, *self._internal))

    def _further_needs(self) -> Iterator[Need]:
        """Yield the permissions that a worker may use but does not need to start. ``advise`` suggests them too."""
        app, registry = self._app, self._app.name + SUFFIX
        # Any step, and any function that is an on_error, may choose dead letters. The topic is the application's own.
        for topic in (*self._graph.outputs, *self._internal, app.dead_letters):
            yield Need("describe-configs", "topic", topic)
            if topic not in self.present:
                yield Need("create", "topic", topic)
        yield Need("write", "topic", app.dead_letters)
        yield from (Need("delete", "topic", topic) for topic in self._graph.repartition_topics)  # handled records
        yield Need("read", "topic", registry)
        yield Need("write", "topic", registry)
        yield Need("create", "topic", registry)

    async def advise(self, denial: NotAuthorized) -> None:
        """Set the hint of ``denial`` to the commands that grant all permissions that the application lacks."""
        try:
            await require_all(self._client.cluster, self._app.name, [*self._needs(), *self._further_needs()])
        except NotAuthorized as error:
            denial.hint = error.hint

    async def _denial(self, need: Need) -> NotAuthorized | None:
        try:
            await require_all(self._client.cluster, self._app.name, [need])
        except NotAuthorized as error:
            error.hint = ""  # the first refusal gets the advice for all
            return error
        return None

    async def _check_permissions(self) -> None:
        for need in self._needs():
            if error := await self._denial(need):
                subject = self._subject(need.name) if need.resource_type == "topic" else ("application", self._app.name)
                self._refuse(*subject, error)

    async def _check_name(self) -> None:
        if self._is_refused(("application", self._app.name)):
            return
        try:
            self.differences = await check_program(self._client, self._graph, self.registry)
        except OttlaError as error:
            if error.code != "OTTLA-NAME-IN-USE":
                raise
            self._refuse("application", self._app.name, error, CHANGED)

    async def _check_outputs(self) -> None:
        """Refuse output topics that do not exist and cannot be created automatically."""
        absent = [topic for topic in self._outputs if topic not in self.present]
        absent = [topic for topic in absent if not self._is_refused(self._subject(topic))]
        is_created = not absent or (await broker_settings(self._client)).get("auto.create.topics.enable") != "false"
        for topic in absent:
            if is_created and not await self._denial(Need("create", "topic", topic)):
                continue
            reason = "this user may not create it" if is_created else "auto.create.topics.enable is false"
            error = TopicNotFound(f"there is no topic {topic}, and {reason}.", hint=f"Run: ottla topic create {topic}")
            self._refuse("output", topic, error, MISSING)

    async def _check_internal_topics(self) -> None:
        layout = layout_of(self._graph, self.present)
        for topic, conflict in layout.conflicts.items():
            self._refuse(*self._subject(topic), conflict)
        for topic, config in self._internal.items():
            if topic in self.present:
                await self._check_settings(topic)
                continue
            try:
                await self._client.admin.validate_topic(topic, layout.counts[topic], config=config)
            except TopicExists:  # another worker has just created it
                continue
            except OttlaError as error:
                if error.retriable:
                    raise
                self._refuse("topic", topic, error)

    async def _check_settings(self, topic: str) -> None:
        """Refuse an internal topic whose cleanup policy or retention may delete what the application needs."""
        try:
            config = {entry.name: entry.value for entry in await self._client.admin.topic_config(topic)}
        except NotAuthorized:
            config = self._topics[topic].configs
        policy = config.get("cleanup.policy", "delete")
        is_unlimited = config.get("retention.ms", "-1") == "-1" and config.get("retention.bytes", "-1") == "-1"
        is_deleting = "delete" in policy and not is_unlimited
        if topic in self._graph.changelogs:
            remedy, is_wrong = "cleanup.policy=compact", is_deleting
            loss = "the values of keys that have not changed for a while"
        else:
            remedy = "cleanup.policy=delete retention.ms=-1 retention.bytes=-1"
            is_wrong = is_deleting or "compact" in policy
            loss = "records before they are handled"
        text, hint = f"with its settings, {topic} may delete {loss}.", f"Run: ottla topic set {topic} {remedy}"
        if is_wrong:
            self._refuse("topic", topic, ConfigError(text, hint=hint))

    # --- positions and stores ----------------------------------------------------------------------------------------

    def _check_meanings(self) -> None:
        for name, spec in self._graph.stores.items():
            known = self.registry.stores.get(name, spec.meaning)
            if known != spec.meaning and spec.changelog in self.present:
                error = ConfigError(
                    f"the store {name} has {known}, but this version needs {spec.meaning}.",
                    hint=REBUILD,
                )
                self._require_rebuild("store", name, error)

    def _check_formats(self) -> None:
        subjects = {spec.changelog: ("store", name) for name, spec in self._graph.stores.items()}
        subjects |= {topic: ("topic", topic) for topic in self._graph.repartition_topics}
        for topic, (what, name) in subjects.items():
            change = changed_format(self._graph, self.registry, topic)
            if change and topic in self.present and not self._is_refused((what, name)):
                self._require_rebuild(what, name, ConfigError(f"the {what} {name} {change}", hint=REBUILD))

    async def _check_lost_offsets(self) -> None:
        if not self._has_topics:
            return
        check = LostOffsetsCheck(self._client, self._graph, self.registry.program, self.present)
        for name, spec in self._graph.stores.items():
            is_used = spec.changelog in self.present and spec.changelog in self._internal
            if is_used and (error := await check.refusal(spec)):
                self._refuse("store", name, error)

    @property
    def _has_topics(self) -> bool:
        """Whether no topic or permission is missing, so that offsets can be compared with stores."""
        return all(refusal.needs_rebuild for refusal in self.refusals)

    async def _check_store_positions(self) -> None:
        if not self._has_topics:
            return
        self.deployment = deployment = Deployment(self._client, self._graph, self.registry)
        await deployment.load(self._topics)
        for name in deployment.lineage.stores:
            if not self._is_refused(("store", name)) and (error := deployment.refusal(name)):
                self._require_rebuild("store", name, error, REFUSED)
            if not self._is_refused(("store", name)) and deployment.exists(name):
                await self._check_bypassed_topic(deployment, name)
        for topic in self._graph.repartition_topics:
            error = deployment.diverged.get(deployment.lineage.name_of(topic))
            if error and not deployment.lineage.stores_with(topic):
                self._refuse("topic", topic, error)
        for name in sorted({node.name for node in deployment.lineage.nodes} - self._graph.stores.keys()):
            await self._check_bypassed_topic(deployment, name)

    async def _check_bypassed_topic(self, deployment: Deployment, name: str) -> None:
        """Refuse a store or a join for which records are left in the last version's repartition topic."""
        topic = deployment.bypassed_topic(name)
        if topic is None or deployment.lineage.name_of(topic) not in deployment.version.earlier:
            return
        if not (count := len(await in_flight(deployment, topic))):
            return
        text, hint = f"lacks records in {topic}, which this version does not read: {count}.", LAST_VERSION
        if name in self._graph.stores:
            hint += " Or add them without their results: ottla streams rebuild"
            self._require_rebuild("store", name, ConfigError(f"the store {name} {text}", hint=hint), REFUSED)
        else:
            hint += f" Or give up their results: ottla topic rm {topic}"
            self._refuse("topic", topic, ConfigError(f"the step {name} {text}", hint=hint))

    async def _check_records(self) -> None:
        if not self._is_refused(("application", self._app.name)):
            await self._check_positions()
        if self._has_topics:
            await self._check_partitioners()
        for name, spec in self._graph.stores.items():
            is_used = spec.changelog in self.present and spec.changelog in self._internal
            if is_used and not self._is_refused(("store", name), ("topic", spec.changelog)):
                await self._check_values(spec)

    async def _check_partitioners(self) -> None:
        """Refuse inputs whose newest keys are not co-partitioned. A worker would not read the committed ones again."""
        for topic in (topic for topic in self.copartitioning.topics if self.present[topic] > 1):
            async with self._client.consumer(topic, start="latest", fetch_bytes=SAMPLE_BYTES) as consumer:
                starts, ends = await consumer.beginning_offsets(), await consumer.end_offsets()
                for number, end in ends.items():
                    await consumer.seek(topic, number, max(starts[number], end - START_RECORDS))
                records = [record._replace(value=None) async for record in consumer.read_to_end(ends)]
            try:
                for batch in batches_of(records):
                    self.copartitioning.check(batch, self.present)
            except ConfigError as error:
                self._refuse("input", topic, error)
                return

    async def _check_positions(self) -> None:
        """Refuse the start if a committed offset is below its partition's log start offset.

        The log start offsets are read first. Both only rise, so a concurrent trim causes no false refusal.
        """
        admin, starts = self._client.admin, {}
        for topic in self._graph.topics:
            if topic in self.present:
                for number, partition in enumerate((await admin.describe_topic(topic)).partitions):
                    starts[topic, number] = partition.start_offset or 0
        if not any(starts.values()):
            return
        if (group := await group_if_any(admin, self._app.name)) is None:
            return
        for state in group.partitions:
            start, subject = starts.get((state.topic, state.partition), 0), self._subject(state.topic)
            if state.member is not None:  # a running worker may have read further than it has committed
                continue
            if state.committed is not None and state.committed < start and not self._is_refused(subject):
                text = (
                    f"{state.topic}-{state.partition} begins at offset {start}, but the group is at {state.committed}."
                )
                self._refuse(*subject, OttlaError(text, code="OTTLA-OFFSET-OUT-OF-RANGE", hint=trimmed_hint(self._app)))

    async def _check_values(self, spec: StoreSpec) -> None:
        """Refuse the start if a store's codecs cannot decode a changelog entry that no later record replaces."""
        count, failures = 0, dict[tuple[int, bytes], tuple[int, str]]()
        keys, values = field_searches(self._graph, spec, self.registry)
        async with self._client.consumer(spec.changelog, start="latest") as consumer:
            starts, ends = await consumer.beginning_offsets(), await consumer.end_offsets()
        for number, end in ends.items():
            begin = starts[number]
            if self._values_max is not None:
                begin = max(begin, end - max(10, self._values_max // len(ends)))
            if begin >= end:
                continue
            async with self._client.consumer(spec.changelog, partitions=[number], start=begin) as consumer:
                async for record in consumer.read_to_end({number: end}):
                    if record.key is None or (spec.keeps_times and record.key == TIMES):
                        continue
                    failures.pop((number, record.key), None)
                    if record.value is not None:
                        count += 1
                        keys.note(record.key)
                        values.note(record.value)
                        if reason := _decode_error(spec, record.key, record.value):
                            failures[number, record.key] = record.offset, reason
        self.decoded[spec.name] = count
        if self.deployment is not None:
            self.deployment.absent_fields[spec.name] = values.absent
            self.deployment.absent_key_fields[spec.name] = keys.absent
        if failures:
            (number, key), (offset, reason) = next(iter(failures.items()))
            error = ConfigError(
                f"the store {spec.name} has entries that this version cannot decode: {len(failures)} of {count} "
                f"checked. One has the key {key!r:.100}, in {spec.changelog}-{number} at offset {offset}: {reason}.",
                hint=f"{REBUILD} Or keep the types of its keys and fields, and give new fields a default.",
            )
            self._require_rebuild("store", spec.name, error)


def _decode_error(spec: StoreSpec, key: bytes, value: bytes) -> str | None:
    for what, codec, data in zip(("key", "value"), spec.codecs, (key, value), strict=True):
        try:
            codec.decode(data)
        except Exception as error:  # a codec of the program may raise anything
            return f"its {what} fails with {type(error).__name__}: {error!s:.200}"
    return None
