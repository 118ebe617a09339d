"""Follows the source's schema registry. The local registry stays in mode IMPORT, so that it assigns no ids.

A version that cannot be imported affects only its subject, the versions that reference it, and the promotion of the
topics after which these subjects are named.
"""

import logging
from collections.abc import Collection, Mapping
from contextlib import suppress

from msgspec.structs import replace

from ottla.client.administration.schemas import SchemaRefused, ask_registry
from ottla.client.client import Client
from ottla.client.errors import OttlaError
from ottla.common.messages import some_of
from ottla.protocol.message import SCHEMA_TOPIC
from ottla.protocol.mirror_state import Notice
from ottla.protocol.sites import last_reserved_id

from . import registries
from .ottla_source import OttlaSource
from .registries import Differences, RegistryContent, SubjectVersion, key_of
from .schema_ids import PLACEHOLDER, remove_placeholder, reserve_ids
from .settings import MirrorSettings
from .source import SourceCluster
from .stored import OwnedState, Replaced

log = logging.getLogger("ottla.mirror")

CONFLUENT_TOPIC = "_schemas"
VERSIONS_SHOWN, SUBJECTS_SHOWN = 30, 10
REMOVE = "Their records may then fail to decode. Run: ottla schema rm SUBJECT [-v VERSION] --for-good"
SKIP = 'Or leave the schemas out: skip = ["schemas"]'


class SchemaFollower:
    """Imports the source's schemas. ``notices`` reports what prevents an import, or remains different."""

    def __init__(
        self,
        settings: MirrorSettings,
        source: SourceCluster,
        ottla: OttlaSource | None,
        client: Client,
        stored: OwnedState,
    ) -> None:
        self.notices: list[Notice] = []
        self.mode_notices: list[Notice] = []  # unlike ``notices``, they are no reason to repeat an import
        self.is_fenced = False  # the source has succeeded this cluster
        self._settings = settings
        self._source = source
        self._ottla = ottla
        self._cluster = client.cluster
        self._stored = stored
        self._imported_end: int | None = None  # of the registry's topic in the source
        self._reserved_id = 0
        self._equal_texts: set[tuple[str, str]] = set()  # pairs that differ only in how the registries print them

    async def follow(self, *, is_due: bool) -> None:
        """Import the source registry's new schemas. After an OttlaError, the caller must repeat the call.

        An import runs when the end offset of the registry's topic has moved. With ``is_due``, it also runs if that
        topic is not visible, if the last import had problems, or if the registry here has left the mode IMPORT.
        """
        topic = next((name for name in (SCHEMA_TOPIC, CONFLUENT_TOPIC) if name in self._source.topics), None)
        if "schemas" in self._settings.skip:
            return
        if not self._settings.registry and (self._ottla is None or topic != SCHEMA_TOPIC):
            problem = f"The source has the topic {topic} of a schema registry, whose schemas are not copied."
            remedy = f'Name it in the file of the mirror: registry = "http://HOST:8081". {SKIP}'
            is_copy = self._ottla is not None and topic == CONFLUENT_TOPIC  # that cluster has come from Kafka
            self.notices = [Notice(problem, remedy, blocks=True)] if topic and not is_copy else []
            return
        end = None if topic is None else (await self._source.offsets([(topic, 0)], "end")).get((topic, 0))
        is_changed = end is not None and end != self._imported_end
        if not is_changed and not (is_due and (end is None or self.notices or await self._is_open())):
            return
        await self._try_import()
        self._imported_end = end

    async def _is_open(self) -> bool:
        return bool((await ask_registry(self._cluster, "GET", "mode"))["mode"] != "IMPORT")

    async def _try_import(self) -> None:
        try:
            self.notices = await self._import()
        except OttlaError as error:
            if isinstance(error, Replaced) or (error.retriable and not self._settings.registry):
                raise
            remedy = f"Records with these ids cannot be decoded here. {error.hint or 'Correct that.'} {SKIP}"
            self.notices = [Notice(f"The schemas are not copied: {error.args[0]}", remedy, blocks=True)]

    async def _import(self) -> list[Notice]:
        """Import what this cluster lacks. Returns notices of what remains different."""
        if self._settings.registry or self._ottla is None:
            theirs = await registries.read(self._settings.registry)
        else:
            theirs = await registries.read_cluster(self._ottla.client.cluster)
        self.mode_notices = _name_modes(theirs.modes or {})
        lacking = await registries.differences(self._cluster, theirs)
        # The update also shows that this process still runs the mirror, and that no promotion has ended the mode.
        state = await self._stored.update(lambda state: replace(state, has_schemas=not state.ended_ms))
        if state.ended_ms or state.promotion is not None:
            raise OttlaError("a promotion is running.", retriable=True)
        await registries.set_mode(self._cluster, "IMPORT")
        await self._reserve_ids(theirs, lacking)
        if self.is_fenced and (lost := set(lacking.own).intersection(map(key_of, theirs.versions))):
            await self._save_lost(lost, {each["id"] for each in theirs.versions})
            lacking = await registries.differences(self._cluster, theirs)
        refused = await self._conflicts(theirs, lacking)
        own = _listed({key for key in (*lacking.own, *refused) if key[0] != PLACEHOLDER}, theirs)
        await registries.import_versions(self._cluster, lacking, refused)
        reasons = {subject: reason for (subject, _), reason in sorted(refused.items(), reverse=True)}
        if reasons := reasons | await self._copy_settings(theirs, reasons):
            return self._name_subjects(reasons, own)
        problem = f"This cluster has schema versions that the source lacks, or has deleted permanently: {own}."
        return [Notice(problem, f"They stay unless you delete them. {REMOVE}")] if own else []

    async def _save_lost(self, lost: Collection[SubjectVersion], used_ids: Collection[int]) -> None:
        """Move versions whose numbers the successor has used again to other subjects. Saved records need their ids."""
        ours = await registries.own_versions(self._cluster)
        for version in sorted((ours[key] for key in lost if key in ours), key=lambda each: -each["id"]):
            subject = f"{version['subject']}.removed-{version['id']}"
            with suppress(SchemaRefused):  # it is then reported as a conflict
                if version["id"] not in used_ids:
                    await ask_registry(self._cluster, "POST", "subjects", subject, "versions", body=version)
                    await registries.purge_version(self._cluster, version)
                    log.warning("A schema that the source lacks was moved to the subject %s.", subject)

    @property
    def _is_whole(self) -> bool:
        """Whether the mirror copies a whole Ottla cluster, so that the registry here is only a copy."""
        settings = self._settings
        return self._ottla is not None and settings.topics == ".*" and not settings.exclude and not settings.registry

    async def _reserve_ids(self, theirs: RegistryContent, lacking: Differences) -> None:
        """Leave a range of ids to the source, unless this cluster is a standby that takes over all of it."""
        if self._is_whole:
            return
        last = last_reserved_id(max((each["id"] for each in theirs.versions), default=0))
        if last > max(self._reserved_id, lacking.highest_id):
            await reserve_ids(self._cluster, last)
            self._reserved_id = last
        elif any(subject == PLACEHOLDER for subject, _ in lacking.own):
            await remove_placeholder(self._cluster)

    async def _conflicts(self, theirs: RegistryContent, lacking: Differences) -> dict[SubjectVersion, str]:
        """Return the versions that both registries have, but with different ids or schemas, each with the reason."""
        found = set(lacking.own).intersection(map(key_of, theirs.versions))
        for version, text in lacking.reworded:
            texts = version["schema"], text
            if texts in self._equal_texts or await registries.is_same_schema(self._cluster, version, text):
                self._equal_texts.add(texts)
            else:
                found.add(key_of(version))
        return {key: f"its version {key[1]} has another schema or id here" for key in found}

    async def _copy_settings(self, theirs: RegistryContent, held: Collection[str]) -> dict[str, str]:
        """Copy the settings of all subjects that are not ``held``. Returns the reason for each that is refused."""
        subjects, refused = {version["subject"] for version in theirs.versions}.difference(held), {}
        for scope in (scope for scope in theirs.settings if scope not in held):
            try:
                replaces = scope in subjects or self._is_whole  # other mirrors and this cluster share the rest
                await registries.set_config(self._cluster, scope, theirs.settings[scope], replaces=replaces)
            except SchemaRefused as error:
                if error.retriable or scope not in subjects:
                    raise
                refused[scope] = error.args[0]
        await registries.remove_configs(self._cluster, sorted(subjects - theirs.settings.keys()))
        return refused

    def _name_subjects(self, reasons: Mapping[str, str], own: str) -> list[Notice]:
        cause = "as after a drill or a permanent deletion in the source"
        cure = f"Delete the versions that only this cluster has, {cause}: {own}. {REMOVE}." if own else "Correct that."
        remedy = f"Records with these ids cannot be decoded here. {cure} {SKIP}"
        known = self._source.topics
        elsewhere = known.keys() - (self._settings.selected(known) - self._stored.state.promoted)
        subjects, notices = sorted(reasons), []
        for some in filter(None, [*([each] for each in subjects[:SUBJECTS_SHOWN]), subjects[SUBJECTS_SHOWN:]]):
            topics = {_topic_of(subject, known) for subject in some}
            what = f"subject {some[0]} is" if len(some) == 1 else f"subjects {some_of(some)} are"
            problem = f"The {what} not copied completely: {reasons[some[0]].rstrip('.')}."
            notices.append(Notice(problem, remedy, not topics <= elsewhere, tuple(sorted(topics))))
        return notices


def _name_modes(modes: Mapping[str, str]) -> list[Notice]:
    """Name the source's read-only scopes. Here, that mode would stop the import of their schemas."""
    names = [each for each in registries.differing_modes(modes) if "READONLY" in each.rpartition(" ")[2]]
    problem = f"These modes of the source's schema registry are not copied: {some_of(names, VERSIONS_SHOWN)}."
    return [Notice(problem, "After the promotion, set them: ottla schema set [SUBJECT] mode=MODE")] if names else []


def _topic_of(subject: str, topics: Collection[str]) -> str:
    """Return the topic of a subject TOPIC-key, TOPIC-value or TOPIC-RECORD.

    Any other subject stands for itself, so it prevents a promotion whose pattern matches it, or that has none.
    """
    name = subject.rpartition(":")[2]  # without its context
    while name := name.rpartition("-")[0]:
        if name in topics:
            return name
    return subject


def _listed(own: Collection[SubjectVersion], theirs: RegistryContent) -> str:
    """List the versions that only this cluster has, as arguments of `ottla schema rm`."""
    subjects = {version["subject"] for version in theirs.versions}
    # Single versions come first, since they can conflict. Deleting a whole subject also removes its settings.
    versions = [f"{subject} -v {version}" for subject, version in sorted(own) if subject in subjects]
    return some_of([*versions, *sorted({subject for subject, _ in own} - subjects)], VERSIONS_SHOWN)
