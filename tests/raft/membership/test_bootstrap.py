"""Bootstrapping a cluster: the decision as a table, the identity on disk, and real nodes over HTTP."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import msgspec
import pytest
from aiohttp import ClientSession, web
from hypothesis import given, strategies as st
from msgspec.structs import replace

from ottla.broker.kafka.connection import WRONG_PORT_RESPONSE
from ottla.common.randomness import SystemRandomSource
from ottla.log.environment.storage import SystemStorage
from ottla.raft.consensus.voter_set import VoterEndpoint, VoterSet
from ottla.raft.membership import bootstrap
from ottla.raft.membership.bootstrap import PROOF_HEADER, BootstrapHandler, BootstrapRefused, BootstrapResult, form
from ottla.raft.membership.bootstrap_rules import (
    AdoptVoters,
    BootstrapDecision,
    BootstrapResponse,
    LocalState,
    Observe,
    Refuse,
    Wait,
    WriteVoters,
    decide_bootstrap,
    normalize_join,
)
from ottla.raft.membership.identity import (
    DirectoryIdentity,
    IdentityRefused,
    LockedDirectory,
    Voter,
    cluster_id_of,
    open_directory,
)
from ottla.raft.membership.joining import JOIN_PATH, JoinDelayed, JoinHandler, JoinRefused
from ottla.raft.peers.feature_levels import FULL_STOP, KNOWN, SupportedLevels

from ..cluster import CrashingStorage, PowerCut, SeededRandomSource
from .peers import JOIN, VOTERS, A, B, C, local, says_formed

ALONE = VOTERS[:1]
CLUSTER = cluster_id_of(VOTERS)


def says(name: str, join: tuple[str, ...] = JOIN, directory: str | None = None) -> BootstrapResponse:
    directory = directory or f"d{name}"
    return BootstrapResponse(node_nonce=f"n{name}", directory_id=directory, state="forming", join=join, levels=KNOWN)


NOT_YET = tuple(f"{address} (not a cluster yet)" for address in JOIN)
OTHERS = (Voter(1, "a", 1, "dx"), *VOTERS[1:])


@pytest.mark.parametrize(
    ("me", "answers", "decision"),
    [
        (local("a"), {}, Wait((A, B, C))),
        (local("a"), {A: says("a"), B: "", C: says("c")}, Wait((B,))),
        (local("a"), {A: says("a"), B: "no", C: says("c")}, Wait(("b:1 (no)",))),
        (local("a"), {A: says("a"), B: says("b"), C: says("c")}, WriteVoters(VOTERS, 1, KNOWN.newest)),
        (local("b"), {A: says("a"), B: says("b"), C: says("c")}, Wait(("a:1 (it decides)",))),
        (local("b"), {A: says_formed("a"), B: says("b"), C: ""}, AdoptVoters(VOTERS, 2)),
        (local("c"), {A: "", B: says_formed("b"), C: says("c")}, AdoptVoters(VOTERS, 3)),
        (local("a"), {A: says("a"), B: says_formed("b"), C: ""}, AdoptVoters(VOTERS, 1)),
        # This node was wiped or never listed, so it has no vote.
        (local("a", directory="new"), {A: says("a", directory="new"), B: says_formed("b")}, Observe(VOTERS)),
        (local("d"), {A: says_formed("a"), B: says_formed("b"), C: ""}, Observe(VOTERS)),
        (local("d", (A,)), {A: says_formed("a")}, Observe(VOTERS)),
        (local("d", ("a:1", "d:1")), {A: says_formed("a"), "d:1": says("d")}, Observe(VOTERS)),
        (LocalState("nd", "dd", ("a:1", "d:1"), "d:1"), {A: says_formed("a")}, Observe(VOTERS)),
        # The first node of a cluster that has grown has lost its disk.
        (local("a", directory="new"), {A: says("a", directory="new"), B: says_formed("b", ALONE)}, Observe(ALONE)),
        (local("d"), {A: says("a"), B: says("b"), C: says("c")}, Wait(NOT_YET)),
        (local("d", (A, B)), {A: says("a", (A, B)), B: says("b", (A, B))}, Wait(NOT_YET[:2])),
    ],
)
def test_decisions(me: LocalState, answers: dict[str, Any], decision: BootstrapDecision) -> None:
    assert decide_bootstrap(me, answers) == decision


@pytest.mark.parametrize(
    ("me", "answers", "code"),
    [
        (local("b"), {A: says_formed("a"), C: says_formed("c", OTHERS)}, "OTTLA-JOIN-MISMATCH"),
        (local("b"), {A: says_formed("a", cluster_id="forged")}, "OTTLA-JOIN-MISMATCH"),
        (local("a"), {A: says("a"), B: says("a")}, "OTTLA-JOIN-MISMATCH"),
        (local("a"), {A: says("a"), B: says("b", directory="da")}, "OTTLA-JOIN-MISMATCH"),
        (local("a", JOIN[:2]), {A: says("a", JOIN[:2]), B: says_formed("b")}, "OTTLA-JOIN-MISMATCH"),
    ],
)
def test_refusals(me: LocalState, answers: dict[str, Any], code: str) -> None:
    decision = decide_bootstrap(me, answers)
    assert isinstance(decision, Refuse)
    assert decision.code == code


def test_another_list_is_waited_for_and_named() -> None:
    decision = decide_bootstrap(local("a"), {A: says("a"), B: says("b", ("a:1", "b:1")), C: says("c")})
    assert decision == Wait(("b:1 (it was started with another list: a:1,b:1)",))


@given(st.sets(st.sampled_from("abc")), st.booleans(), st.sampled_from("abc"))
def test_only_the_first_ever_writes_and_only_when_all_have_spoken(up: set[str], same: bool, me: str) -> None:
    responses = {f"{name}:1": says(name, JOIN if same or name == "a" else (A,)) for name in up}
    decision = decide_bootstrap(local(me), responses)
    assert isinstance(decision, WriteVoters) == (up == {"a", "b", "c"} and same and me == "a")


@pytest.mark.parametrize(("newest", "level"), [((7, 7, 7), 7), ((7, 6, 7), 6), ((8, 7, 9), 7)])
def test_a_cluster_begins_at_the_highest_level_that_all_know(newest: tuple[int, ...], level: int) -> None:
    responses = {
        f"{name}:1": replace(says(name), levels=SupportedLevels(1, one))
        for name, one in zip("abc", newest, strict=True)
    }
    assert decide_bootstrap(local("a"), responses) == WriteVoters(VOTERS, 1, level)


def test_a_release_before_the_last_one_is_refused_with_the_remedy() -> None:
    for old in says("b"), says_formed("b"):
        refused = decide_bootstrap(local("a"), {A: says("a"), B: replace(old, levels=SupportedLevels(1, 5))})
        assert refused == Refuse("OTTLA-WRONG-LEVEL", f"the release at b:1 is too old to share a cluster. {FULL_STOP}")


def formed_at(level: int, cluster_id: str = "") -> BootstrapResponse:
    return replace(says_formed("a"), founded_level=level, cluster_id=cluster_id or cluster_id_of(VOTERS, level))


def test_the_others_begin_at_the_level_of_the_first() -> None:
    assert decide_bootstrap(local("b"), {A: formed_at(2), B: says("b")}) == AdoptVoters(VOTERS, 2, 2)
    assert decide_bootstrap(local("d", (A,)), {A: formed_at(2)}) == Observe(VOTERS, 2)
    refused = decide_bootstrap(local("b"), {A: formed_at(KNOWN.newest + 1), B: says("b")})
    assert isinstance(refused, Refuse)
    assert refused.code == "OTTLA-WRONG-LEVEL"
    assert "only level" in refused.message or "knows levels" in refused.message
    assert isinstance(decide_bootstrap(local("b"), {A: formed_at(2, CLUSTER), B: says("b")}), Refuse)


def test_lists_are_compared_in_one_form() -> None:
    assert normalize_join([" B:2 ", "a:10", "a:9", "b:2", "[::1]:7"]) == ("::1:7", "a:9", "a:10", "b:2")
    for bad in (["a"], ["a:"], [":1"], ["a:0"], ["a:70000"], ["a:x"], [f"h{i}:1" for i in range(8)]):
        with pytest.raises(ValueError):
            normalize_join(bad)


def test_a_cluster_id_names_its_voters() -> None:
    assert len(CLUSTER) == 22
    assert cluster_id_of(tuple(reversed(VOTERS))) == CLUSTER
    assert cluster_id_of(OTHERS) != CLUSTER
    assert not any(cluster_id_of((Voter(1, "h", i, "d"),)).startswith("-") for i in range(300))


# The identity on disk

HOME = Path("/data")


def test_an_identity_is_made_once_and_kept() -> None:
    storage = CrashingStorage()
    with open_directory(HOME, storage, SeededRandomSource(1)) as directory:
        first = directory.identity
        assert first.state == "forming"
        with (
            pytest.raises(IdentityRefused, match="OTTLA-DIRECTORY-LOCKED"),
            open_directory(HOME, storage, SeededRandomSource(2)),
        ):
            pass
    with open_directory(HOME, storage.crash(1), SeededRandomSource(3)) as directory:
        assert directory.identity == first


def test_saving_is_all_or_nothing_at_every_cut() -> None:
    for cut in range(1, 12):
        storage = CrashingStorage(seed=cut, holes=True)
        with open_directory(HOME, storage, SeededRandomSource(1)) as directory:
            before = directory.identity
        formed = DirectoryIdentity(
            directory_id=before.directory_id, state="formed", node_id=1, cluster_id="c", voters=VOTERS
        )
        storage.cut_power_at(cut)
        done = False
        with contextlib.suppress(PowerCut):
            LockedDirectory(HOME, storage, before).save(formed)
            done = True
        with open_directory(HOME, storage.crash(cut), SeededRandomSource(2)) as directory:
            assert directory.identity == formed if done else directory.identity in (before, formed)


@pytest.mark.parametrize(
    ("content", "code"),
    [
        (b"{", "OTTLA-IDENTITY-DAMAGED"),
        (b"\xff\xfe", "OTTLA-IDENTITY-DAMAGED"),
        (b'{"directory_id":"d","state":"formed"}', "OTTLA-IDENTITY-DAMAGED"),
        (b'{"directory_id":"d","format_version":99}', "OTTLA-FORMAT-UNKNOWN"),
    ],
)
def test_an_identity_that_cannot_be_trusted_is_refused(content: bytes, code: str) -> None:
    storage = CrashingStorage()
    storage.mkdir(HOME)
    storage.open(HOME / "identity.json", create=True).append(content)
    with pytest.raises(IdentityRefused, match=code), open_directory(HOME, storage, SeededRandomSource(1)):
        pass


def test_a_log_without_an_identity_is_not_reformatted() -> None:
    storage = CrashingStorage()
    storage.mkdir(HOME / "wal")
    with (
        pytest.raises(IdentityRefused, match="OTTLA-IDENTITY-LOST"),
        open_directory(HOME, storage, SeededRandomSource(1)),
    ):
        pass


# Over HTTP


class Starting:
    """A node that has not formed yet."""

    def __init__(self, path: Path, secret: bytes | None) -> None:
        self.path = path
        self.secret = secret
        self.port = 0
        self.handler: BootstrapHandler | None = None
        self.lines: list[str] = []
        self.given: int | str | None = None  # the node id for those that join, or the reason for a refusal
        self.asked: list[tuple[str, str]] = []
        self._runner: web.AppRunner | None = None

    async def assign(self, cluster_id: str, directory_id: str) -> int:
        if self.given is None:
            raise JoinDelayed("it is starting itself")
        self.asked.append((cluster_id, directory_id))
        if isinstance(self.given, str):
            raise JoinRefused(self.given)
        return self.given

    async def listen(self) -> None:
        async def relay(request: web.Request) -> web.Response:
            if self.handler is None:
                raise web.HTTPServiceUnavailable
            return await self.handler.handle(request)

        app = web.Application()
        joining = JoinHandler(self.secret)
        joining.assign = self.assign
        app.router.add_post("/internal/forming", relay)
        app.router.add_post(JOIN_PATH, joining.handle)
        self._runner = web.AppRunner(app, shutdown_timeout=0.1)
        await self._runner.setup()
        await web.TCPSite(self._runner, "127.0.0.1", self.port).start()
        self.port = self._runner.addresses[0][1]

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.port}"

    async def form(self, join: list[str], session: ClientSession) -> BootstrapResult:
        async def in_place(function: Callable[[], Any]) -> Any:
            return function()

        with open_directory(self.path, SystemStorage(), SystemRandomSource()) as directory:
            self.handler = BootstrapHandler(directory, join, self.secret, SystemRandomSource())
            return await form(
                self.handler,
                host="127.0.0.1",
                port=self.port,
                session=session,
                run_blocking=in_place,
                report=self.lines.append,
            )

    async def close(self) -> None:
        if self._runner is not None:
            await self._runner.cleanup()


@contextlib.asynccontextmanager
async def starting(path: Path, *secrets: bytes | None) -> AsyncIterator[tuple[list[Starting], ClientSession]]:
    nodes = [Starting(path / str(number), secret) for number, secret in enumerate(secrets)]
    async with ClientSession() as session, asyncio.timeout(120):
        for node in nodes:
            await node.listen()
        nodes.sort(key=lambda node: node.port)
        try:
            yield nodes, session
        finally:
            for node in nodes:
                await node.close()


async def test_three_nodes_form_one_cluster_and_remember_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with starting(tmp_path, b"s", b"s", b"s") as (nodes, session):
        join = [node.address for node in nodes]
        formed = await asyncio.gather(*(node.form(join, session) for node in nodes))
        assert {one.cluster_id for one in formed} == {cluster_id_of(formed[0].voters, KNOWN.newest)}
        assert [one.node_id for one in formed] == [1, 2, 3]
        assert [voter.address for voter in formed[0].voters] == join
        for node, one in zip(nodes, formed, strict=True):
            assert await node.form(list(reversed(join)), session) == one
            assert await node.form([], session) == one
            with pytest.raises(BootstrapRefused, match="OTTLA-JOIN-MISMATCH"):
                await node.form(join[:2], session)

        wiped = Starting(tmp_path / "wiped", b"s")
        wiped.port = nodes[2].port
        nodes[2].handler = None
        await nodes[2].close()
        await wiped.listen()
        nodes[0].given = 7
        observer = await wiped.form(join, session)
        assert (observer.node_id, observer.voter, observer.voters) == (7, None, formed[0].voters)
        assert await wiped.form(join[:1], session) == observer, "it is remembered"
        monkeypatch.setattr(bootstrap, "MOVED_TRIES", 1)
        with pytest.raises(BootstrapRefused, match="OTTLA-JOIN-MISMATCH"):
            await wiped.form(["elsewhere:1"], session)
        await wiped.close()


async def test_a_moved_node_is_found_whose_vote_is_not_committed_yet(tmp_path: Path) -> None:
    """The only voter was adding another one when all addresses changed. Now it needs that node's answer."""
    async with starting(tmp_path, b"s", b"s") as ((first, second), session):
        first.given = 2
        await first.form([], session)
        await second.form([first.address], session)
        assert first.handler is not None
        assert second.handler is not None
        in_the_log = VoterSet({2: VoterEndpoint("127.0.0.1", 1, second.handler.local.directory_id)})
        found = await first.handler.locate(session, in_the_log, [second.address])
        assert found[2] == in_the_log[2]._replace(port=second.port)


async def test_a_wrong_port_in_the_list_is_reported(tmp_path: Path) -> None:
    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(WRONG_PORT_RESPONSE.format(port=7080).encode())
        writer.close()

    async with (
        starting(tmp_path, b"s") as ((node,), session),
        await asyncio.start_server(handle, "127.0.0.1") as http_server,
    ):
        output = asyncio.Event()
        node.lines = Noticed(output)
        bootstrapping = asyncio.create_task(
            node.form([f"127.0.0.1:{http_server.sockets[0].getsockname()[1]}"], session)
        )
        await output.wait()
        bootstrapping.cancel()
        assert "(this is the Kafka port; use the HTTP port, 7080)" in node.lines[0]


async def test_a_node_that_is_not_listed_waits_for_the_cluster_and_is_given_an_id(tmp_path: Path) -> None:
    async with starting(tmp_path, b"s", b"s", b"s") as (nodes, session):
        join = [node.address for node in nodes[:2]]
        late, output = nodes[2], asyncio.Event()
        late.lines = Noticed(output)
        joining = asyncio.create_task(late.form(join, session))
        while not any("joins as an observer" in line for line in late.lines):
            await output.wait()
            output.clear()
        formed = await asyncio.gather(*(node.form(join, session) for node in nodes[:2]))
        while not any("it is starting itself" in line for line in late.lines):
            await output.wait()
            output.clear()
        nodes[1].given = 3
        observer = await joining
        assert (observer.node_id, observer.voter, observer.cluster_id) == (3, None, formed[0].cluster_id)
        assert nodes[1].asked == [(observer.cluster_id, late.handler.local.directory_id)]


async def test_a_node_whose_id_is_refused_stops(tmp_path: Path) -> None:
    async with starting(tmp_path, None, None) as (nodes, session):
        await nodes[0].form([nodes[0].address], session)
        nodes[0].given = "there are 1000 already"
        with pytest.raises(BootstrapRefused, match=r"OTTLA-JOIN-REFUSED.*1000 already"):
            await nodes[1].form([nodes[0].address], session)


@pytest.mark.parametrize("body", [b"", b"{}", b"[1]", b"\xff", b'{"nonce": 1}', bytes(4000)])
async def test_a_malformed_join_request_gets_a_clear_error(tmp_path: Path, body: bytes) -> None:
    async with starting(tmp_path, None, b"s") as (nodes, session):
        for node in nodes:
            node.given = 9
            async with session.post(f"http://{node.address}{JOIN_PATH}", data=body) as response:
                assert response.status == (400 if node.secret is None else 403)
            assert node.asked == []


async def test_a_node_alone_forms_alone(tmp_path: Path) -> None:
    async with starting(tmp_path, None) as ([node], session):
        formed = await node.form([], session)
        assert (formed.node_id, [voter.address for voter in formed.voters]) == (1, [node.address])


async def test_what_is_waited_for_is_reported_and_another_secret_does_not_join(tmp_path: Path) -> None:
    async with starting(tmp_path, b"s", b"other") as (nodes, session):
        join = [node.address for node in nodes]
        output = asyncio.Event()
        tasks = []
        for node in nodes:
            node.lines = Noticed(output)
            tasks.append(asyncio.create_task(node.form(join, session)))
        while not any("another cluster secret" in line for node in nodes for line in node.lines):
            await output.wait()
            output.clear()
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        for node in nodes:
            with open_directory(node.path, SystemStorage(), SystemRandomSource()) as directory:
                assert directory.identity.state == "forming"


class Noticed(list[str]):
    """A list that reports each addition."""

    def __init__(self, event: asyncio.Event) -> None:
        super().__init__()
        self._event = event

    def append(self, line: str) -> None:
        super().append(line)
        self._event.set()


@pytest.mark.parametrize("body", [b"", b"{}", b"[1]", b"\xff", b'{"nonce": 1}', bytes(60_000)])
async def test_any_request_gets_a_clear_response(tmp_path: Path, body: bytes) -> None:
    async with starting(tmp_path, None) as ([node], session):
        await node.form([], session)
        url = f"http://{node.address}/internal/forming"
        async with session.post(url, data=body) as response:
            assert response.status == 400
        async with session.post(url, data=body, headers={PROOF_HEADER: "é"}) as response:
            assert response.status == 403
        ask = msgspec.json.encode({"nonce": "n", "asker": "a"})
        async with session.post(url, data=ask) as response:
            assert (await response.json())["state"] == "formed"


async def test_a_request_may_come_in_pieces_and_not_without_end(tmp_path: Path) -> None:
    async def pieces(*data: bytes) -> AsyncIterator[bytes]:
        for piece in data:
            yield piece
            await asyncio.sleep(0)

    async with starting(tmp_path, None) as ([node], session):
        await node.form([], session)
        url = f"http://{node.address}/internal/forming"
        async with session.post(url, data=pieces(b'{"nonce": "n",', b'"asker"', b': "a"}')) as response:
            assert (await response.json())["state"] == "formed"
        for path in ("/internal/forming", JOIN_PATH):
            async with session.post(f"http://{node.address}{path}", data=pieces(*[bytes(10_000)] * 9)) as response:
                assert response.status == 413
