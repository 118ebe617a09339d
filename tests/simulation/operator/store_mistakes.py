"""One run of the operator on a cluster with a remote store: some mistakes, their remedies, and the grace period.

Each scene begins and ends with a tiered topic ``t`` whose records are known. Within the grace period, it restores and
reads what was uploaded. The operator resumes the topic after a copy has run, and purges what a restore has left out.
After the grace period the store must have no record twice, and none that ``t`` lacks. No check reads a deletion note.

The grace period is the default one: days pass by setting all clocks forward. A clone has the addresses of the original,
so the two run in turns. The original has always uploaded more by then, since otherwise nothing tells them apart.
"""

import asyncio
import contextlib
import io
from collections import Counter
from collections.abc import AsyncIterator, Mapping, Sequence
from functools import partial
from typing import Any
from unittest import mock

import aiohttp

from ottla.backup.create import BackupSelection, make_backup
from ottla.backup.in_store import RetryingStore, choose_location, diverged_topics, own_location
from ottla.backup.pending_deletions import pending_deletions, purge, resume
from ottla.backup.restore import RestoreSelection, restore
from ottla.backup.undelete import undelete
from ottla.broker import node
from ottla.broker.remote import manager
from ottla.client.client import Client, connect
from ottla.client.errors import TopicExists
from ottla.common.command_errors import NotFound
from ottla.log.batch.records import batches_in
from ottla.log.remote.ownership import topic_folder_of
from ottla.log.remote.part import PartName, footer_size

from .. import balancing, tiered
from ..crashing_storage import CrashingStorage
from ..remote_store import StoreFaults
from ..tiered import CONFIG, Tiered, value_of
from ..world import CLIENT, Member, Outcome, SimulatedCluster, Violation, seeded, simulate
from .run import FOUNDING_DELAY_S
from .signals import SIGNAL_S, Terminal

Records = dict[int, bytes]  # by offset
Disks = dict[str, CrashingStorage]  # by host

SCENES = ("delete_topic", "turn_off", "restore_twice", "roll_back_node", "roll_back_cluster", "clone")
SETTINGS = balancing.SETTINGS | tiered.SETTINGS | {"remote_delete_grace_ms": None, "remote_backup_interval_ms": 0}
SETTINGS["clock_jump_grace_ms"] = 1000  # the days are no wrong clock
DAY_S, GRACE_DAYS = 86_400, 3
WITHIN_GRACE_DAYS = (0, 1, 2.9)
REVIEW_S = 1.5
"""After each step of the clocks, nodes have this long to do what has become due."""
FAULTS = StoreFaults(fail=0.01, lose=0.01, late=0.01, late_s=3.0)
DELAYED_SWEEP_S = 5.0
"""Leaders measure this on the monotonic clock. It is longer than a late write takes."""
UPLOAD_S = 600.0
"""After a failed request, a leader repeats its whole sweep, with growing pauses."""
OLD = "old.t"


def scenes_of(seed: int) -> list[str]:
    rng = seeded(seed, "store plan")
    return rng.sample(SCENES, rng.choice((1, 2, 2, 3)))


def records_in(part: bytes) -> Records:
    batches = batches_in(part[: -footer_size(part)])
    return {record.offset: record.value for batch in batches for record in batch.records()}


def require(expected: Records, found: Records, what: str) -> None:
    """Raise Violation unless ``found`` has all expected records."""
    if missing := [offset for offset, value in expected.items() if found.get(offset) != value]:
        raise Violation(f"{what}: the records at {missing} are missing")


class StoreRun:
    """One seed. Its result counts the scenes and their variants."""

    def __init__(self, terminal: Terminal) -> None:
        self.terminal = terminal
        self.cluster = cluster = terminal.cluster
        self.store = cluster.store
        self.rng = seeded(cluster.seed, "store operator")
        self.records: Records = {}  # that ``t`` must have
        self.counts: Counter[str] = Counter()
        self._view = Tiered(cluster, None)
        self._values = 0
        self._abandoned: tuple[str, ...] = ()  # folders of a lost cluster, which the guide leaves to the operator

    async def run(self, scenes: Sequence[str]) -> Counter[str]:
        await self._start_all()
        await self._until_tiering()
        await self._create_topic()
        if self._choose("store", "faulty", "faulty", "sound") == "faulty":
            self.store.faults = FAULTS
        for scene in scenes:
            self._choose("scene", scene)
            await self._write_and_upload()
            if self.rng.random() < 0.3:
                await self._trim(self.rng.choice(list(self.records)[:10]))
            await getattr(self, scene)()
            await self._check_topic(f"after {scene}")
        await self._check_the_end()
        return self.counts

    def _choose(self, what: str, *variants: str) -> str:
        self.terminal.say(what, variant := self.rng.choice(variants))
        self.counts[f"{what}: {variant}"] += 1
        return variant

    # --- scenes ------------------------------------------------------------------------------------------------------

    async def delete_topic(self) -> None:
        """The topic is deleted, perhaps during an upload. An application may create it again before anyone notices."""
        await self._write(self.rng.randrange(10))
        uploaded, written = self._uploaded(), self.records
        await self._delete("t")
        if self._choose("deleted topic", "missed", "created again") == "created again":
            await self._create_topic()
            await self._write(3)
            await self._wait_within_grace()
            await self._undelete_beside(uploaded)
            return
        await self._wait_within_grace()
        await self._undelete("t")
        await self._require_restored(uploaded, written)

    async def turn_off(self) -> None:
        """Tiering is turned off, with the consent to give up the uploaded records, and later on again."""

        async def is_listed(client: Client) -> None:
            if not any(each.note.reason == "turned off" for each in await pending_deletions(client)):
                raise NotFound("the parts are not listed yet.")

        uploaded = self._uploaded()
        await self._configure({"remote.storage.enable": False, "remote.log.delete.on.disable": True})
        await self.terminal.command("remote deleted", is_listed)
        await self._wait_within_grace()
        uploaded = await self._undelete_beside(uploaded)  # another upload may have ended just before the change
        require({offset: value for offset, value in self.records.items() if offset in uploaded}, uploaded, "undeleted")
        await self._configure({"remote.storage.enable": True})
        found = await self._read()
        require({offset: value for offset, value in self.records.items() if offset not in uploaded}, found, "local")
        self.records = {offset: value for offset, value in self.records.items() if offset in found}

    async def restore_twice(self) -> None:
        """All disks are lost. The first restore takes the parts over and lacks --latest."""
        store, cluster_id = RetryingStore(self.store, "store"), self._view.image().cluster_id

        async def back_up(client: Client) -> None:
            await make_backup(client, await own_location(client, store), BackupSelection())

        async def restore_with(client: Client, **options: Any) -> None:
            location = await choose_location(store, cluster_id, target_id=self._view.image().cluster_id)
            with contextlib.suppress(TopicExists):  # the records that are read afterwards decide
                await restore(client, location, RestoreSelection(**options))

        await self.terminal.command("backup create", back_up)
        backed_up = dict(self.records)
        await self._write_and_upload()
        uploaded, written = self._uploaded(), self.records
        for member in self.terminal.members:
            self.cluster.kill(member.host)
            self.terminal.empty_disk(member)
        await self._start_all()
        await self._until_tiering()
        await self.terminal.command("backup restore --take-over", partial(restore_with, takes_over=True))
        self.records = backed_up
        self._abandoned = self._not_taken_over(cluster_id)
        await self._check_topic("restored")
        is_written = self._choose("restored topic", "unchanged", "written") == "written"
        if is_written:
            await self._write_and_upload()
        await self._wait_within_grace()
        await self.terminal.command("backup restore --latest", partial(restore_with, takes_over=True, is_latest=True))
        if is_written:
            await self.terminal.command("backup restore --as", partial(restore_with, prefix="old.", is_latest=True))
            require(uploaded, await self._read(OLD), "restored beside the topic")
            await self._delete(OLD)
        else:
            await self._require_restored(backed_up | uploaded, written)

    async def roll_back_node(self) -> None:
        """One node starts on a snapshot of its disk."""
        members = [self.rng.choice(self.terminal.members)]
        snapshot = await self._snapshot(members)
        await self._write_and_upload()
        await self._swap_disks(snapshot)
        await self._write(self.rng.randrange(10))
        await self._pass_days(self.rng.choice((0, GRACE_DAYS + 1)))

    async def roll_back_cluster(self) -> None:
        """All nodes start on snapshots. The operator may notice that only after more than the grace period."""

        async def is_reported(client: Client) -> None:
            if not await diverged_topics(client):
                raise NotFound("no node reports that the cluster was rolled back.")

        snapshot, before = await self._snapshot(self.terminal.members), dict(self.records)
        await self._write_and_upload()
        uploaded = self._uploaded()
        await self._swap_disks(snapshot)
        self.records = before
        await self._write(self.rng.choice((0, 5, 40)))
        await self._pass_days(self.rng.choice((0, GRACE_DAYS + 1)))
        await self.terminal.command("doctor", is_reported)
        await self._resume()
        await self._wait_within_grace()
        await self._undelete_beside(uploaded)

    async def clone(self) -> None:
        """A copy of all nodes runs on the same store for less than the grace period."""
        snapshot, before = await self._snapshot(self.terminal.members), dict(self.records)
        await self._write_and_upload()
        original, records = await self._swap_disks(snapshot), self.records
        self.records = before
        action = self._choose("clone", "writes", "trims", "deletes")
        if action == "writes":
            await self._write(self.rng.choice((5, 40)))
        elif action == "trims":
            await self._trim(max(before))
        else:
            await self._delete("t")
        await asyncio.sleep(3)  # expired parts are due after a second
        await self._pass_days(self.rng.choice(WITHIN_GRACE_DAYS))
        await self._swap_disks(original)
        self.records = records
        await self._write(self.rng.randrange(10))
        await self._pass_days(self.rng.choice((0, GRACE_DAYS + 1)))
        await self._check_topic("before the remedy")
        await self._resume()

    # --- machines and time -------------------------------------------------------------------------------------------

    async def _start_all(self) -> None:
        for member in self.terminal.members:
            if member.process is None:
                self.terminal.start(member)
        for member in self.terminal.members:
            await self.terminal.settled(member)

    async def _until_tiering(self) -> None:
        await self.cluster.until(
            lambda: all(self._view.image(host).remote.store_id for host in self.cluster.hosts), "tiering"
        )

    async def _snapshot(self, members: Sequence[Member]) -> Disks:
        if self._choose("snapshot", "cold", "hot") == "cold":
            await asyncio.gather(*map(self.terminal.stop, members))
        disks = {member.host: member.storage.copy() for member in members}
        await self._start_all()
        return disks

    async def _swap_disks(self, disks: Disks) -> Disks:
        """Restart nodes on other disks, and return those that they had."""
        members = [self.cluster.members[host] for host in disks]
        await asyncio.gather(*map(self.terminal.stop, members))
        self.terminal.say("other disks", *disks)
        before = {member.host: member.storage for member in members}
        for member in members:
            member.storage = disks[member.host]
        await self._start_all()
        return before

    async def _crash(self) -> None:
        await asyncio.sleep(self.rng.uniform(0, 0.5))
        self.rng.choice((self.cluster.kill, self.cluster.power_loss))(self.rng.choice(self.cluster.hosts))
        await self._start_all()

    async def _pass_days(self, days: float) -> None:
        self.terminal.say("days", days)
        while days > 0:
            step, days = min(days, 1), days - 1
            for member in self.terminal.members:
                member.skew_s += step * DAY_S
            await asyncio.sleep(REVIEW_S)

    async def _wait_within_grace(self) -> None:
        if self.rng.random() < 0.3:
            await self._crash()
        await asyncio.sleep(REVIEW_S)
        await self._pass_days(self.rng.choice(WITHIN_GRACE_DAYS))

    # --- records -----------------------------------------------------------------------------------------------------

    @contextlib.asynccontextmanager
    async def _client(self) -> AsyncIterator[Client]:
        async with asyncio.timeout(SIGNAL_S), connect(self.cluster.servers) as client:
            yield client

    async def _write(self, count: int) -> None:
        """Write records that differ from all earlier ones, each in a batch of its own."""
        async with self._client() as client, client.producer() as producer:
            for _ in range(count):
                self._values += 1
                value = value_of(self._values)
                self.records[(await producer.send("t", value)).offset] = value

    async def _write_and_upload(self) -> None:
        """Write records, and wait until several of them are uploaded. A node may crash during the uploads."""
        await self._write(self.rng.randrange(16, 50))
        if self.rng.random() < 0.2:
            await self._crash()
        await self.cluster.until(lambda: len(self.records) - len(self._uploaded()) < 8, "uploaded", UPLOAD_S)

    def _uploaded(self) -> Records:
        end = self._view.pointer.end_offset
        return {offset: value for offset, value in self.records.items() if offset < end}

    async def _read(self, topic: str = "t") -> Records:
        async with self._client() as client:
            return await Tiered(self.cluster, client).read(topic=topic)

    async def _require_restored(self, uploaded: Records, written: Records) -> None:
        """The last upload may have ended without an update of the pointer, so there may be more records."""
        self.records = await self._read()
        require(uploaded, self.records, "restored")
        require(self.records, written, "written before the restore")

    async def _check_topic(self, when: str) -> None:
        found = await self._read()
        require(self.records, found, f"read {when}")
        require(found, self.records, f"expected {when}")

    # --- commands ----------------------------------------------------------------------------------------------------

    async def _create_topic(self) -> None:
        self.records = {}
        await self.terminal.command(
            "topic create", lambda client: client.admin.create_topic("t", partitions=1, replication=3, config=CONFIG)
        )

    async def _configure(self, config: Mapping[str, object]) -> None:
        await self.terminal.command(f"topic set {config}", lambda client: client.admin.alter_topic_config("t", config))

    async def _trim(self, offset: int) -> None:
        await self.terminal.command(
            f"topic trim {offset}", lambda client: client.admin.delete_records("t", {0: offset})
        )
        self.records = {each: value for each, value in self.records.items() if each >= offset}

    async def _delete(self, topic: str) -> None:
        await self.terminal.command(f"topic rm {topic}", lambda client: client.admin.delete_topic(topic))

    async def _undelete(self, name: str) -> None:
        async def undelete_newest(client: Client) -> None:
            notes = [each.note for each in await pending_deletions(client) if each.note.topic == "t"]
            notes = [note for note in notes if note.reason != "leftovers"]  # of failed uploads, not of a mistake
            await undelete(client, notes[-1].folder.split("/")[1] if notes else "t", name)

        await self.terminal.command(f"remote undelete --as {name}", undelete_newest)

    async def _undelete_beside(self, uploaded: Records) -> Records:
        """Bring records back under another name, return them, and delete that topic on purpose."""
        await self._undelete(OLD)
        require(uploaded, found := await self._read(OLD), "undeleted beside the topic")
        await self._delete(OLD)
        return found

    async def _resume(self) -> None:
        await self.terminal.command("remote resume", lambda client: resume(client, ["t"]))

    # --- the end -----------------------------------------------------------------------------------------------------

    async def _check_the_end(self) -> None:
        self.store.heal()
        await self._write_and_upload()
        await asyncio.sleep(FAULTS.late_s + DELAYED_SWEEP_S)
        await self._until_no_garbage()
        await self._check_topic("after the grace period")
        if self._choose("at the end", "kept", "deleted") == "deleted":
            await self._delete("t")
            self.records = {}
            await asyncio.sleep(REVIEW_S)
            await self._until_no_garbage()
        if self.cluster.violations:
            raise Violation(self.cluster.violations[0])

    async def _until_no_garbage(self) -> None:
        """A node learns of the notes of others once a day. Parts that two topics have used in turn wait twice."""

        async def purge_left_out(client: Client) -> None:
            pending = await pending_deletions(client)
            if left_out := [n for n in pending if n.note.reason == "taken over" and not n.user and not n.doubt]:
                await purge(client, left_out, is_forced=False)

        for _ in range(2 * (GRACE_DAYS + 1)):
            await self.terminal.command("remote purge", purge_left_out)
            await self._pass_days(1)
            if not self._garbage():
                return
        await asyncio.sleep(manager.RETRY_S_MAX)
        if garbage := self._garbage():
            raise Violation(f"the store has garbage after the grace period: {garbage}")

    def _garbage(self) -> list[str]:
        """Return all objects but the store's id, backups, one part for each record of ``t``, and their owners."""
        garbage, seen, start = [], set[int](), min(self.records, default=0)
        for name, data in sorted(self.store.objects.items()):
            if PartName.parse(name) is not None:
                kept = {offset: value for offset, value in records_in(data).items() if offset >= start}
                is_needed = bool(kept) and kept.items() <= self.records.items() and seen.isdisjoint(kept)
                seen.update(kept if is_needed else ())
            elif "/owner/" in name or "/taken/" in name:
                is_needed = bool(self.records)
            else:
                is_claim = name not in self.store.without_claims()
                is_needed = name == "store-id" or name.split("/")[1] in ("backups", "data") or is_claim
            if not is_needed and not name.startswith(self._abandoned):
                garbage.append(name)
        return garbage

    def _not_taken_over(self, cluster_id: str) -> tuple[str, ...]:
        """Return the folder with the notes of a lost cluster, and those of its topics that ``t`` has no part from."""
        folders = {topic_folder_of(name) for name in self.store.objects if name.startswith(cluster_id)}
        used = {topic_folder_of(origin.folder) for origin in self._view.pointer.origins}
        return (f"deleted/{cluster_id}/", *(folders - used))


def run_scenes(seed: int, scenes: Sequence[str]) -> Outcome:
    """Run one seed. The outcome contains any error."""

    async def as_client(cluster: SimulatedCluster) -> Counter[str]:
        async with aiohttp.ClientSession() as session:
            return await StoreRun(Terminal(cluster, session, seeded(seed, "terminal"))).run(scenes)

    async def story(cluster: SimulatedCluster) -> Counter[str]:
        return await cluster.loop.spawn(CLIENT, as_client(cluster))

    with (
        mock.patch.object(manager, "DELAYED_SWEEP_S", DELAYED_SWEEP_S),
        mock.patch.object(node, "FOUNDING_DELAY_S", FOUNDING_DELAY_S),
        contextlib.redirect_stderr(io.StringIO()),  # the commands talk there
    ):
        return simulate(seed, story, settings=SETTINGS, remote=True)
