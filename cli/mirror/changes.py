"""`ottla mirror promote`, `resync` and `return`: the confirmation prompts, and the reports of the results."""

import asyncio
from collections.abc import Iterable
from contextlib import closing
from pathlib import Path

from ottla.client.client import Client
from ottla.common.command_errors import UsageProblem, incomplete
from ottla.common.messages import counted, eprint, show_duration, some_of
from ottla.mirror import promotion
from ottla.mirror.destination import Destination, StateStore, ancestors_of
from ottla.mirror.roles import read_site
from ottla.mirror.settings import read_settings
from ottla.mirror.source import SourceCluster
from ottla.mirror.switch import REVERSAL_S, await_state
from ottla.mirror.way_back import WayBack
from ottla.protocol.keys import is_indexed
from ottla.protocol.mirror_state import MirrorState
from ottla.protocol.sites import NO_SITE, Site
from ottla.protocol.topic_patterns import matching

from ..options import confirm
from . import sites
from .promotions import opened, report_promotion
from .show import notices_text

# --- promote ----------------------------------------------------------------------------------------------------------


async def promote(client: Client, name: str | None, pattern: str | None, *, is_forced: bool, yes: bool) -> None:
    """Stop mirroring topics and make them writable. An interrupted promotion is finished first. Raises OttlaError."""
    destination, store = await opened(client, name)
    site = await _site_of(client, store.state)
    _check_role(site, store.state, pattern)
    if (begun := store.state.promotion) is not None:
        kind = "forced" if begun.is_forced else "planned"
        confirm(f"The {kind} promotion of {some_of(begun.topics)} has begun. Finish it?", yes)
        report_promotion(await promotion.finish(destination, store), destination.clock.now_ms())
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
    term = site.term + 1 if site.has_successor and not is_forced else 0
    await promotion.begin(destination, store, topics, pattern, is_forced=is_forced, term=term)
    report_promotion(await promotion.finish(destination, store), destination.clock.now_ms())
    if site.role == "standby" and store.state.ended_ms and not term:
        eprint(
            "The source is not deposed, and running programs do not follow. For both, run: ottla mirror failover\n"
            "Next time, use ottla mirror switch for a planned change, and ottla mirror drill for a drill."
        )


async def _site_of(client: Client, state: MirrorState) -> Site:
    """Return the cluster's Site if this mirror decides its role, and otherwise the default."""
    site = await read_site(client)
    return site if site.peer_id == state.source_id else NO_SITE


def _check_role(site: Site, state: MirrorState, pattern: str | None) -> None:
    if state.drill is not None:
        hint = "If the primary is lost: ottla mirror failover. To end the drill: ottla mirror drill --end"
        raise promotion.NotReady("nothing changed, because a drill runs.", hint=hint)
    if site.role == "deposed":
        raise sites.wrong_role(site)
    if site.has_successor and pattern is not None:
        raise promotion.NotReady("a former primary is promoted only as a whole.", hint="Use: ottla mirror switch")


def _question(state: MirrorState, topics: tuple[str, ...], now_ms: int, *, is_forced: bool) -> str:
    notes = [each for each in state.notices if is_forced or not each.blocks]
    question = f"Promote {counted(len(topics), 'topic')} ({some_of(topics)}), and stop copying from {state.source}?"
    if is_forced and state.cut is not None:
        age = show_duration((now_ms - state.cut.time_ms) / 1000)
        question = f"The last cut is {age} old. What the source has got since then will be missing. {question}"
    elif is_forced:
        question = f"There is no cut, so the topics may be incomplete, and no group is copied. {question}"
    return f"{notices_text(notes)}\n{question}" if notes else question


# --- resync -----------------------------------------------------------------------------------------------------------


async def resync(client: Client, name: str | None, pattern: str | None, *, with_promoted: bool, yes: bool) -> None:
    """Have the mirror make its stopped topics, and optionally promoted ones, equal to the source. Raises OttlaError."""
    destination, store = await opened(client, name)
    site, state = await _site_of(client, store.state), store.state
    if with_promoted and state.drill is not None and pattern is None:
        await sites.end_drill(client, name, yes=yes)
        return
    if with_promoted and await _is_deposed(client, site, state):
        eprint("This cluster is deposed. It becomes the standby cluster by itself while ottla mirror run runs.")
        return
    stopped = [name for name, topic in state.topics.items() if any(each.is_stopped for each in topic.partitions)]
    promoted = state.promoted - state.returns.keys() if with_promoted else frozenset()
    if not (topics := matching(pattern or ".*", {*stopped, *promoted})):
        more = "" if with_promoted or not state.promoted else " To mirror promoted topics again, add --promoted."
        eprint(f"No such topic has a stopped partition.{more}")
        return
    await _resync(destination, store, site, topics, yes=yes)


async def _is_deposed(client: Client, site: Site, state: MirrorState) -> bool:
    """Return whether a promoted cluster has a successor by now. Raises NotReady if its role forbids a resync."""
    if site.is_successor:  # a promotion of the other cluster may be about to depose it
        await asyncio.sleep(sites.DEPOSE_S)
        site = await _site_of(client, state)
    if site.is_successor or state.drill is not None:
        hint = "To exchange the roles, run at the standby cluster: ottla mirror switch"
        raise promotion.NotReady(f"nothing changed, because of this cluster's role: {site.summary}.", hint=hint)
    return site.has_successor and (site.role == "deposed" or bool(state.promoted))


async def _resync(
    destination: Destination, store: StateStore, site: Site, topics: tuple[str, ...], *, yes: bool
) -> None:
    state = store.state
    promoted = state.promoted.intersection(topics)
    effect = " Promoted topics become read-only." if promoted else ""
    question = f"Records that {state.source} lacks are moved to topics named removed.*.{effect}"
    await promotion.require_no_readers(destination, topics)
    facts = [] if yes or not effect else [await _written_since(destination, promoted)]
    confirm(f"{question} Make {some_of(topics)} equal to the source?", yes, facts)
    if not yes:
        await promotion.require_no_readers(destination, topics)
    saved = await promotion.resync(destination, store, topics)
    eprint(
        f"The mirror copies {some_of(topics)} again."
        + (f" Removed records are in {', '.join(saved)}." if saved else "")
    )
    if indexed := [
        each for each in topics if each in destination.topics and is_indexed(destination.topics[each].configs)
    ]:
        eprint(
            f"Warning: in {some_of(indexed)}, the offsets of removed records may now belong to other records. Programs "
            "that have kept offsets for conditions must read their keys again. ETags are safe."
        )
    if effect and site.is_provisional and not store.state.promoted:  # so that a switch or a drill can follow at once
        await await_state(store, lambda state: state.cut is not None, REVERSAL_S)
    if effect and state.is_from_ottla:
        eprint("Topics and groups that only this cluster has stay. A drill that leaves nothing: ottla mirror drill")


async def _written_since(destination: Destination, names: Iterable[str]) -> str:
    targets = list(destination.partitions(name for name in names if name in destination.topics).values())
    origins = await ancestors_of(destination.client, {each.topic_id for each in targets})
    logs = (await destination.nodes.describe_logs(targets)).values()
    count = sum(it.end - origin.end(it.partition) for it in logs if (origin := origins[it.topic_id]) is not None)
    return f"This cluster has got {counted(count, 'record')} since the promotion."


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
    destination, store = await opened(client, name or (None if file is None else read_settings(file, to).name))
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
