"""A new quorum can begin only when the old one has lost its majority, and only for callers with the secret."""

import pytest
from aiohttp import ClientSession, web
from msgspec.structs import replace

from ottla.raft.membership.unsafe_recovery import (
    RECOVERY_PATH,
    BeginRecovery,
    RecoveryHandler,
    RecoveryRefused,
    Survivor,
    SurvivorUnreachable,
    query_survivor,
    recovery_error,
)
from ottla.raft.peers.identity import Generation
from tests.raft.membership.survivors import node
from tests.simulation.crashing_storage import SeededRandomSource


@pytest.mark.parametrize(
    ("others", "why"),
    [
        ([], None),
        ([node(4, votes=False), node(5, votes=False)], None),
        ([node(3)], "a majority of the voters answers: n2, n3"),
        ([node(4, votes=False, leader=1)], "the quorum has a leader: n4 follows n1"),
        # the newest voters are 2, 4 and 5, of which 2 and 4 answer
        ([node(4, voters=(2, 4, 5))], "a majority of the voters answers: n2, n4"),
        ([replace(node(3, leader=3), generation=Generation(1, "aa"))], "n3 follows a newer quorum"),
    ],
)
def test_a_new_quorum_needs_a_lost_majority(others: list[Survivor], why: str | None) -> None:
    found = recovery_error(node(2), others)
    assert found is None if why is None else found is not None and found.startswith(why)


def test_an_old_leader_does_not_hinder_a_second_recovery() -> None:
    recovered = replace(node(2, voters=(2, 4, 5)), generation=Generation(1, "aa"))
    assert recovery_error(recovered, [node(1, leader=1), node(3, leader=1)]) is None


def test_the_leader_of_a_second_cluster_does_not_hinder_a_recovery() -> None:
    assert recovery_error(node(2), [replace(node(1, leader=1), cluster_id="second")]) is None


async def test_only_the_secret_and_a_fresh_challenge_begin_a_quorum() -> None:
    begun: list[BeginRecovery] = []

    async def look(challenge: str) -> Survivor:
        return replace(node(2), challenge=challenge)

    async def begin(policy: BeginRecovery) -> Survivor:
        begun.append(policy)
        if policy.cluster_id != "c":
            raise RecoveryRefused("another cluster")
        return node(2)

    handler, rng = RecoveryHandler(b"s", SeededRandomSource(1)), SeededRandomSource(2)
    app = web.Application()
    app.router.add_post(RECOVERY_PATH, handler.handle)
    runner = web.AppRunner(app, shutdown_timeout=0.1)
    await runner.setup()
    try:
        await web.TCPSite(runner, "127.0.0.1", 0).start()
        url = f"http://127.0.0.1:{runner.addresses[0][1]}"
        async with ClientSession() as session:
            with pytest.raises(SurvivorUnreachable, match="not in a cluster yet"):
                await query_survivor(session, url, b"s", rng)
            handler.look, handler.begin = look, begin
            for wrong in (None, b"other"):
                with pytest.raises(SurvivorUnreachable, match="secret"):
                    await query_survivor(session, url, wrong, rng, BeginRecovery("", "c"))
            found = await query_survivor(session, url, b"s", rng)
            with pytest.raises(RecoveryRefused, match="another cluster"):
                await query_survivor(session, url, b"s", rng, BeginRecovery(found.challenge, "d"))
            with pytest.raises(RecoveryRefused, match="since your query"):
                await query_survivor(session, url, b"s", rng, BeginRecovery(found.challenge, "c"))
            assert len(begun) == 1
            found = await query_survivor(session, url, b"s", rng)
            await query_survivor(session, url, b"s", rng, BeginRecovery(found.challenge, "c"))
            assert len(begun) == 2
            for body in (b"", b"{}", b"[1]", b"\xff", b'{"nonce": 1}'):
                async with session.post(url + RECOVERY_PATH, data=body) as response:
                    assert response.status == 403
    finally:
        await runner.cleanup()
