"""`ottla mirror promote`, `resync` and `return`: the confirmation prompts, and the reports of the results."""

from contextlib import closing
from pathlib import Path

from ottla.client.administration.permissions import check_permission
from ottla.client.client import Client
from ottla.client.mirrors import mirror_names
from ottla.common.command_errors import NotFound, UsageProblem, incomplete
from ottla.common.messages import counted, each_of, eprint, show_duration, some_of
from ottla.mirror import promotion
from ottla.mirror.destination import Destination, StateStore
from ottla.mirror.settings import read_settings
from ottla.mirror.source import SourceCluster
from ottla.mirror.way_back import WayBack
from ottla.protocol.mirror_state import MirrorState
from ottla.protocol.topic_patterns import matching

from ..options import confirm
from .show import START, notices_text


async def _opened(client: Client, name: str | None) -> tuple[Destination, StateStore]:
    """Return this cluster as a Destination, and the mirror's state. ``name`` may be None if only one mirror exists."""
    await check_permission(client.cluster, "cluster-action", "cluster", "*")
    names = await mirror_names(client, current=True)
    if not names or (name is not None and name not in names):
        raise NotFound(f"there is no mirror {name}." if names else "this cluster has no mirror.", hint=START)
    if name is None and len(names) > 1:
        raise UsageProblem(f"this cluster has the mirrors {some_of(names)}.", hint="Choose one: --name NAME")
    destination = Destination(client)
    await destination.refresh()
    store = StateStore(destination, name or names[0])
    await store.refresh()
    return destination, store


# --- promote ----------------------------------------------------------------------------------------------------------


async def promote(client: Client, name: str | None, pattern: str | None, *, is_forced: bool, yes: bool) -> None:
    """Stop mirroring topics and make them writable. An interrupted promotion is finished first. Raises OttlaError."""
    destination, store = await _opened(client, name)
    if (begun := store.state.promotion) is not None:
        kind = "forced" if begun.is_forced else "planned"
        confirm(f"The {kind} promotion of {some_of(begun.topics)} has begun. Finish it?", yes)
        _report(await promotion.finish(destination, store), destination.clock.now_ms())
        if pattern is None and not promotion.mirrored_topics(destination, store.state):
            return
    if not (topics := promotion.chosen_topics(destination, store.state, pattern)) and store.state.promoted:
        promotion.check_promoted(store.state, pattern)
        eprint("These topics are promoted already." if pattern else "All topics of the mirror are promoted already.")
        return
    if not topics:
        raise promotion.NotReady("the mirror has no topics.", hint="See: ottla mirror show")
    confirm(_question(store.state, topics, destination.clock.now_ms(), is_forced=is_forced), yes)
    if not is_forced:
        eprint("Checking that the source is quiet, and that everything is copied.")
        topics = await promotion.check(destination, store, pattern)
    await promotion.begin(destination, store, topics, pattern, is_forced=is_forced)
    _report(await promotion.finish(destination, store), destination.clock.now_ms())


def _question(state: MirrorState, topics: tuple[str, ...], now_ms: int, *, is_forced: bool) -> str:
    notes = [each for each in state.notices if is_forced or not each.blocks]
    question = f"Promote {counted(len(topics), 'topic')} ({some_of(topics)}), and stop copying from {state.source}?"
    if is_forced and state.cut is not None:
        age = show_duration((now_ms - state.cut.time_ms) / 1000)
        question = f"The last cut is {age} old. What the source has got since then will be missing. {question}"
    elif is_forced:
        question = f"There is no cut, so the topics may be incomplete, and no group is copied. {question}"
    return f"{notices_text(notes)}\n{question}" if notes else question


def _report(result: promotion.Promoted | None, now_ms: int) -> None:
    if result is None:
        eprint("Another command has finished the promotion.")
        return
    state, cut = result.state, result.state.cut
    progress = {} if cut is None else cut.groups | cut.queues
    groups = sum(any(each.topic in result.topics for each in positions) for positions in progress.values())
    eprint(f"Promoted {counted(len(result.topics), 'topic')} with {counted(groups, 'group')}. They take records now.")
    assert state.promotion is not None
    if state.promotion.is_forced and cut is not None:
        eprint(f"They are as the source had them {show_duration((now_ms - cut.time_ms) / 1000)} ago, at the last cut.")
        if not cut.is_exact:
            eprint("A transaction that was being committed at that moment may be here only in part.")
    if result.saved:
        eprint(f"The records after the cut were moved to {', '.join(result.saved)}.")
    if state.notices:
        eprint(notices_text(state.notices))
    if state.has_schemas and state.topics.keys() - set(result.topics):
        eprint("The schema registry takes no new schema until the last topic is promoted. Add them in the source.")
    if result.importing:
        others = some_of(result.importing)
        eprint(f"Add new schemas in the source until these mirrors are promoted too: {others}.")
    if result.groups.with_members:
        eprint(
            f"These groups have members here, and keep their offsets: {some_of(sorted(result.groups.with_members))}."
        )
    problems = [f"the group {group} was not written ({why})" for group, why in sorted(result.groups.refused.items())]
    if result.uncut:
        problems.append(f"{each_of(result.uncut)} is not at the cut, and has only what was copied")
    if problems:
        raise incomplete(f"the topics are promoted, but {'; '.join(problems)}.", hint="")


# --- resync -----------------------------------------------------------------------------------------------------------


async def resync(client: Client, name: str | None, pattern: str | None, *, with_promoted: bool, yes: bool) -> None:
    """Have the mirror make its stopped topics, and optionally promoted ones, equal to the source. Raises OttlaError."""
    destination, store = await _opened(client, name)
    state = store.state
    stopped = [name for name, topic in state.topics.items() if any(each.is_stopped for each in topic.partitions)]
    promoted = state.promoted - state.returns.keys() if with_promoted else frozenset()
    if not (topics := matching(pattern or ".*", {*stopped, *promoted})):
        more = "" if with_promoted or not state.promoted else " To mirror promoted topics again, add --promoted."
        eprint(f"No such topic has a stopped partition.{more}")
        return
    effect = " Promoted topics become read-only." if promoted.intersection(topics) else ""
    question = f"Records that {state.source} lacks are moved to topics named removed.*.{effect}"
    confirm(f"{question} Make {some_of(topics)} equal to the source?", yes)
    saved = await promotion.resync(destination, store, topics)
    eprint(
        f"The mirror copies {some_of(topics)} again."
        + (f" Removed records are in {', '.join(saved)}." if saved else "")
    )


# --- return -----------------------------------------------------------------------------------------------------------


async def go_back(
    client: Client,
    name: str | None,
    file: Path | None,
    to: str | None,
    pattern: str | None,
    *,
    appends: bool,
    yes: bool,
) -> None:
    """Copy the records written since the promotion, and group offsets, back to Apache Kafka. Raises OttlaError."""
    destination, store = await _opened(client, name or (None if file is None else read_settings(file, to).name))
    settings = read_settings(file, to or (store.state.source if file is None else None))
    if store.state.is_from_ottla:
        hint = "Let that cluster mirror this one: run ottla mirror run there, with --from naming this cluster."
        raise UsageProblem("the source is an Ottla cluster, which takes records at equal offsets.", hint=hint)
    with closing(SourceCluster(settings, client.cluster.rng)) as kafka:
        way_back = WayBack(destination, store, kafka)
        plan = await way_back.plan(pattern, appends=appends)
        if plan.topics:
            names = some_of(sorted(plan.topics))
            confirm(f"Make {names} read-only here, and send the records since the promotion to Kafka?", yes)
            sent = await way_back.execute(plan)
            eprint(
                f"Kafka has {counted(sent.records, 'more record')} in {counted(len(plan.topics), 'topic')}, and the "
                f"offsets of {counted(sent.groups, 'group')}. Start the clients there.\n"
                "Schemas, ACLs, users and configs that were changed here since the promotion were not sent.\n"
                "Offsets may be lower in Kafka, so first delete the state directories of Kafka Streams applications."
            )
            if sent.further:
                eprint(f"These groups were further in Kafka, and keep those offsets: {some_of(sent.further)}.")
            if sent.deleted:
                eprint(f"The offsets {some_of(sent.deleted)} were already deleted here, so Kafka lacks their records.")
            if plan.foreign:
                eprint(f"Groups that had read later records here skip the offsets {some_of(plan.foreign)} in Kafka.")
        elif not plan.staying:
            eprint("No promoted topic is left to send.")
    if plan.staying:
        hint = "Create them in Kafka with as many partitions, and run this command again."
        raise incomplete(f"these topics stay here, because Kafka lacks them: {some_of(plan.staying)}.", hint)
