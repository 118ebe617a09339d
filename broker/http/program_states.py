"""Reads the state of the programs that use a cluster, with this node's own client, for the diagnosis.

Each reader yields what it finds, and raises OttlaError if it cannot find all. What it has yielded before still counts.
"""

import asyncio
from collections.abc import AsyncIterator, Callable

from ottla.client.administration.security_admin import users_with_old_password
from ottla.client.client import Client
from ottla.client.reports.dead_letter_counts import DeadLetterCounter
from ottla.client.reports.mirrors import MirrorReport, describe_mirror
from ottla.common.dead_letters import application_topic, connector_topic, retry_group
from ottla.common.errors import OttlaError
from ottla.common.owners import applications, worker_groups
from ottla.common.streams_topics import REGISTRY_SUFFIX
from ottla.connect import management
from ottla.protocol.keys import is_indexed
from ottla.protocol.message import SHARE
from ottla.protocol.mirrors import STATE_PREFIX, mirror_in
from ottla.protocol.progress import Progress
from ottla.raft.metadata.image import MetadataImage
from ottla.streams.management import FailedApplications

from ..diagnosis.programs import UNLIMITED, DeadLetters, FailedApplication, FailingConnector, IndexedTopic
from ..diagnosis.queues import QueueGroup
from ..diagnosis.security import Access
from ..diagnosis.transactions import Transactions
from ..history.connector_events import NO_WORKER
from .connector_problems import ConnectorProblems

QUEUE_GROUPS_MAX = 100
"""The queues of further groups are not examined."""
LOADING_PAUSES_S = (0.5,) * 6
"""The pauses in which coordinators may load their groups."""
DYING_PAUSES_S = (0.1,) * 20
"""For all queues together: the pauses in which dead letters that are being written may arrive."""
_OF_CONNECTORS, _OF_APPLICATIONS = connector_topic(""), application_topic("")


class ProgramStates:
    """Has one reader for each field of an ``Observation`` that is about programs."""

    def __init__(self, client: Client, image: Callable[[], MetadataImage], connectors: ConnectorProblems) -> None:
        self._client, self._image, self._connectors = client, image, connectors
        self._applications = FailedApplications()
        self._counter = DeadLetterCounter()

    def is_mirrored(self, topic: str) -> bool:
        """Return whether a mirror writes the topic. The programs of such a topic run in the mirror's source."""
        return (known := self._image().topics.get(topic)) is not None and bool(known.mirror_writer)

    async def groups(self, is_thorough: bool) -> AsyncIterator[Progress]:
        measured = await self._client.admin.list_progress()
        for pause_s in LOADING_PAUSES_S if is_thorough else ():
            if not measured.has_all_groups and all(each.active for each in self._image().brokers.values()):
                await asyncio.sleep(pause_s)
                measured = await self._client.admin.list_progress()
        for each in measured.progress:
            yield each
        if not measured.has_all_groups:
            raise OttlaError("some coordinators have not measured their groups")

    async def queues(self, is_thorough: bool) -> AsyncIterator[QueueGroup]:
        admin, pauses_s = self._client.admin, list(DYING_PAUSES_S)
        names = [group.group_id for group in (await admin.list_groups()).groups if group.group_type == SHARE]
        for name in names[:QUEUE_GROUPS_MAX]:
            group, queues = await admin.describe_group(name), []
            for topic in dict.fromkeys(partition.topic for partition in group.partitions):
                if group.members or not self.is_mirrored(topic):
                    queue = await admin.describe_queue(topic, name)
                    while queue.dying and pauses_s:
                        await asyncio.sleep(pauses_s.pop())
                        queue = await admin.describe_queue(topic, name)
                    queues.append(queue)
            configs = self._image().group_configs.get(name, {})
            yield QueueGroup(name, configs, queues, self._client.cluster.time.now_ms())
        if len(names) > QUEUE_GROUPS_MAX:
            raise OttlaError(f"only those of {QUEUE_GROUPS_MAX} of {len(names):,} groups are. List all: ottla queue ls")

    async def connectors(self, is_thorough: bool) -> AsyncIterator[FailingConnector]:
        for workers in worker_groups(self._image().topics):
            if not self.is_mirrored(f"{workers}-status"):
                for name, cause in (await self._connectors.causes(workers)).items():
                    if cause:
                        yield FailingConnector(workers, name, cause, has_worker=cause is not NO_WORKER)

    async def applications(self, is_thorough: bool) -> AsyncIterator[FailedApplication]:
        names = [name for name in applications(self._image().topics) if not self.is_mirrored(name + REGISTRY_SUFFIX)]
        for each in await self._applications.read(self._client, names):
            yield FailedApplication(each.application, each.error, each.time_ms)

    async def dead_letters(self, is_thorough: bool) -> AsyncIterator[DeadLetters]:
        for topic in [name for name in self._image().topics if name.startswith((_OF_CONNECTORS, _OF_APPLICATIONS))]:
            if not self.is_mirrored(topic):
                is_connector = topic.startswith(_OF_CONNECTORS)
                name = topic.removeprefix(_OF_CONNECTORS if is_connector else _OF_APPLICATIONS)
                found = await self._counter.count(
                    self._client.cluster, topic, retry_group(topic if is_connector else name)
                )
                yield DeadLetters("connector" if is_connector else "streams", name, topic, found.figure)

    async def mirrors(self, is_thorough: bool) -> AsyncIterator[tuple[str, MirrorReport | None]]:
        topics = self._image().topics
        for name in sorted({mirror_in(topic.configs) for topic in topics.values()} - {""}):
            yield name, await describe_mirror(self._client, name, topics) if STATE_PREFIX + name in topics else None

    async def transactions(self, is_thorough: bool) -> AsyncIterator[Transactions]:
        admin, now_ms = self._client.admin, self._client.cluster.time.now_ms()
        listed, hanging = await admin.list_transactions(), await admin.list_hanging_transactions()
        yield Transactions(listed.transactions, hanging.transactions, now_ms)
        for number, problem in {**hanging.unanswered, **listed.unanswered}.items():
            raise OttlaError(f"n{number}: {problem}")

    async def permissions(self, is_thorough: bool) -> AsyncIterator[Access]:
        acls, old = await self._client.admin.list_acls(), await users_with_old_password(self._client.cluster)
        yield Access(self._image().security.shown_mode == "open", acls, old)

    async def histories(self, is_thorough: bool) -> AsyncIterator[IndexedTopic]:
        topics = self._image().topics
        for name, topic in topics.items():
            # The results of Django's tasks are meant to expire, and their workers set the retention.
            if not is_indexed(topic.configs) or (name.endswith("results") and f"{name}.later" in topics):
                continue
            if not topic.mirror_writer and any(topic.configs.get(it, "") != UNLIMITED[it] for it in UNLIMITED):
                effective = {entry.name: entry.value for entry in await self._client.admin.topic_config(name)}
                yield IndexedTopic(name, topic.configs, effective)

    def tables(self, is_thorough: bool) -> AsyncIterator[tuple[str, str, str]]:
        mirrored = frozenset(name for name, topic in self._image().topics.items() if topic.mirror_writer)
        return management.table_problems(self._client, samples=is_thorough, ignored=mirrored)
