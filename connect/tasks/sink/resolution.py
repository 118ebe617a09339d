"""Explains the decisions of a sink, and records what an operator decides, for `ottla connect resolve`.

Both travel in the metadata of the group's commits, so the command needs no access to the destination. The sink applies
a request at its next start. An accepted stop applies only if the sink then comes to the same decision.
"""

import asyncio
from collections.abc import Collection, Iterator

from msgspec.structs import replace

from ottla.client import Client, OttlaError
from ottla.client.capture.captured_tables import current_topic_id
from ottla.client.spi.cluster import commits_of, group_if_any, set_commits
from ottla.client.spi.records import TopicPartitionKey

from ...checkpoints import Checkpoint, Strategy
from .decision import STOPS, Commit, Decision, Facts, Rule

PAUSE_S, KILLED_S, STOPPING_S = 0.2, 8.0, 60.0
"""How long the group of a killed task, and of one that finishes its write, may take to become empty."""

_STAYS = "What the destination has stays there."
_TEXTS = {
    Rule.DRILL: (
        "a sink in a drill has written {where} to the destination, up to offset {reached}. Stop that sink, and remove "
        "its records. Each drill needs a new clone of the destination.",
        f"The sink writes {{where}} from offset {{offset}}, and skips {{skipped}}. {_STAYS}",
    ),
    Rule.OTHER_TOPIC: (
        "the destination has offsets of another {where}: the topic was deleted and created again, was restored over "
        "another one of its name, or is in another cluster.",
        "The sink writes {where} from offset {offset}, and skips {skipped}. It repeats any later records that it has "
        f"written from this topic before. {_STAYS}",
    ),
    Rule.UNKNOWN_OWNER: (
        "the destination is at offset {reached} of {where}, but that may be the position of another sink, or in an "
        "earlier topic of this name. If you have only renamed the sink, use --adopt.",
        "The sink writes {where} from offset {offset}, and skips {skipped}. If the position was its own, it repeats "
        "the offsets {range}.",
    ),
    Rule.FORKED: (
        "the destination has the offsets {range} of {where}, which were written before a restore, promotion or "
        "failback. The topic now lacks records among them, or has others at their offsets.",
        "The sink writes {where} from offset {offset}, and skips {skipped}. The records that the topic has lost stay "
        "in the destination. Any at the offsets {range} that it has kept are repeated, and so are lost ones that "
        "a source or another producer writes again.",
    ),
    Rule.SHORTENED: (
        "the destination is new, or has lost its position in {where}, and the offsets before {offset} were deleted, "
        "so the topic cannot refill the destination. Restore the destination from a backup, or let the source copy "
        "its table again, as Debezium does in a snapshot.",
        f"The sink writes {{where}} from offset {{offset}}, and skips {{skipped}}. {_STAYS}",
    ),
    Rule.TRUNCATED: (
        "the sink has read {where} up to offset {reached}, and the partition has since been truncated, as by an "
        "unclean election or by the restore of a node from a snapshot.",
        "The sink writes {where} from offset {offset}, and skips {skipped}. It repeats the later records that were "
        f"not lost. {_STAYS}",
    ),
    Rule.PARTIAL: (
        "the sink would write the offsets {range} of {where}, which are from before partitions were added, without all "
        "later records of the other partitions. That could set rows back to older values. To write all that the topic "
        "still has, use --to start.",
        "The sink skips the offsets {range} of {where}, and writes the later ones.",
    ),
    Rule.DELETED: (
        "the offsets {range} of {where} were deleted before the sink had written them.",
        "The sink skips the offsets {range} of {where}, and repeats nothing.",
    ),
}
_WARNINGS = {
    Rule.MOVED: "it was moved to offset {offset} of {where}.",
    Rule.SKIPPED: "it skips from offset {reached} of {where} to {offset}, since its group was moved.",
    Rule.RECREATED: "{topic} was created again. Records of the old one that it had not read are lost.",
    Rule.LOST: "the destination is new, or has lost its position in {where}. The sink goes on at {offset}.",
}

Requests = dict[TopicPartitionKey, Commit]


def explained(key: TopicPartitionKey, stop: Decision) -> tuple[str, str]:
    """Return the cause of a stop, and what the sink does once the stop is accepted."""
    first = stop.offset - stop.deleted if stop.rule in (Rule.FORKED, Rule.DRILL, Rule.TRUNCATED) else 0  # unwritten
    low, high = (first, stop.reached) if stop.rule is Rule.FORKED else sorted((stop.offset, stop.reached))
    skipped = f"the offsets {first} to {stop.offset - 1}" if first < stop.offset else "nothing"
    values = {"where": f"{key[0]}-{key[1]}", "range": f"{low} to {high - 1}", "reached": stop.reached}
    cause, effect = (text.format(offset=stop.offset, skipped=skipped, **values) for text in _TEXTS[stop.rule])
    return cause, effect


def _may_lack_records(facts: Facts, before: Checkpoint) -> bool:
    if before.position is None or (later := facts.log.ancestry.after(before.position.path[-1][0])) is None:
        return before.topic_id != facts.own.topic_id
    return not all(each.is_lossless for each in later)


def warnings(facts: Facts, decision: Decision) -> Iterator[str]:
    """Yield what an operator must know about a sink that continues."""
    # Complexity: a flat table of conditions and messages.
    (_, own, log, commit, stored), is_stored = facts, facts.traits.strategy is Strategy.STORED_CHECKPOINT
    where, rule, offset, before = f"{own.topic}-{own.partition}", decision.rule, decision.offset, commit.checkpoint
    move = f"ottla connect resolve {own.owner} --to {own.topic}:{own.partition}:"
    refill = f"ottla connect resolve {own.owner} --to start -t {own.topic}"
    if rule in STOPS:
        yield "it continues, although " + " ".join(explained((own.topic, own.partition), decision))
    elif rule in _WARNINGS:
        yield _WARNINGS[rule].format(where=where, topic=own.topic, offset=offset, reached=decision.reached)
    elif stored is not None and stored.output_end is not None and stored.offset > log.start:
        problem = f"its last file of {where} is missing, and the others end at offset {stored.output_end}."
        yield f"{problem} Unless it was merged or moved on purpose, run: {move}{max(stored.output_end, log.start)}"
    elif rule is Rule.CHECKPOINT and commit.is_seek and commit.offset != offset:
        yield f"the destination has {where} up to offset {offset}. To repeat records, run: {move}{commit.offset}"
    elif rule is Rule.CHECKPOINT and offset < (commit.written or 0) and stored is not None and stored.destination:
        yield f"the destination has lost the offsets from {offset} of {where} on, so they are written again."
    elif rule is Rule.CHECKPOINT and commit.written is None and offset > decision.reached + 1:
        yield f"it continues at offset {offset} of {where}. If files are missing, run: {move}{decision.reached}"
    elif before is not None and before.destination != own.destination and offset > log.start:
        yield f"its settings have changed. Only if they name a new destination, write all records again: {refill}"
    elif not is_stored and (before := stored or before) and _may_lack_records(facts, before):
        yield f"{own.topic} was created again, restored or promoted. The destination may have records that it lacks."
    if is_stored and rule is Rule.GROUP and commit.is_seek and offset > log.start:
        yield f"the destination has no checkpoint of {own.topic}, so it begins at the offsets of its group."
    if stored is not None and stored.owner not in ("", own.owner) and is_stored:
        yield f"it continues {own.topic} where the sink {stored.owner} has left it. Do not run both."
    elif stored is not None and stored.destination and rule is Rule.NEW and stored.topic_id == own.topic_id:
        yield f"it sends {own.topic} again, with the record ids that the sink {stored.owner} has used."
    if rule is Rule.NEW and own.slot:
        yield f"another sink has written {own.topic} to the destination. This one writes it from its beginning."
    if rule in (Rule.NEW, Rule.RECREATED) and offset == log.start > 0:
        yield (
            f"it begins to read {own.topic}, whose first records were deleted. If it has a captured table, the first "
            "snapshot is gone, and rows that were not written since are missing. Let its source copy the table again."
        )


async def group_commits(client: Client, name: str, only: Collection[str] = ()) -> Requests:
    """Return a sink's commits in all topics, or in each partition of some. Stops count records deleted since."""
    group = await group_if_any(client.admin, f"connect-{name}")
    topics = sorted(only or {each.topic for each in (group.partitions if group else ())})
    logs = {topic: (await client.admin.describe_topic(topic)).partitions for topic in topics}
    stored = await commits_of(client.cluster, f"connect-{name}", {topic: len(logs[topic]) for topic in topics})
    found = {(topic, number): Commit() for topic in only for number in range(len(logs[topic]))}
    found |= {key: Commit.of(*commit) for key, commit in sorted(stored.items())}
    for (topic, number), commit in found.items():
        if commit.stop is not None:
            found[topic, number] = replace(commit, stop=commit.stop.not_before(logs[topic][number].start_offset or 0))
    return found


def accepting(commits: Requests) -> Requests:
    """Return the commits that accept the stops among ``commits``."""
    return {key: replace(it, stop=replace(it.stop, is_accepted=True)) for key, it in commits.items() if it.stop}


def moving(commit: Commit | None, offset: int, topic_id: str) -> Commit:
    """Return the commit that makes a sink begin at ``offset``, whatever its destination has."""
    before = commit or Commit()
    return Commit(offset, partitions=before.partitions, checkpoint=before.checkpoint, move=topic_id)


def explained_move(key: TopicPartitionKey, commit: Commit | None, offset: int) -> str:
    """Return what a sink repeats or skips if it is moved to ``offset``."""
    before = commit or Commit()
    reached = before.checkpoint.offset if before.move and before.checkpoint else before.offset or 0
    reached = before.stop.reached if before.stop and before.stop.rule is not Rule.PARTIAL else reached
    begins = f"it begins at offset {offset} of {key[0]}-{key[1]}"
    if before.is_seek:
        return f"{begins}. It skips earlier records that the destination lacks, and repeats later ones that it has."
    if offset < reached:
        return f"{begins}, and repeats the offsets {offset} to {reached - 1}, unless it has skipped them."
    return f"{begins}, and skips " + (f"the offsets {reached} to {offset - 1}." if offset > reached else "nothing.")


async def adopting(client: Client, name: str, topics: Collection[str]) -> Requests:
    """Return the commits that make a sink take the position in its destination for its own."""
    commits = await group_commits(client, name, topics)
    ids = {topic: await current_topic_id(client.cluster, topic) for topic in dict(commits.keys())}
    return {key: replace(commit, stop=None, adopt=ids[key[0]]) for key, commit in commits.items()}


async def until_stopped(client: Client, name: str, *, is_stopping: bool) -> None:
    """Wait until a sink's group has no members. Raises OttlaError if the sink keeps running."""
    for _ in range(int((STOPPING_S if is_stopping else KILLED_S) / PAUSE_S)):
        if (group := await group_if_any(client.admin, f"connect-{name}")) is None or not group.members:
            return
        await asyncio.sleep(PAUSE_S)
    hint = "Stop it, and try again. In workers the command does that, given --group and write on their config topic."
    raise OttlaError(f"{name} still runs.", hint=hint)


async def request(client: Client, name: str, requests: Requests) -> None:
    """Store requests for the next start of a stopped sink."""
    await set_commits(client.cluster, f"connect-{name}", {key: it.encoded() for key, it in requests.items()})
