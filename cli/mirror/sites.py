"""`ottla mirror switch`, `failover`, `drill` and `resend`: their checks, prompts and reports. All raise OttlaError."""

from collections.abc import Callable
from contextlib import AsyncExitStack
from typing import NamedTuple

from msgspec.structs import replace

from ottla.client.administration.permissions import check_permission
from ottla.client.client import Client
from ottla.client.errors import OttlaError
from ottla.client.reports.mirrors import SILENT_S, mirror_names, undeposed
from ottla.common.command_errors import NotFound, UsageProblem, incomplete
from ottla.common.messages import counted, eprint, show_duration, some_of
from ottla.mirror import drill as drills, promotion, switch as switches
from ottla.mirror.destination import Destination, StateStore
from ottla.mirror.promotion import NotReady
from ottla.mirror.resend import Resend
from ottla.mirror.roles import as_standby, cached, read_site, store_site
from ottla.protocol.mirror_state import MirrorState
from ottla.protocol.sites import NO_SITE, Site

from ..options import confirm
from .promotions import opened, report_promotion
from .show import notices_text

DEPOSE_S = 2.0
"""How long a failover waits to hear that a primary which still runs is deposed."""
AT_STANDBY = "Give this command at the standby cluster: --servers HOST:PORT"


class _Standby(NamedTuple):
    """The cluster at which a command is given. A mirror of an earlier release has stored no role, so it is derived."""

    destination: Destination
    store: StateStore
    site: Site
    is_derived: bool

    @property
    def topics(self) -> tuple[str, ...]:
        return promotion.chosen_topics(self.destination, self.store.state, None)

    async def store_role(self) -> None:
        if self.is_derived:
            await store_site(self.destination.client, self.site)


async def _site(client: Client) -> Site:
    await check_permission(client.cluster, "cluster-action", "cluster", "*")
    return await read_site(client)


async def _standby(client: Client, name: str | None) -> _Standby:
    site = await _site(client)
    if (site.standbys and not site.peer_id) or not await mirror_names(client, current=True):
        raise wrong_role(site) if site.version else NotFound("this cluster has no mirror.", hint=AT_STANDBY)
    destination, store = await opened(client, name or site.mirror or None)
    state = store.state
    if not state.is_from_ottla or state.is_partial or site.peer_id not in ("", state.source_id):
        problem = f"the mirror {state.name} does not copy all of an Ottla cluster, so this is no standby cluster."
        raise UsageProblem(problem, hint="To make its topics writable: ottla mirror promote")
    if site.peer_id:
        return _Standby(destination, store, site, is_derived=False)
    derived = as_standby(site, state, state.source_site or NO_SITE)
    if state.ended_ms:
        derived = replace(derived, role="primary", is_provisional=True)
    return _Standby(destination, store, derived, is_derived=True)


def wrong_role(site: Site) -> NotReady:
    """Return the refusal of a command that needs another role."""
    hints = {
        "primary": "It is the primary already. A switch, failover or drill is for the standby cluster.",
        "drill": "End it first: ottla mirror drill --end",
        "deposed": "ottla mirror run makes it a standby cluster. If the primary is lost: ottla mirror failover --force",
        "standby": "Copy its promoted topics again first: ottla mirror resync --promoted",
    }
    if site.is_provisional:
        hints["primary"] = "To depose its source: ottla mirror failover. After a drill: ottla mirror resync --promoted"
    return NotReady(f"nothing changed, because of this cluster's role: {site.summary}.", hint=hints[site.role])


def _require_ready(standby: _Standby) -> None:
    state = standby.store.state
    if standby.site.role != "standby" or state.promoted or state.drill is not None:
        raise wrong_role(standby.site if state.drill is None else replace(standby.site, role="drill"))
    if state.promotion is not None:
        raise NotReady("a promotion has begun.", hint="See: ottla mirror show")
    if state.cut is None:
        raise NotReady("the mirror has no cut yet.", hint="See: ottla mirror show")


async def _finish(standby: _Standby) -> None:
    report_promotion(await promotion.finish(standby.destination, standby.store), standby.destination.clock.now_ms())


def _notes(state: MirrorState) -> list[str]:
    return notices_text(state.notices).splitlines()


# --- switch -----------------------------------------------------------------------------------------------------------


async def switch(client: Client, name: str | None, *, yes: bool) -> None:
    """Make this standby the primary, and the primary its standby, without a loss."""
    destination, store, site, _ = standby = await _standby(client, name)
    state, deleted = store.state, sorted(promotion.deleted_topics(store.state))
    if site.is_successor and state.promotion is None:
        eprint(f"This cluster is the primary already, in term {site.term}. Nothing changed.")
        return
    if state.switch is None or not state.switch.is_begun:
        _require_ready(standby)
        question = f"Stop writes at {site.peer} for a few seconds, and make this cluster the primary?"
        confirm(question, yes, _notes(state))
        await standby.store_role()
    if state.promotion is not None and destination.clock.now_ms() - state.seen_ms > SILENT_S * 1000 / 2:
        await _finish(standby)
    else:
        state = await switches.request(destination, store)
    if not (site := await _site(client)).is_successor:
        raise wrong_role(site)
    lost = "A failover has overtaken the switch." if site.failover_term == site.term else "Nothing was lost."
    eprint(f"This cluster is the primary now, in term {site.term}. {lost}")
    if deleted:
        eprint(f"The old primary had deleted these topics, but this cluster still has them: {', '.join(deleted)}.")
    if state.aborted:
        eprint(f"These transactions did not end in time, and were aborted: {some_of(state.aborted)}.")
    if not await switches.await_state(
        store, lambda it: (it.source_site or NO_SITE).role == "standby", switches.REVERSAL_S
    ):
        hint = f"See the log of ottla mirror run, and: ottla mirror show --servers {','.join(site.peer_servers)}"
        raise incomplete("the old primary refuses writers, but is not the standby cluster yet.", hint)
    eprint(
        "The old primary is its standby cluster. SDK programs follow. "
        "Give Kafka and HTTP clients this cluster's addresses."
    )


async def cancel_switch(client: Client, name: str | None) -> None:
    """Cancel a switch that is not decided yet, at either of its clusters."""
    site = await _site(client)
    if site.switch:
        await switches.lift_fence(client, site)
    elif site.role == "deposed":
        raise wrong_role(site)
    elif site.role == "standby" and (standby := await _standby(client, name)).store.state.switch is not None:
        await switches.cancel(standby.destination, standby.store)
    else:
        eprint(f"No switch is in progress. This cluster's role: {site.summary}.")
        return
    eprint("The switch is cancelled. The primary takes writes.")


# --- failover ---------------------------------------------------------------------------------------------------------


async def failover(client: Client, name: str | None, *, force: bool, yes: bool) -> None:
    """Make this standby the primary at its last cut. ``force`` also accepts a cluster that is no complete standby."""
    if force and (site := await _site(client)).role == "deposed":
        await promotion.ensure_state(Destination(client), site)
    destination, store, site, _ = standby = await _standby(client, name)
    state = store.state
    has_rival = force and state.is_source_writable and (state.source_site or NO_SITE).term >= site.term
    if site.role == "primary" and not site.is_provisional and state.promotion is None and not has_rival:
        eprint(f"This cluster is the primary already, in term {site.term}. Nothing changed.")
        return
    if not force and not (state.promotion and state.promotion.term):
        _check_failover(site, state)
    if state.drill is not None and state.promotion is None:
        await _check_drill_end(standby)
    question = f"Make this cluster the primary, and depose {site.peer}?"
    confirm(question, yes, [*_notes(state), *_losses(state, destination.clock.now_ms())])
    await standby.store_role()
    term = max(site.term + 1, (state.source_site or NO_SITE).term + 1)
    if state.promotion is not None and state.promotion.term:
        term = state.promotion.term
    await _promote_to(standby, term, force=force)


def _check_failover(site: Site, state: MirrorState) -> None:
    hint, source = (
        "To make it the primary with what it has: ottla mirror failover --force",
        state.source_site or NO_SITE,
    )
    if site.role == "deposed":
        raise wrong_role(site)
    if state.cut is None and not state.ended_ms:
        raise NotReady("nothing changed, because this cluster has no complete copy yet.", hint=hint)
    if state.promoted and not state.ended_ms:
        problem = f"nothing changed, because {some_of(sorted(state.promoted))} left the mirror before its last cut."
        raise NotReady(problem, hint=hint)
    if source.role != "primary" and state.switch is None and not state.ended_ms:
        raise NotReady(f"nothing changed, because of the source's role: {source.summary}.", hint=hint)
    promotion.check_promoted(state, None)


def _losses(state: MirrorState, now_ms: int) -> list[str]:
    if (cut := state.cut if state.drill is None else state.drill.cut) is None:
        return ["The other cluster's records that this one lacks are moved to topics named removed.* there."]
    lines = [f"The last cut is {show_duration((now_ms - cut.time_ms) / 1000)} old. Later records will be missing here."]
    if state.drill is not None:
        lines.append("The drill ends first, and what it has created is removed.")
    return [*lines, "If the primary still works, ottla mirror switch loses nothing."]


async def _promote_to(standby: _Standby, term: int, *, force: bool) -> None:
    destination, store = standby.destination, standby.store
    lacking, results = list[str](), []
    if store.state.drill is not None:
        await promotion.finish(destination, store)
        ended = await drills.DrillEnd(destination, store, saves=True).run()
        _report_drill(ended)
        lacking = ended.lacking
    # A second round follows if the first has only finished a promotion without a term.
    while store.state.promotion is not None or (await _site(destination.client)).term < term:
        await destination.refresh()
        await promotion.begin(destination, store, standby.topics, None, is_forced=True, term=term, skips_checks=force)
        results.append(await promotion.finish(destination, store))
    try:
        for result in results:
            report_promotion(result, destination.clock.now_ms())
    finally:
        await _report_role(standby)
    if lacking:
        hint = "Bring each back, with the drill's records: ottla topic undelete TOPIC"
        raise incomplete(f"the drill has deleted or grown {some_of(lacking)}, which this cluster now lacks.", hint)


async def _report_role(standby: _Standby) -> None:
    if not (site := await _site(standby.destination.client)).is_successor:
        raise wrong_role(site)
    eprint(f"This cluster is the primary now, in term {site.term}.")
    if await switches.await_state(standby.store, lambda state: not state.is_source_writable, DEPOSE_S):
        eprint("The old primary is deposed, and becomes the standby cluster.")
    else:
        notice = undeposed(standby.store.state)
        eprint(f"{notice.problem}\n  {notice.remedy}")
    eprint("Sinks that have written lost records stop, and name their remedy: ottla connect resolve")


# --- drill ------------------------------------------------------------------------------------------------------------


async def drill(client: Client, name: str | None, *, yes: bool) -> None:
    """Make this standby cluster writable as a failover would, without any effect on the primary."""
    destination, store, _, _ = standby = await _standby(client, name)
    if store.state.drill is None:
        _require_ready(standby)
        await promotion.require_no_readers(destination, standby.topics)
        question = "Begin a drill? Nothing is copied until it ends, and its end removes all that was written here."
        confirm(question, yes, _notes(store.state))
        await standby.store_role()
        await destination.refresh()
        await drills.begin(destination, store, standby.topics)
    elif store.state.promotion is None and promotion.fenced_topics(destination, store.state):
        raise NotReady("the end of a drill was interrupted.", hint="Finish it: ottla mirror drill --end")
    if store.state.drill is None:
        raise NotReady("a promotion has begun meanwhile.", hint="See: ottla mirror show")
    if store.state.promotion is not None:
        await _finish(standby)
    eprint("The drill runs, and the primary is untouched. To end it: ottla mirror drill --end")


async def end_drill(client: Client, name: str | None, *, yes: bool) -> None:
    """Remove all that a drill has created, and make this cluster the standby again."""
    destination, store, site, _ = standby = await _standby(client, name)
    if store.state.drill is None:
        if site.role != "standby":
            raise wrong_role(site)
        eprint("No drill runs. This is the standby cluster.")
        return
    created = await _check_drill_end(standby)
    facts = [f"These topics are deleted: {', '.join(created)}."] if created else []
    confirm("Remove all records, offsets, schemas and users of the drill?", yes, facts)
    await promotion.finish(destination, store)
    _report_drill(ended := await drills.DrillEnd(destination, store, saves=False).run())
    eprint("The drill has ended. This is the standby cluster again.")
    if ended.left:
        raise incomplete("not all that the drill has created was removed.", hint="Remove the rest by hand.")


async def _check_drill_end(standby: _Standby) -> list[str]:
    """Raise NotReady while programs of the drill still read. Returns the topics that it has created."""
    created = drills.created_topics(standby.destination, standby.store.state)
    await promotion.require_no_readers(standby.destination, {*created, *standby.store.state.promoted})
    return created


def _report_drill(ended: drills.Ended) -> None:
    for text, names in (
        ("Removed", ended.removed),
        ("Not removed", ended.left),
        ("The drill's records are in", ended.saved),
    ):
        if names:
            eprint(f"{text}: {', '.join(names)}.")


# --- resend -----------------------------------------------------------------------------------------------------------


async def resend(
    client: Client, names: list[str], to: str | None, connect: Callable[[str], Client], *, force: bool, yes: bool
) -> None:
    """Send the records of this cluster's ``removed.*`` topics to their topics at the primary."""
    await client.cluster.refresh_brokers()
    here = cached(client)
    async with AsyncExitStack() as stack:
        primary = client
        if to is not None or here.site.role != "primary":
            try:
                primary = await stack.enter_async_context(connect(to or ",".join(here.site.peer_servers)))
            except OttlaError as error:
                hint = (
                    "Name it with --to HOST:PORT. Use a login that both clusters accept, or run ottla login for each."
                )
                raise OttlaError(f"at the primary: {error.args[0]}", code=error.code, hint=hint) from error
        if (there := cached(primary)).site.role != "primary" or (here.site.role == "drill"):
            raise NotReady("records are sent only to a primary, and not during a drill.", hint="See: ottla status")
        plans = [Resend(client, name, primary, with_outdated=force) for name in sorted(set(names))]
        for plan in plans:
            await plan.plan()
        facts = [f"{plan.topic} lacks {counted(plan.counts.missing, 'record')} of {plan.saved}." for plan in plans]
        if any(plan.counts.missing for plan in plans):
            confirm(f"Append them in the cluster {there.cluster_id}?", yes, facts)
        for plan in plans:
            await plan.send()
            sent, present = counted(plan.counts.missing, "record"), plan.counts.present
            eprint(f"Sent {sent} to {plan.topic}." + (f" It had {present} already." if present else ""))
    if outdated := [f"{plan.counts.outdated} of {plan.saved}" for plan in plans if plan.counts.outdated]:
        hint = "Compare them with ottla consume. To append them after the newer ones, add --force."
        raise incomplete(f"records whose keys have newer records were not sent: {some_of(outdated)}.", hint)
