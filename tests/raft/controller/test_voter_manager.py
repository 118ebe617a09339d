"""The controller checks the quorum's voters less often while nothing changes."""

from types import SimpleNamespace

from msgspec.structs import replace

from ottla.raft.controller.voter_manager import IDLE_AFTER_S, IDLE_POLL_S, VoterManager
from ottla.raft.controller.voter_planner import VoterPolicy, VoterStep
from ottla.raft.metadata.image import empty_image

PASS_S = 0.25


def test_calm_voters_are_checked_less_often_until_the_metadata_changes_or_a_step_is_due() -> None:
    voter_manager, looks, step = (
        VoterManager(SimpleNamespace(transfer_leadership=lambda: None), VoterPolicy()),
        [],
        VoterStep({}),
    )
    voter_manager._next = lambda image, sessions, levels, now: looks.append(now) or step
    image, now = empty_image(), 0.0

    def passes(seconds: float) -> int:
        """Return the number of checks in so many seconds."""
        nonlocal now
        looks.clear()
        for _ in range(int(seconds / PASS_S)):
            voter_manager.poll(image, None, None, now)
            now += PASS_S
        return len(looks)

    assert passes(IDLE_AFTER_S) == IDLE_AFTER_S / PASS_S
    assert passes(10 * IDLE_POLL_S + PASS_S) == 11
    image = replace(image, index=1)
    assert passes(PASS_S) == 1
    passes(10)
    step = VoterStep({}, transfers_leadership=True)
    passes(IDLE_POLL_S)
    assert passes(10) == 10 / PASS_S
