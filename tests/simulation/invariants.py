"""Invariants of a cluster that must hold at every moment. A check reads the memory of all nodes from outside."""

from collections.abc import Iterator, Mapping
from typing import Any

from ottla.broker.coordinator.transaction.records import TransactionState
from ottla.broker.replication.replica import Replica
from ottla.broker.replication.replica_roles import PartitionLeader
from ottla.broker.server.components import Components
from ottla.log.batch.markers import read_marker
from ottla.log.batch.records import batches_in
from ottla.log.directory.manager import STRAY_SUFFIX
from ottla.log.model import BrokerId, Offset, TopicIdPartition
from ottla.log.partition.producer_state import EXPIRATION_MS, ProducerStateManager
from ottla.raft.metadata.image import MetadataImage

from .patches import EPOCH_S
from .world import SimulatedCluster, Violation


class Invariants:
    """``check`` raises Violation. It compares the nodes with what it saw before, so call it often."""

    def __init__(self, cluster: SimulatedCluster) -> None:
        self.checks = 0
        self._cluster = cluster
        self._raft_leaders: dict[int, str] = {}  # term -> process
        self._leaders: dict[Any, str] = {}  # (topic id, partition, leader epoch) -> process
        self._high_watermarks: dict[Any, int] = {}  # same key -> highest seen
        self._epochs: dict[Any, dict[int, tuple[int, int]]] = {}  # partition -> epoch -> (start, high watermark)
        self._truncations: dict[Any, dict[int, int]] = {}  # partition -> first epoch after a mirror's -> its offset
        self._digests: dict[int, bytes] = {}  # index -> image digest
        self._looked_at: dict[str, int] = {}  # process -> index of the image last digested
        self._results: dict[Any, Any] = {}  # broker -> its window of results in the newest image

    def check(self) -> None:
        """Check every node once."""
        self.checks += 1
        if self._cluster.violations:
            raise Violation("; ".join(self._cluster.violations))
        nodes = list(self._nodes())
        for process, parts in nodes:
            self._check_raft(process, parts)
            self._check_image(process, parts.machine.image)
            self._check_replicas(process, parts)
        if nodes:
            by_id = {parts.node_id: parts for _, parts in nodes}
            newest = max((parts.machine.image for parts in by_id.values()), key=lambda image: image.index)
            self._check_in_sync(newest, by_id)
            self._check_unfenced(newest, by_id)
            self._check_results(newest)

    def _nodes(self) -> Iterator[tuple[str, Components]]:
        for member in self._cluster.running():
            if member.process is not None and member.node is not None and member.node.components is not None:
                yield member.process, member.node.components

    def _check_raft(self, process: str, parts: Components) -> None:
        if parts.quorum.is_leader:
            known = self._raft_leaders.setdefault(parts.quorum.term, process)
            self._hold(known == process, f"Raft term {parts.quorum.term} is led by {known} and by {process}")

    def _check_image(self, process: str, image: MetadataImage) -> None:
        if self._looked_at.get(process) == image.index:
            return
        self._looked_at[process] = image.index
        digest = image.digest()
        known = self._digests.setdefault(image.index, digest)
        self._hold(known == digest, f"{process}'s image at index {image.index} differs from another node's")
        for topic in image.topics.values():
            for number, state in enumerate(topic.partitions):
                for each in image.truncations_of(topic.topic_id, number):
                    self._truncations.setdefault((topic.topic_id, number), {})[each.leader_epoch] = each.offset
                where = f"{process}: {topic.name}-{number} {state}"
                self._hold(
                    set(state.isr) | set(state.elr) <= set(state.replicas), f"ISR or ELR beyond replicas: {where}"
                )
                self._hold(not set(state.isr) & set(state.elr), f"in ISR and in ELR: {where}")
                self._hold(state.leader is None or state.leader in state.isr, f"led from outside the ISR: {where}")
                fenced = [member for member in state.isr if image.brokers[member].fenced]
                self._hold(not fenced, f"fenced and in the ISR: {fenced}: {where}")
                leader = None if state.leader is None else image.brokers[state.leader]
                idle = [member for member in state.isr if image.brokers[member].active]
                idle = [member for member in idle if not image.brokers[member].drained]
                self._hold(leader is None or not leader.drained or not idle, f"a drained broker leads: {where}")
                enough = len(state.isr) >= image.min_insync(topic, state)
                self._hold(not (enough and state.elr), f"an ELR beside an ISR that is large enough: {where}")

    def _check_in_sync(self, image: MetadataImage, nodes: Mapping[BrokerId, Components]) -> None:
        """Check that every replica in the ISR or the ELR (KIP-966), which may be elected, has all committed records."""
        for topic in image.topics.values():
            for number, state in enumerate(topic.partitions):
                key = TopicIdPartition(topic.topic_id, number)
                leading = None if state.leader not in nodes else nodes[state.leader].manager.replicas.get(key)
                leader = None if leading is None else leading.leader
                if leader is None or leader.leader_epoch != state.leader_epoch:
                    continue
                if leader.high_watermark == leading.log.log_start_offset and topic.mirror_writer:
                    continue  # its empty log has just begun there, and the writer waits for the followers
                for member in (*state.isr, *state.elr):
                    replica = _replica_of(image, nodes, member, key)
                    if replica is not None and replica.log.log_end_offset < leader.high_watermark:
                        self._fail(f"{topic.name}-{number}: b{member} may lead and lacks what is committed: {state}")

    def _check_unfenced(self, image: MetadataImage, nodes: Mapping[BrokerId, Components]) -> None:
        """Check that an unfenced broker has applied its fencing, and so has dropped the leaderships that it lost."""
        for broker in image.brokers.values():
            parts = nodes.get(broker.broker_id)
            if broker.fenced or parts is None or parts.manager._broker_epoch != broker.broker_epoch:
                continue
            self._hold(
                parts.machine.image.index >= broker.fenced_index,
                f"b{broker.broker_id} is unfenced, and has not applied its fencing at {broker.fenced_index}",
            )

    def _check_results(self, image: MetadataImage) -> None:
        """Check that a request has one result for ever, so that it is never executed again."""
        for broker_id, window in image.results.items():
            before = self._results.get(broker_id)
            self._results[broker_id] = window
            if before is None or before is window or before.broker_epoch != window.broker_epoch:
                continue
            for sequence, result in before.results.items():
                again = window.results.get(sequence, result)
                self._hold(again == result, f"b{broker_id}'s request {sequence} has two results: {result}, {again}")

    def _check_replicas(self, process: str, parts: Components) -> None:
        follows = parts.manager.image.index == parts.machine.image.index
        self._hold(follows, f"{process}'s replicas have the roles of an older image")
        for replica in parts.manager.replicas.values():
            leader = replica.leader
            partition = (replica.topic_id, replica.partition)
            log = replica.log
            where = f"{process} {replica.name}"
            start, watermark, end = log.log_start_offset, replica.high_watermark, log.log_end_offset
            self._hold(start <= watermark <= end, f"{where}: offsets disorderly: {start=}, {watermark=}, {end=}")
            if replica.known_leader is not None:
                self._check_truncated(where, replica)
            if leader is None:
                continue
            key = (*partition, leader.leader_epoch)
            known = self._leaders.setdefault(key, process)
            self._hold(
                known == process, f"{replica.name} epoch {leader.leader_epoch} is led by {known} and by {process}"
            )
            before = self._high_watermarks.get(key, 0)
            self._hold(leader.high_watermark >= before, f"{where}: high watermark fell from {before}")
            self._high_watermarks[key] = leader.high_watermark
            self._check_complete(where, partition, leader, log.log_start_offset if log.config.mirror_writer else -1)
            for entry in replica._log_readers:
                self._hold(
                    entry.leader is not leader or entry.fetch.current_leader_epoch == leader.leader_epoch,
                    f"{where}: a fetch of epoch {entry.fetch.current_leader_epoch} counts in another",
                )

    def _check_truncated(self, where: str, replica: Replica) -> None:
        """Check that a replica with a role has no record that a mirror has removed before that epoch."""
        log = replica.log
        for epoch, offset in self._truncations.get((replica.topic_id, replica.partition), {}).items():
            first = Offset(max(offset, log.local_start_offset))
            if epoch <= replica.leader_epoch and first < log.log_end_offset:
                self._hold(log.epoch_of(first) >= epoch, f"{where}: offset {first} is from before epoch {epoch}")

    def _kept(self, partition: Any, committed: int, older: int, newer: int) -> int:
        """Return how much of what an epoch has committed no mirror has truncated until a newer one."""
        truncations = self._truncations.get(partition, {})
        return min([committed, *(offset for epoch, offset in truncations.items() if older < epoch <= newer)])

    def _check_complete(self, where: str, partition: Any, leader: PartitionLeader, empty_at: int) -> None:
        """Check that a new leader had all records that any older epoch ever commits.

        A mirrored log whose high watermark is its start, ``empty_at``, may have begun there without committing that.
        """
        epochs = self._epochs.setdefault(partition, {})
        _, own = epochs.get(leader.leader_epoch, (0, 0))
        own = own if leader.high_watermark == empty_at else leader.high_watermark
        epochs[leader.leader_epoch] = (leader.epoch_start, own)
        for epoch, (start, committed) in epochs.items():
            older = epoch < leader.leader_epoch
            began, reached = (leader.epoch_start, committed) if older else (start, own)
            reached = self._kept(partition, reached, *sorted((epoch, leader.leader_epoch)))
            ordered = epoch == leader.leader_epoch or began >= reached
            self._hold(
                ordered,
                f"{where}: of epochs {epoch} and {leader.leader_epoch} the newer began at {began}, "
                f"the older committed {reached}",
            )
            self._hold(
                not (older and leader.latest_is_known) or leader.high_watermark >= reached,
                f"{where}: tells {leader.high_watermark} as latest, and epoch {epoch} committed {committed}",
            )

    def _hold(self, condition: bool, text: str) -> None:
        if not condition:
            self._fail(text)

    def _fail(self, text: str) -> None:
        raise Violation(f"at {self._cluster.loop.now:.3f} s: {text}")


def _replica_of(
    image: MetadataImage, nodes: Mapping[BrokerId, Components], broker: BrokerId, key: TopicIdPartition
) -> Replica | None:
    """Return the replica of the incarnation that the image knows, or None if it does not run or has not opened it."""
    parts = nodes.get(broker)
    if parts is None or parts.manager._broker_epoch != image.brokers[broker].broker_epoch:
        return None
    return parts.manager.replicas.get(key)


def check_equal_logs(cluster: SimulatedCluster, *, except_for: str = "") -> None:
    """Check at rest that all replicas have the same bytes from the highest local start to the lowest high watermark.

    Each replica cleans a compacted log in its own time, so only the last value of each key is compared there.
    """
    copies: dict[Any, dict[str, Any]] = {}
    for member in cluster.running():
        assert member.node is not None
        assert member.node.components is not None
        for key, replica in member.node.components.manager.replicas.items():
            if replica.name.topic != except_for:
                copies.setdefault(key, {})[member.host] = replica
    for key, replicas in copies.items():
        end = min(replica.high_watermark for replica in replicas.values())
        start = max(replica.log.local_start_offset for replica in replicas.values())
        compacted = any(replica.log.config.compacts for replica in replicas.values())
        contents = {  # retention removes nothing from a log that is only compacted, so each has it from the start
            host: bytes_between(replica.log, replica.log.log_start_offset if compacted else start, end)
            for host, replica in replicas.items()
        }
        starts = {host: replica.log.log_start_offset for host, replica in replicas.items()}
        if compacted and len(set(starts.values())) != 1:
            raise Violation(f"{key}: replicas differ below {end}: they start at {starts}")
        reported = {host: _last_values(content) if compacted else content for host, content in contents.items()}
        if any(each != next(iter(reported.values())) for each in reported.values()):
            sizes = {host: len(content) for host, content in reported.items()}
            cleaned = {f"{host} {each.name}": each.log.first_dirty_offset for host, each in replicas.items()}
            raise Violation(f"{key}: replicas differ below {end}: {sizes}; compacted up to {cleaned}")


def check_no_strays(cluster: SimulatedCluster) -> None:
    """Check at rest that no disk has files of removed replicas."""
    for member in cluster.running():
        assert member.node is not None
        assert member.node.components is not None
        for manager in member.node.components.logs.managers:
            strays = [name for name in member.storage.listdir(manager.path) if name.endswith(STRAY_SUFFIX)]
            if strays:
                raise Violation(f"{member.host} has files of removed replicas: {strays}")


def transactions_ended(cluster: SimulatedCluster) -> bool:
    """Return whether no transaction is open, and none that was decided lacks a marker."""
    for member in cluster.running():
        if member.node is None or member.node.components is None:
            return False
        parts = member.node.components
        for shard in parts.transactions.coordinator.shards():
            states = {transaction.state for transaction in shard.state.transactions.values()}
            if not shard.loaded or shard.state.decided or TransactionState.ONGOING in states:
                return False
        for replica in parts.manager.replicas.values():
            if replica.log.last_stable_offset(replica.high_watermark) != replica.high_watermark:
                return False
    return True


def check_producers(cluster: SimulatedCluster) -> None:
    """Check at rest that each replica's state of producers agrees with its log.

    Then any later leader recognizes a batch that is sent again, if and only if it has it.
    """
    for member in cluster.running():
        assert member.node is not None
        assert member.node.components is not None
        for replica in member.node.components.manager.replicas.values():
            rebuilt, whole = (
                ProducerStateManager(),
                not replica.log.config.compacts and not replica.log.local_start_offset,
            )
            for segment in replica.log._segments:
                aborted = [found for _, batch in segment.scan() if (found := rebuilt.update(batch, 0)) is not None]
                if whole and aborted != list(segment.aborted.ended_from(Offset(0))):
                    raise Violation(f"{member.host} {replica.name}: aborted transactions are not those of the log")
            known, remembered = last_batches(rebuilt), last_batches(replica.log._producers)
            if replica.log.config.compacts or replica.log.local_start_offset > 0:
                # Older batches may have left the log. If a producer's last batch is there, it is the newest known one.
                known = {number: (epoch, batches[-1:]) for number, (epoch, batches) in known.items()}
                remembered = {  # of some producers only a marker is left
                    n: (epoch, batches[-1:] if known[n][1] else ())
                    for n, (epoch, batches) in remembered.items()
                    if n in known
                }
            if replica.log._producers.expiration_ms < EXPIRATION_MS:  # silent ones are forgotten, and begin anew
                known = {n: (epoch, batches[-1:]) for n, (epoch, batches) in known.items() if n in remembered}
                remembered = {n: (epoch, batches[-1:]) for n, (epoch, batches) in remembered.items()}
            if unexpired(cluster, known) != unexpired(cluster, remembered):
                raise Violation(f"{member.host} {replica.name}: producers are not those of the log")


def unexpired(cluster: SimulatedCluster, producers: dict[Any, Any]) -> dict[Any, Any]:
    """Return what a replica must know of ``last_batches``: after days have passed, only the later batches."""
    if not cluster.loop.passed_s:
        return producers
    since_ms = (EPOCH_S + cluster.loop.passed_s + cluster.loop.passed_at_s) * 1000
    return {
        number: (epoch, later)
        for number, (epoch, batches) in producers.items()
        if (later := [each for each in batches if each.timestamp >= since_ms])
    }


def last_batches(producers: ProducerStateManager) -> dict[Any, Any]:
    """Return the epoch and the remembered batches of each producer."""
    return {number: (known.epoch, tuple(known.batches)) for number, known in producers._producers.items()}


def _last_values(data: bytes) -> dict[Any, Any]:
    """Return the last value of each key, without deleted ones and aborted records, which some replicas may lack."""
    last: dict[Any, Any] = {}
    aborting: dict[Any, bool] = {}  # by producer, according to its next marker
    for batch in reversed(list(batches_in(data))):
        if batch.is_control:
            if (marker := read_marker(batch)) is not None:
                aborting[batch.producer_id] = not marker.commits
        elif not (batch.is_transactional and aborting.get(batch.producer_id)):
            for record in reversed(list(batch.records())):
                last.setdefault(record.key, (record.offset, record.value))
    return {key: found for key, found in last.items() if found[1] is not None}


def bytes_between(log: Any, start: int, end: int) -> bytes:
    parts, offset = [], start
    while offset < end:
        data = log.read(offset, 1 << 20, end)
        if not data:
            break
        parts.append(data)
        offset = _next_offset(data, offset)
    return b"".join(parts)


def _next_offset(data: bytes, offset: int) -> int:
    """Return the offset after the last whole batch of ``data``.

    Each batch starts with its base offset (i64) and length (i32), and its last offset delta (i32) is at byte 23.
    """
    position = 0
    while position < len(data):
        base = int.from_bytes(data[position : position + 8], "big")
        length = int.from_bytes(data[position + 8 : position + 12], "big")
        offset = base + int.from_bytes(data[position + 23 : position + 27], "big") + 1
        position += 12 + length
    return offset
