"""Consumers, which check each response to a Fetch, and the commits of their positions."""

import asyncio
import time
from collections import defaultdict
from contextlib import closing, suppress
from dataclasses import dataclass, field
from datetime import timedelta
from math import inf
from random import Random
from typing import Any, NamedTuple

from ottla.broker.kafka.versions import SUPPORTED_VERSIONS, ApiKey
from ottla.log.batch.records import whole_batches_in

from ..kafka_client import RETRY_S, Lost, Servers
from ..network import Address
from .history import DELAY_S_MAX, History, Log, TopicPartition, require
from .requests import PARTITIONS, REQUEST_TIMEOUT_S, Metadata, request, succeeded

VERSIONS_BY_NAME = range(10, 13)  # older ones cannot read zstd
VERSIONS_BY_ID = range(13, SUPPORTED_VERSIONS[ApiKey.FETCH].newest + 1)
COMMIT_VERSIONS = range(6, SUPPORTED_VERSIONS[ApiKey.OFFSET_COMMIT].newest + 1)
NO_SESSION = -1


class Position(NamedTuple):
    fetch_offset: int = 0
    last_fetched_epoch: int = -1


@dataclass
class Session:
    """The client's side of a fetch session (KIP-227). In the epochs 0 and NO_SESSION, a request is a full one."""

    version: int
    partition_max_bytes: int
    epoch: int
    id: int = 0
    partitions: dict[TopicPartition, dict[str, int]] = field(default_factory=dict)  # as the broker has them


class Consumer:
    """Reads all partitions, with a long poll at each leader. Sometimes it pauses a partition, or seeks back."""

    def __init__(
        self, name: str, metadata: Metadata, history: History, rng: Random, *, sessions: bool, read_committed: bool
    ) -> None:
        self.name = name
        self.read_committed = read_committed
        self.seen: Log = {}
        self.positions = {partition: [Position()] for partition in PARTITIONS}  # after each batch up to the current one
        self._metadata, self._history, self._rng = metadata, history, rng
        self._first_epoch = 0 if sessions else NO_SESSION
        self._servers = Servers(metadata.addresses, REQUEST_TIMEOUT_S)

    async def run(self) -> None:
        with closing(self._servers):
            async with asyncio.TaskGroup() as tasks:
                for address in self._metadata.addresses:
                    tasks.create_task(self._consume_from(address))

    def has_seen(self, log: Log) -> bool:
        return self.seen.keys() >= log.keys()

    async def _consume_from(self, address: Address) -> None:
        rng = self._rng
        while True:
            version = rng.choice(rng.choice((VERSIONS_BY_NAME, VERSIONS_BY_ID)))
            session = Session(version, rng.choice((1000, 1 << 20)), self._first_epoch)
            with suppress(Lost):
                for _ in range(rng.randrange(5, 60)):
                    wanted = self._wanted(address, session)
                    if not wanted or not await self._fetch(address, session, wanted) or rng.random() < 0.3:
                        await asyncio.sleep(rng.uniform(0.1, 0.5))
            await asyncio.sleep(RETRY_S)

    def _wanted(self, address: Address, session: Session) -> dict[TopicPartition, dict[str, int]]:
        partitions = self._metadata.led_by(address)
        self._rng.shuffle(partitions)  # or the first one could use up every small response
        if partitions and not self._history.is_healthy and self._rng.random() < 0.1:
            positions = self.positions[partitions.pop() if self._rng.random() < 0.5 else partitions[0]]
            del positions[max(1, len(positions) - self._rng.choice((0, 1, 10))) :]
        return {
            partition: {
                "partition": partition[1],
                "current_leader_epoch": self._metadata.epochs[partition],
                "partition_max_bytes": session.partition_max_bytes,
                **self.positions[partition][-1]._asdict(),
            }
            for partition in partitions
        }

    def _request(self, session: Session, wanted: dict[TopicPartition, dict[str, int]]) -> Any:
        changed = {each: fields for each, fields in wanted.items() if session.partitions.get(each) != fields}
        forgotten = {each: each[1] for each in session.partitions if each not in wanted}
        return request(
            ApiKey.FETCH,
            session.version,
            replica_id=-1,
            max_wait=timedelta(seconds=self._rng.choice((0, 0.5, 2, 2))),
            min_bytes=self._rng.choice((1, 1, 1, 1, 500)),
            max_bytes=self._rng.choice((300, 1 << 20, 1 << 20, 1 << 20)),
            isolation_level=int(self.read_committed),
            session_id=session.id,
            session_epoch=session.epoch,
            topics=self._metadata.by_topic("partitions", changed),
            forgotten_topics_data=self._metadata.by_topic("partitions", forgotten, tuple),
        )

    async def _fetch(self, address: Address, session: Session, wanted: dict[TopicPartition, dict[str, int]]) -> bool:
        """Fetch once, and return whether no partition had an error."""
        fetch, is_full = self._request(session, wanted), not session.id
        # An open transaction may delay the records of read_committed.
        is_prompt = self._history.is_healthy and fetch.min_bytes == 1 and not self.read_committed
        waiting_since_s = time.monotonic() if is_prompt else inf
        with self._history.prompt_response("Fetch", fetch.max_wait.total_seconds()):
            response = await self._servers.ask(address, fetch)
        require(not response.error_code, f"a valid session was refused: {response.error_code!r}")
        require(bool(response.session_id) == (session.epoch != NO_SESSION), f"the session id is {response.session_id}")
        if response.session_id:
            session.id, session.epoch, session.partitions = response.session_id, session.epoch + 1, wanted
        self._history.counts["full" if is_full else "incremental"] += 1
        results = dict(self._metadata.results(response.responses))
        is_as_wanted = results.keys() == wanted.keys() if is_full else results.keys() <= wanted.keys()
        require(is_as_wanted, f"a fetch of {list(wanted)} returned {list(results)}")
        for partition, result in results.items():
            # After a change of the leader, a response of another node may have moved the position.
            if succeeded(result) and wanted[partition]["fetch_offset"] == self.positions[partition][-1].fetch_offset:
                self._read(partition, result, waiting_since_s)
        return all(map(succeeded, results.values()))

    def _read(self, partition: TopicPartition, result: Any, waiting_since_s: float) -> None:
        positions = self.positions[partition]
        if diverging := getattr(result, "diverging_epoch", None):
            require(diverging.end_offset < 0, f"{partition} was truncated below {positions[-1]}: {diverging}")
        limit = result.last_stable_offset if self.read_committed else result.high_watermark
        aborted = [(each.producer_id, each.first_offset) for each in result.aborted_transactions or ()]
        for batch in whole_batches_in(bytes(result.records or b"")):
            batch.verify_crc()
            where = f"the batch at {batch.base_offset} of {partition}"
            require(batch.base_offset == positions[-1].fetch_offset, f"{where} was returned for {positions[-1]}")
            require(batch.next_offset <= limit <= result.high_watermark, f"{where} is above the limit {limit}")
            positions.append(Position(batch.next_offset, batch.leader_epoch))
            begun = [each for each in aborted if each[0] == batch.producer_id and each[1] <= batch.base_offset]
            if batch.is_control:
                aborted = [each for each in aborted if each not in begun]
            elif not begun:
                for record in batch.records():
                    self._deliver(partition, record.offset, record.value, waiting_since_s)

    def _deliver(self, partition: TopicPartition, offset: int, value: bytes, waiting_since_s: float) -> None:
        where = f"the record at {offset} of {partition}"
        require(value in self._history.writes, f"{where} was never sent")
        require(self.seen.setdefault((partition, offset), value) == value, f"{where} has changed")
        delay_s = time.monotonic() - max(waiting_since_s, self._history.writes[value].replicated_s)
        require(delay_s <= DELAY_S_MAX, f"{where} did not wake a long poll for {delay_s:.1f} s")


class Committer:
    """Commits a consumer's positions in a group without members, and reads them back, last after ``is_stopping``.

    A read must return the last acknowledged commit of a partition, or one whose outcome is unknown: a request that was
    abandoned may arrive at any later time. Its metadata make each commit unique.
    """

    def __init__(self, consumer: Consumer, metadata: Metadata, history: History, rng: Random) -> None:
        self.name = f"group-{consumer.name}"
        self.is_stopping = False
        self._consumer, self._metadata, self._history, self._rng = consumer, metadata, history, rng
        self._servers = Servers(metadata.addresses, REQUEST_TIMEOUT_S)
        self._sent_s = {}  # of each acknowledged commit
        self._acknowledged: dict[TopicPartition, tuple[int, str]] = {}
        self._unknown = defaultdict[TopicPartition, set[tuple[int, str]]](set)
        self._sent = 0

    async def run(self) -> None:
        find = request(ApiKey.FIND_COORDINATOR, 3, key=self.name, key_type=0)
        with closing(self._servers):
            while True:
                await asyncio.sleep(3 * RETRY_S)
                with suppress(Lost):
                    found = await self._servers.ask_any(find)
                    # The read comes first, because the next commit would hide that a new coordinator has lost one.
                    if succeeded(found) and await self._check(coordinator := (found.host, found.port)):
                        if self.is_stopping:
                            return
                        while not self.is_stopping and await self._commit(coordinator):
                            await asyncio.sleep(self._rng.uniform(0, 0.6))

    async def _commit(self, coordinator: Address) -> bool:
        self._sent += 1
        known, label = list(self._metadata.epochs), str(self._sent)
        partitions = self._rng.sample(known, min(len(known), self._rng.choice((1, 1, 4))))
        offsets = {partition: self._consumer.positions[partition][-1].fetch_offset for partition in partitions}
        fields = {}
        for partition, offset in offsets.items():
            self._unknown[partition].add((offset, label))
            fields[partition] = {
                "partition_index": partition[1],
                "committed_offset": offset,
                "committed_metadata": label,
            }
        version, topics = self._rng.choice(COMMIT_VERSIONS), self._metadata.by_topic("partitions", fields)
        commit = request(ApiKey.OFFSET_COMMIT, version, group_id=self.name, member_id="", topics=topics)
        sent_s = asyncio.get_running_loop().time()
        with self._history.prompt_response("OffsetCommit"):
            response = await self._servers.ask(coordinator, commit)
        results = dict(self._metadata.results(response.topics))
        require(results.keys() == offsets.keys(), f"a commit of {partitions} returned {list(results)}")
        for partition, result in results.items():
            if succeeded(result):
                self._acknowledged[partition] = offsets[partition], label
                self._sent_s[partition] = sent_s
                self._unknown[partition].remove((offsets[partition], label))
                self._history.counts["commits"] += 1
        return all(map(succeeded, results.values()))

    async def _check(self, coordinator: Address) -> bool:
        """Check the group's offsets, and return whether they could be read."""
        response = await self._servers.ask(
            coordinator, request(ApiKey.OFFSET_FETCH, 7, group_id=self.name, topics=None)
        )
        if not succeeded(response):
            return False
        stored = {key: (each.committed_offset, each.metadata) for key, each in self._metadata.results(response.topics)}
        for partition in PARTITIONS:
            found, last = stored.get(partition), self._acknowledged.get(partition)
            if found is None and self._sent_s.get(partition, 0.0) < asyncio.get_running_loop().passed_at_s:
                continue  # days have passed since, and the offsets of Kafka's clients expire
            require(found in {last, *self._unknown[partition]}, f"lost commit: {partition} has {found}, not {last}")
        return True
