"""`ottla partition`: lists partitions, moves them to other nodes, and elects their leaders."""

import asyncio
from collections.abc import Awaitable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from ottla.broker.diagnosis.balance import REASONS
from ottla.client.errors import NotAuthorized, OttlaError
from ottla.common.command_errors import NotFound, UsageProblem, check_complete, incomplete
from ottla.common.messages import counted, eprint, show_bytes, some_of, visible
from ottla.common.progress import Bar, progress
from ottla.log.model import BrokerId, TopicPartitionKey

from ..cluster.status import updates
from ..options import confirm
from ..output import Output, show_document, show_rows, show_table, size_cell
from ..sdk import advise, require_permission, with_client

if TYPE_CHECKING:
    from ottla.client.administration.reassignment import Changed, ReplicaState
    from ottla.client.client import Client
    from ottla.protocol.metadata import PartitionMetadata, TopicMetadata


# --- Log directories of replicas --------------------------------------------------------------------------------------


class ReplicaLocation(NamedTuple):
    """A replica's directory. ``moving_to``, ``lag`` and ``lag_bytes`` are None unless it moves to another one.

    ``problem`` is the reason if its last move has failed.
    """

    directory: str
    problem: str
    moving_to: str | None = None
    lag: int | None = None
    lag_bytes: int | None = None
    reason: str = ""  # of an automatic move


async def replicas_of(client: "Client", node: int) -> dict[TopicPartitionKey, ReplicaLocation]:
    """Return the log directory of each replica on a node, and any move to another directory. Raises OttlaError."""
    listed = [(each.path, log) for each in await client.admin.log_directories(node) for log in each.logs]
    copies = {(log.topic, log.partition): (path, log) for path, log in listed if log.is_future}
    found: dict[TopicPartitionKey, ReplicaLocation] = {}
    for path, log in listed:
        if log.is_future:
            continue
        topic_partition = log.topic, log.partition
        found[topic_partition] = ReplicaLocation(path, log.move_problem)
        if topic_partition in copies:
            target, copy = copies[topic_partition]
            found[topic_partition] = ReplicaLocation(
                path, "", target, copy.offset_lag, max(0, log.size_bytes - copy.size_bytes), copy.move_reason
            )
    return found


async def replicas_by_node(
    client: "Client", nodes: Iterable[int]
) -> tuple[dict[int, dict[TopicPartitionKey, ReplicaLocation]], dict[int, OttlaError]]:
    """Return the replicas by node, and the errors of nodes that did not respond. Fenced nodes are not asked."""
    alive = {number for number, endpoint in client.cluster.brokers.items() if not endpoint.fenced}
    errors: dict[int, OttlaError] = {}

    async def fetch(node: int) -> dict[TopicPartitionKey, ReplicaLocation]:
        try:
            return await replicas_of(client, node) if node in alive else {}
        except OttlaError as error:
            errors[node] = error
            return {}

    numbers = sorted(set(nodes))
    return dict(zip(numbers, await asyncio.gather(*map(fetch, numbers)), strict=True)), errors


# --- The commands -----------------------------------------------------------------------------------------------------

COLUMNS = ("topic", "partition", "leader", "epoch", "replicas", "isr", "adding", "removing", "left")
SPARE_COLUMNS = ("adding", "removing", "left", "epoch")
OPTIONAL_COLUMNS = ("reason", "pinned")
"""A table has each of these columns only if a row has a value in it."""
REPLICA_COLUMNS = ("node", "role", "in_sync", "log_end", "lag", "left", "directory")
POLL_S = 0.5

Disks = Mapping[int, Mapping[TopicPartitionKey, ReplicaLocation]]
ErrorsByNode = Mapping[int, OttlaError]


def list_partitions(servers: str, topic: str | None, reassigning: bool, watch: bool, output: Output) -> None:
    """Print a row for each partition, with the bytes that its moves still have to copy."""

    async def fetch(client: "Client") -> tuple[list[dict[str, Any]], ErrorsByNode]:
        topics = [known for known in await client.admin.list_topics() if topic in (None, known.name)]
        if topic is not None and not topics:
            topics = [await find_topic(client, topic)]
        states = await client.admin.replica_states(topics)
        disks, errors = await replicas_by_node(
            client, (each.broker for replicas in states.values() for each in replicas)
        )
        rows = [
            _row(known.name, state, states[known.name, state.partition], disks)
            for known in topics
            for state in known.partitions
        ]
        moving = [row for row in rows if row["adding"] or row["removing"] or row["directory_moves"]]
        return moving if reassigning else rows, errors

    for rows, errors in updates(lambda: with_client(servers, fetch), watch):
        shown = [{**row, "left": _left(row)} for row in rows] if output is Output.table else rows
        if reassigning and not rows and output is Output.table:
            eprint("No partition is being moved between nodes." if errors else "No partition is being moved.")
        else:
            used = tuple(name for name in OPTIONAL_COLUMNS if any(row[name] for row in rows))
            show_rows(shown, COLUMNS + used, output, SPARE_COLUMNS)
        if not watch:
            _check_directories(errors, is_needed=reassigning)


def _check_directories(errors: ErrorsByNode, *, is_needed: bool = False) -> None:
    """Raise OttlaError if a node did not list its log directories. A denial is only printed, unless ``is_needed``."""
    refusal = next((error for error in errors.values() if isinstance(error, NotAuthorized)), None)
    if refusal is None:
        check_complete({BrokerId(node): str(error) for node, error in errors.items()}, "log directories")
    elif is_needed:
        raise incomplete(f"moves between log directories may be missing: {refusal.args[0]}", advise(refusal, "") or "")
    else:
        eprint(f"Log directories are not shown: {refusal.args[0]}")


def show_partition(servers: str, topic: str, number: int, output: Output) -> None:
    """Print a partition, with a row for each replica."""

    async def fetch(client: "Client") -> tuple["PartitionMetadata", list["ReplicaState"], tuple[Disks, ErrorsByNode]]:
        known = await find_topic(client, topic)
        state = partition_of(known, number)
        replicas = (await client.admin.replica_states([known]))[topic, number]
        return state, replicas, await replicas_by_node(client, state.replicas)

    state, replicas, (disks, errors) = with_client(servers, fetch)
    rows = [_replica(state, replica, disks[replica.broker].get((topic, number))) for replica in replicas]
    document = {**_row(topic, state, replicas, disks), "replicas": rows}
    if output is not Output.table:
        show_document(document, output)
    else:
        _show_replicas(topic, state, document)
    _check_directories(errors)


def _show_replicas(topic: str, state: "PartitionMetadata", document: Mapping[str, Any]) -> None:
    number, rows = state.partition, document["replicas"]
    eligible = f", eligible {','.join(map(str, state.elr))}" if state.elr else ""
    last = f", last led by {state.last_known_leader}" if state.last_known_leader is not None else ""
    leader = "no leader" if state.leader is None else f"leader {state.leader}"
    print(f"{topic}-{number}  {leader}, epoch {state.leader_epoch}{eligible}{last}")
    show_table([{**row, "left": size_cell(row["lag_bytes"])} for row in rows], REPLICA_COLUMNS)
    if reason := document["reason"]:
        print(visible(f"The cluster moves it by itself: {REASONS.get(reason, reason)}."))
    if state.pinned:
        print(f"It is pinned to these nodes. To end this: ottla partition move {topic} -p {number} --unpin")
    for move in document["directory_moves"]:
        print(visible(f"Node {move['node']} moves it to {move['to']}: {show_bytes(move['lag_bytes'])} left to copy."))
    for row in rows:
        if row["move_problem"]:
            print(visible(f"Node {row['node']}: {row['move_problem']}"))


def move_partitions(
    servers: str,
    topic: str,
    numbers: Sequence[int],
    to: str | None,
    *,
    cancel: bool,
    watch: bool,
    dry_run: bool,
    output: Output,
) -> None:
    """Move partitions of a topic to the nodes ``to``, or cancel their moves. ``watch`` waits until this is done."""
    if cancel == (to is not None):
        raise UsageProblem(
            "the command needs either --to or --cancel",
            hint="Use --to NODE,..., --node NODE --dir PATH, --replicas COUNT, --unpin or --cancel.",
        )
    target = None if to is None else parse_nodes(to)

    async def work(client: "Client") -> None:
        chosen = _chosen(await find_topic(client, topic), numbers)
        await check_nodes(client, target or ())
        moves = {(topic, state.partition): target for state in chosen}
        changed = await _validated(client, moves) if dry_run else await client.admin.move_partitions(moves)
        refused = {each.partition for each in changed.failed}
        for state in (state for state in chosen if state.partition not in refused):
            before = ",".join(map(str, state.replicas))
            after = "the replicas before its move" if target is None else ",".join(map(str, target))
            eprint(f"{'Would move' if dry_run else 'Moving'} {topic}-{state.partition}: {before} -> {after}")
        report(changed)
        if not dry_run and any(
            state.pinned and (topic, state.partition) in moves for state in (await find_topic(client, topic)).partitions
        ):
            eprint(f"Pinned against automatic moves. To end this: ottla partition move {topic} --unpin")
        if output is not Output.table:
            rows = [
                {"topic": topic, "partition": each.partition, "from": list(each.replicas), "to": target}
                for each in chosen
            ]
            show_document(rows, output)
        if watch and not dry_run:
            await until_moved(client, moves)

    with_client(servers, work)


def unpin_partitions(servers: str, topic: str, numbers: Sequence[int], *, dry_run: bool, output: Output) -> None:
    """Unpin partitions of a topic, so that automatic balancing may move them again."""

    async def work(client: "Client") -> list[int]:
        chosen = _chosen(await find_topic(client, topic), numbers)
        keys = [(topic, state.partition) for state in chosen]
        report(await client.admin.unpin_partitions(keys, validate_only=dry_run))
        return sorted({state.partition for state in chosen if state.pinned})

    unpinned = with_client(servers, work)
    if output is not Output.table:
        show_document([{"topic": topic, "partition": number} for number in unpinned], output)
    verb = "Would unpin" if dry_run else "Unpinned"
    eprint(f"{verb} {counted(len(unpinned), 'partition')}." if unpinned else "Nothing changed: no partition is pinned.")


def add_replicas(
    servers: str, topic: str, numbers: Sequence[int], count: int, *, watch: bool, dry_run: bool, output: Output
) -> None:
    """Add replicas to partitions of a topic until each has ``count``. ``watch`` waits until they are in sync."""

    async def work(client: "Client") -> None:
        known = await find_topic(client, topic)
        chosen = [partition_of(known, number).partition for number in numbers] or None
        added = await client.admin.add_replicas(topic, count, partitions=chosen, validate_only=dry_run)
        refused = {each.partition for each in added.failed}
        rows = []
        for (_, number), before, after in added.moves:
            rows.append({"topic": topic, "partition": number, "from": list(before), "to": list(after)})
            if number not in refused:
                change = f"{','.join(map(str, before))} -> {','.join(map(str, after))}"
                eprint(f"{'Would move' if dry_run else 'Moving'} {topic}-{number}: {change}")
        report(added)
        if output is not Output.table:
            show_document(rows, output)
        if not added.moves and added.changed:
            verb = "would keep" if dry_run else "keeps"
            eprint(f"Each partition {verb} {counted(count, 'replica')}, also when the cluster grows.")
        elif not added.moves:
            eprint(f"Nothing changed: each partition has {counted(count, 'replica')}, or is getting them.")
        elif watch and not dry_run:
            await until_moved(client, {move.topic_partition: move.after for move in added.moves})

    with_client(servers, work)


def elect(
    servers: str,
    topic: str,
    numbers: Sequence[int],
    *,
    unclean: bool,
    leader: int | None,
    dry_run: bool,
    yes: bool,
) -> None:
    """Elect the preferred leaders. With ``unclean``, elect any live replica where a partition has no leader."""
    if leader is not None and not unclean:
        raise UsageProblem(
            "--to works only with --unclean, because the preferred leader is always the first replica",
            hint="To change the order of the replicas, use ottla partition move.",
        )

    async def choose(client: "Client") -> list["PartitionMetadata"]:
        known = await find_topic(client, topic)
        await check_nodes(client, () if leader is None else (leader,))
        return [state for state in _chosen(known, numbers) if numbers or _needs(state, unclean)]

    chosen = with_client(servers, choose)
    if not chosen:
        eprint("Every partition has a leader." if unclean else "Every partition is led by its preferred replica.")
        return
    names = ", ".join(f"{topic}-{state.partition}" for state in chosen)
    topic_partitions = [(topic, state.partition) for state in chosen]

    def request(client: "Client") -> "Awaitable[Changed]":
        return client.admin.elect_leaders(topic_partitions, unclean=unclean, leader=leader, validate_only=dry_run)

    if dry_run:
        report(with_client(servers, request))
        eprint(f"Would elect leaders of {names}.")
        return
    if unclean:
        confirm(
            f"{names}: the new leader may lack acknowledged records. Those that only other replicas have will be LOST "
            "for ever. If its log was quarantined, it leads with an EMPTY one. Continue?",
            yes,
        )
    changed = with_client(servers, request)
    report(changed)
    eprint(f"{counted(changed.changed, 'leader')} elected.")


async def validate_moves(client: "Client", moves: Mapping[TopicPartitionKey, Sequence[int] | None]) -> None:
    """Have the cluster validate these moves without starting them. Raises OttlaError if one is refused."""
    report(await _validated(client, moves))


async def _validated(client: "Client", moves: Mapping[TopicPartitionKey, Sequence[int] | None]) -> "Changed":
    from ottla.client.administration.reassignment import Changed

    changed = Changed(0, ())
    changed = await client.admin.move_partitions(moves, validate_only=True)
    return changed


def report(changed: "Changed") -> None:
    """If any partition could not be changed, raise the last such error, after printing the others."""
    from ottla.client.administration.reassignment import failure_of

    problems = [failure_of(failure) for failure in changed.failed]
    for problem in problems:
        if problem.code == "OTTLA-ELIGIBLE-LEADERS-NOT-AVAILABLE":
            problem.hint = "A replica cannot lead while its node is down or its log is offline. See why: ottla doctor"
    raise_last(problems)


def raise_last(problems: Sequence[OttlaError]) -> None:
    """Print all errors but the last one, and raise that. Does nothing if there are none."""
    for problem in problems[:-1]:
        eprint(str(problem))
    if problems:
        raise problems[-1]


async def find_topic(client: "Client", name: str) -> "TopicMetadata":
    """Return a topic's metadata. Raises NotFound, and NotAuthorized if the user may not see it."""
    for topic in await client.admin.list_topics(current=True):
        if topic.name == name:
            return topic
    await require_permission(client, "describe", "topic", name)
    raise NotFound(f"there is no topic {name}", hint="List all topics: ottla topic ls")


async def check_nodes(client: "Client", numbers: Iterable[int]) -> None:
    """Check that the cluster has these nodes. Raises NotFound."""
    await client.cluster.refresh()
    for number in numbers:
        if number not in client.cluster.brokers:
            raise NotFound(f"there is no node {number}", hint="List all nodes: ottla node ls")


async def until_moved(client: "Client", moves: Mapping[TopicPartitionKey, Sequence[int] | None]) -> None:
    """Report the progress of moves until all have ended. Raises OttlaError if one has not reached its target."""
    with progress("copying", None, in_bytes=True) as bar:
        replicas = await _watch_moves(client, moves, bar)
    missed = [
        f"{topic}-{number}"
        for (topic, number), target in moves.items()
        if target is not None and {*replicas.get((topic, number), ())} != {*target}
    ]
    if missed:
        message = (
            f"the move of {some_of(missed)} did not complete: it was cancelled or changed, or the topic was deleted."
        )
        raise incomplete(message, "See the replicas: ottla partition ls")
    eprint("Done.")


async def _watch_moves(
    client: "Client", moves: Mapping[TopicPartitionKey, Sequence[int] | None], bar: Bar
) -> dict[TopicPartitionKey, set[BrokerId]]:
    """Show the progress until all moves have ended, and return each partition's replicas at the end of its move.

    They are recorded at that moment, because an automatic move may follow at once.
    """
    ended: dict[TopicPartitionKey, set[BrokerId]] = {}
    last_report = ""
    most = 0
    while True:
        topics = [topic for topic in await client.admin.list_topics() if topic.name in {name for name, _ in moves}]
        pending = {}
        for key, state in (((topic.name, each.partition), each) for topic in topics for each in topic.partitions):
            if key in moves and key not in ended:
                if (state.adding or state.removing) and not state.move:
                    pending[key] = state
                else:
                    ended[key] = {*state.replicas} - {*state.adding}
        if not pending:
            return ended
        left, is_known = await _bytes_to_copy(client, topics, pending)
        more = "" if is_known else " and more"
        moving = f"{len(pending)} of {counted(len(moves), 'partition')} still moving"
        line = f"{moving}; about {show_bytes(left)}{more} left to copy." if left or not more else f"{moving}."
        most = max(most, left)
        if bar.drawn:
            bar.to(most - left, total=most, note=f"{moving}{more}")
        elif line != last_report:
            eprint(line)
            last_report = line
        await asyncio.sleep(POLL_S)


async def _bytes_to_copy(
    client: "Client", topics: "Sequence[TopicMetadata]", moving: "Mapping[TopicPartitionKey, PartitionMetadata]"
) -> tuple[int, bool]:
    """Return the bytes that the replicas being added still lack, and whether that is known for all of them."""
    states = await client.admin.replica_states(topics)
    lags = [replica.lag_bytes for key, partition in moving.items() for replica in _added(partition, states[key])]
    return sum(filter(None, lags)), None not in lags


def parse_nodes(text: str) -> list[int]:
    """Read a list of node numbers like ``1,2,3`` or ``n1,n2``. Raises UsageProblem."""
    parts = [part.strip().removeprefix("n") for part in text.split(",")]
    if not all(part.isascii() and part.isdigit() and len(part) < 11 and int(part) > 0 for part in parts):
        raise UsageProblem(f"{text[:100]!r} is not a list of node numbers like 1,2,3")
    numbers = [int(part) for part in parts]
    if len(set(numbers)) < len(numbers):
        raise UsageProblem(f"{text!r} names a node twice", hint="Each replica needs a node of its own.")
    return numbers


def _needs(state: "PartitionMetadata", unclean: bool) -> bool:
    return state.leader is None if unclean else state.leader != state.replicas[0]


def partition_of(topic: "TopicMetadata", number: int) -> "PartitionMetadata":
    """Return the metadata of a topic's partition. Raises NotFound."""
    if not 0 <= number < len(topic.partitions):
        raise NotFound(f"{topic.name} has partitions 0 to {len(topic.partitions) - 1}, not {number}")
    return topic.partitions[number]


def _chosen(topic: "TopicMetadata", numbers: Sequence[int]) -> list["PartitionMetadata"]:
    return [partition_of(topic, number) for number in numbers] or list(topic.partitions)


def _added(state: "PartitionMetadata", replicas: Sequence["ReplicaState"]) -> list["ReplicaState"]:
    return [replica for replica in replicas if replica.broker in state.adding and not replica.in_sync]


def _row(topic: str, state: "PartitionMetadata", replicas: Sequence["ReplicaState"], disks: Disks) -> dict[str, Any]:
    on_disk = {node: disks.get(node, {}).get((topic, state.partition)) for node in state.replicas}
    return {
        "topic": topic,
        "partition": state.partition,
        "leader": state.leader,
        "epoch": state.leader_epoch,
        "replicas": list(state.replicas),
        "isr": list(state.isr),
        "elr": list(state.elr),
        "adding": list(state.adding),
        "removing": list(state.removing),
        "reason": state.move or next((each.reason for each in on_disk.values() if each and each.reason), None),
        "pinned": state.pinned,
        "progress": [
            {"node": replica.broker, "lag": replica.lag, "lag_bytes": replica.lag_bytes}
            for replica in _added(state, replicas)
        ],
        "directory_moves": [
            {"node": node, "from": each.directory, "to": each.moving_to, "lag": each.lag, "lag_bytes": each.lag_bytes}
            for node, each in on_disk.items()
            if each is not None and each.moving_to is not None
        ],
    }


def _left(row: Mapping[str, Any]) -> str | None:
    """Return the bytes that are still to be copied, like ``4: 1.5 MiB`` for node 4, or ``4: 1.5 MiB to /disk2``."""
    parts = [
        f"{one['node']}: {'?' if one['lag_bytes'] is None else show_bytes(one['lag_bytes'])}" for one in row["progress"]
    ]
    parts += [f"{one['node']}: {show_bytes(one['lag_bytes'])} to {one['to']}" for one in row["directory_moves"]]
    return " ".join(parts) or None


def _replica(state: "PartitionMetadata", replica: "ReplicaState", on_disk: ReplicaLocation | None) -> dict[str, Any]:
    broker = replica.broker
    role = "adding" if broker in state.adding else "removing" if broker in state.removing else "replica"
    return {
        "node": broker,
        "role": "leader" if broker == state.leader else role,
        "in_sync": replica.in_sync,
        "log_end": replica.log_end,
        "lag": replica.lag,
        "lag_bytes": replica.lag_bytes,
        "directory": None if on_disk is None else on_disk.directory,
        "move_problem": None if on_disk is None else on_disk.problem or None,
    }
