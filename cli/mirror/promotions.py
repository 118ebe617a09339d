"""Opens the mirror that a command promotes, and reports the result."""

from ottla.client.administration.permissions import check_permission
from ottla.client.client import Client
from ottla.client.reports.mirrors import mirror_names
from ottla.common.command_errors import NotFound, UsageProblem, incomplete
from ottla.common.messages import counted, each_of, eprint, show_duration, some_of
from ottla.mirror import promotion
from ottla.mirror.destination import Destination, StateStore

from .show import START, notices_text


async def opened(client: Client, name: str | None) -> tuple[Destination, StateStore]:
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


def report_promotion(result: promotion.Promoted | None, now_ms: int) -> None:
    """Print what a promotion has done. Raises OttlaError if it is incomplete."""
    if result is None:
        eprint("Another command has finished the promotion.")
        return
    if not result.topics:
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
