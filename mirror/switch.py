"""`ottla mirror switch`: the standby and the primary exchange their roles, and nothing is lost.

The command leaves a request in the mirror's state. The process has a login at both clusters, and takes these steps:

1. Take a cut, and check that everything is copied, and that the copy can run in the other direction.
2. Drain the primary: programs finish their transactions and jobs, and commit.
3. Fence it, abort the transactions that are still open, and take the last cut.
4. Depose it. This compare-and-set in the primary's metadata decides the switch.
5. Promote this cluster. pair.py then makes the old primary its standby.

Before step 4, a failure, a timeout, a new process or `--cancel` lifts the fence. After it, any process does step 5.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from functools import partial

from msgspec.structs import replace

from ottla.backup.nodes import Nodes
from ottla.client.client import Client
from ottla.client.errors import OttlaError
from ottla.protocol.mirror_state import MirrorState, Switch
from ottla.protocol.sites import SWITCH_S_MAX, DescribeSiteRequest, Site, SiteDescribed

from . import promotion
from .destination import Destination, StateStore, partitions_of
from .promotion import NotReady
from .roles import RoleFollower, as_successor, cached, deposed_by, read_site, store_site
from .stored import OwnedState, Replaced
from .transactions import abort_transactions, has_transactions

log = logging.getLogger("ottla.mirror")

DRAIN_S_MIN, DRAIN_S_MAX = 2.0, 5.0
"""The SDK notices a switch within a second. Open transactions extend the drain."""
CAUGHT_UP_S = 5.0
"""If the first cut takes longer, another one copies what has arrived meanwhile, before writes are stopped."""
REQUEST_MS = 30_000
"""A request that its command has not renewed for this long is not begun, since nobody expects it any more."""
REVERSAL_S = 30.0
POLL_S = 0.1
AT_PRIMARY = "If the primary refuses writes, run there: ottla mirror switch --cancel"


async def lift_fence(primary: Client, site: Site) -> None:
    """Cancel the switch that ``site`` shows. Raises OttlaError if it has changed, as when the switch was decided."""
    await store_site(primary, site.without_switch)


# --- the command ------------------------------------------------------------------------------------------------------


async def request(destination: Destination, store: StateStore) -> MirrorState:
    """Have the process switch, after it has settled an earlier switch. Raises NotReady if there was none."""
    clock = destination.clock

    def renewed(state: MirrorState) -> MirrorState:
        return replace(state, switch=state.switch and replace(state.switch, requested_ms=clock.now_ms()))

    async def renew() -> None:
        if (switch := store.state.switch) is not None and clock.now_ms() - switch.requested_ms > REQUEST_MS / 3:
            await store.update(renewed)

    if store.state.switch is not None and store.state.switch.is_begun:
        await _outcome(destination, store)
    await store.update(lambda s: s if s.ended_ms else renewed(replace(s, switch=s.switch or Switch(), refusal="")))
    try:
        state = await _outcome(destination, store, renew)
    except BaseException:
        await store.update(lambda s: s if s.switch and s.switch.is_begun else replace(s, switch=None))
        raise
    if not state.ended_ms or state.refusal:
        raise NotReady(f"the roles are unchanged: {state.refusal or 'the switch was cancelled.'}")
    return state


async def cancel(destination: Destination, store: StateStore) -> None:
    """Cancel a switch from its standby. Raises NotReady if it is decided, or if the process does not respond."""
    await store.update(_cancelled)
    if (await _outcome(destination, store)).ended_ms:
        hint = "To go back, run at the other cluster: ottla mirror switch"
        raise NotReady("the switch was decided already, so this cluster is the primary.", hint=hint)


def _cancelled(state: MirrorState) -> MirrorState:
    """Return the state with its switch withdrawn. One that has begun stays until the process knows its outcome."""
    switch = state.switch
    return replace(state, switch=replace(switch, is_cancelled=True) if switch and switch.is_begun else None)


async def _outcome(
    destination: Destination, store: StateStore, on_poll: Callable[[], Awaitable[None]] | None = None
) -> MirrorState:
    try:
        what = "the switch is not finished"
        return await promotion.await_process(destination, store, lambda state: state.switch is None, what, on_poll)
    except NotReady as error:
        if store.state.switch is not None and store.state.switch.is_begun:
            error.hint = f"{error.hint}. {AT_PRIMARY}"
        raise


async def await_state(store: StateStore, is_done: Callable[[MirrorState], bool], timeout_s: float) -> bool:
    """Wait for the process to store a state for which ``is_done``, and return whether it has."""
    until_s = (loop := asyncio.get_running_loop()).time() + timeout_s
    while not is_done(await store.refresh()):
        if loop.time() > until_s:
            return False
        await asyncio.sleep(2 * POLL_S)
    return True


# --- the process ------------------------------------------------------------------------------------------------------


class Switcher:
    """Executes the switches of one mirror. Methods raise OttlaError.

    ``copy_all`` copies the source's settings and takes a cut. ``check_reversal`` raises if the old primary could not
    copy this cluster.
    """

    def __init__(
        self,
        destination: Destination,
        source: Client,
        stored: OwnedState,
        roles: RoleFollower,
        copy_all: Callable[[], Awaitable[None]],
        check_reversal: Callable[[], Awaitable[object]],
    ) -> None:
        self._destination = destination
        self._source = source
        self._nodes = Nodes(source)
        self._stored = stored
        self._roles = roles
        self._copy_all = copy_all
        self._check_reversal = check_reversal
        self._clock = destination.clock
        self._aborted: list[str] = []

    async def step(self) -> bool:
        """Execute a requested switch, or settle an interrupted one. Returns whether there was any."""
        switch, there = self._stored.state.switch, self._roles.there
        is_ours = there is not None and there.switch_to == self._destination.cluster_id
        if switch is None and not is_ours and not self._roles.granted_term:
            return False
        problem = "the switch was cancelled or interrupted."
        if switch is not None and not switch.is_begun:
            try:
                await self._check()
                async with asyncio.timeout(SWITCH_S_MAX):
                    await self._depose_source()
            except Replaced:
                raise
            except OttlaError as error:
                problem = str(error)
            except TimeoutError:
                problem = f"the last records were not copied within {SWITCH_S_MAX:.0f} s. {self._stored.state.problem}"
        await self._settle(problem)
        return True

    async def _check(self) -> None:
        await self._check_reversal()
        began_s = self._clock.monotonic()
        await self._destination.retrying(self._copy_checked)
        if self._clock.monotonic() - began_s > CAUGHT_UP_S:
            await self._destination.retrying(self._copy_checked)

    async def _copy_checked(self) -> None:
        await self._copy_all()
        state = await self._stored.update()
        if found := promotion.incomplete(state, promotion.mirrored_topics(self._destination, state), None):
            raise NotReady("\n  ".join(("this cluster lacks something.", *found)))

    def _begun(self, state: MirrorState) -> MirrorState:
        switch = state.switch
        if switch is None or switch.is_cancelled or state.promotion is not None or state.promoted:
            raise NotReady("the switch was cancelled.")
        if not switch.is_begun and self._clock.now_ms() - switch.requested_ms > REQUEST_MS:
            raise NotReady("the command had ended before the switch could begin.")
        return replace(state, switch=replace(switch, is_begun=True), aborted=tuple(self._aborted))

    async def _depose_source(self) -> None:
        site, self._aborted = await read_site(self._source), []
        if site.role != "primary" or site.switch_to not in ("", self._destination.cluster_id):
            raise NotReady("the source is not the primary, or is switching to another standby cluster.")
        await self._stored.update(self._begun)
        log.info("Switching: the source finishes its transactions and jobs.")
        site = await store_site(self._source, replace(site, switch="draining", switch_to=self._destination.cluster_id))
        until_s = self._clock.monotonic() + DRAIN_S_MAX
        await asyncio.sleep(DRAIN_S_MIN)
        while self._clock.monotonic() < until_s and await has_transactions(self._source):  # noqa: ASYNC110
            await asyncio.sleep(POLL_S)
        site = await store_site(self._source, replace(site, switch="fenced"))
        for step in (self._require_final_ends, self._copy_checked):
            await self._destination.retrying(step)
        await self._stored.update(self._begun)
        await store_site(self._source, deposed_by(site, cached(self._destination.client), site.term + 1))

    async def _require_final_ends(self) -> None:
        """Raise a retriable error unless the high watermarks of the fenced source can rise no further."""
        await self._stored.update(self._begun)
        await self._nodes.refresh()
        await self._nodes.send_to_all(DescribeSiteRequest(), SiteDescribed)
        self._aborted += await abort_transactions(self._source)
        if await has_transactions(self._source):
            raise OttlaError("a transaction of the source is still ending.", retriable=True)
        copied = (topic for topic in self._nodes.topics.values() if topic.name in self._stored.state.topics)
        logs = await self._nodes.describe_logs([each for topic in copied for each in partitions_of(topic)])
        if any(each.end < each.log_end for each in logs.values()):
            raise OttlaError("the source has not replicated its last records.", retriable=True)

    async def _settle(self, problem: str) -> None:
        """Promote this cluster if the source is deposed, and otherwise lift the source's fence."""
        there = self._roles.there = await read_site(self._source)
        if term := self._roles.granted_term:
            await self._promote(term)
            return
        if there is not None and there.switch_to == self._destination.cluster_id:
            await self._stored.refresh()  # the switch may be that of a newer process
            await lift_fence(self._source, there)
        log.warning("The roles are unchanged: %s", problem)
        await self._stored.update(partial(replace, switch=None, refusal=problem))

    async def _promote(self, term: int) -> None:
        destination, here = self._destination, self._roles.here
        state = await (store := StateStore(destination, self._stored.state.name)).refresh()
        if not state.ended_ms:
            await destination.refresh()
            topics = tuple(promotion.mirrored_topics(destination, state))
            await promotion.begin(destination, store, topics, None, is_forced=False, term=term)
            await promotion.finish(destination, store)
        elif here is not None:  # `promote --force` was quicker
            await store_site(destination.client, as_successor(here, term, state.whole_ms, is_forced=False))
        log.info("Switched: this cluster is the primary of term %d.", term)
