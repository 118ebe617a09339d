"""Moves between the directories of a real node: from the command line, with the SDK and with Kafka's requests."""

import asyncio
import json
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from ottla.broker.kafka.versions import ApiKey
from ottla.cli.main import run
from ottla.cli.manage import directory_moves
from ottla.client import ConfigError, NotAuthorized, RequestFailed, sync
from ottla.client.testing import LocalCluster, cluster
from ottla.log.directory.log_move import LogMove
from tests.broker.kafka.kio_bytes import inner, request_class
from tests.broker.kafka.node import Raw
from tests.broker.security.audit_log import lines
from tests.helpers.nobody import NOBODY

pytestmark = pytest.mark.slow

Ottla = Callable[[str], tuple[int, str, str]]


@pytest.fixture(scope="module")
def disks(tmp_path_factory: pytest.TempPathFactory) -> tuple[str, str]:
    return str(tmp_path_factory.mktemp("one")), str(tmp_path_factory.mktemp("two"))


@pytest.fixture(scope="module")
def servers(disks: tuple[str, str]) -> Iterator[LocalCluster]:
    with cluster(kafka=True, log_dirs=",".join(disks)) as running:
        yield running


@pytest.fixture
def client(servers: LocalCluster) -> Iterator[sync.Client]:
    with sync.connect(servers) as client:
        yield client


@pytest.fixture
def ottla(servers: LocalCluster, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Ottla:
    monkeypatch.setattr(directory_moves, "POLL_S", 0.01)

    def command(words: str) -> tuple[int, str, str]:
        code = run(["partition", *words.split(), "--servers", servers.servers[0]])
        return code, *capsys.readouterr()

    return command


@pytest.fixture
def may_copy(monkeypatch: pytest.MonkeyPatch) -> Iterator[threading.Event]:
    """Let moves wait until the event is set."""
    event, catch_up = threading.Event(), LogMove.catch_up

    async def later(move: LogMove) -> None:
        await asyncio.to_thread(event.wait)
        await catch_up(move)

    monkeypatch.setattr(LogMove, "catch_up", later)
    yield event
    event.set()


def filled(client: sync.Client, topic: str, disks: tuple[str, str]) -> tuple[str, str]:
    """Create a topic with three records. Returns its directory and the other one."""
    client.admin.create_topic(topic, partitions=1)
    with client.producer() as producer:
        for value in (b"a", b"b", b"c"):
            producer.send(topic, value)
    return disks if Path(disks[0], f"{topic}-0").exists() else (disks[1], disks[0])


def test_a_replica_moves_and_shows_its_progress(
    client: sync.Client, ottla: Ottla, disks: tuple[str, str], may_copy: threading.Event
) -> None:
    here, there = filled(client, "orders", disks)
    move = f"move orders -p 0 --node 1 --dir {there}"
    _, out, err = ottla(f"{move}/ --dry-run -o json")
    assert err == f"Would move orders-0 on node 1: {here} -> {there}\n"
    assert json.loads(out) == [{"topic": "orders", "partition": 0, "node": 1, "from": here, "to": there}]
    assert ottla("ls --reassigning") == (0, "", "No partition is being moved.\n")
    assert ottla(move)[0] == 0
    assert f" B to {there}\n" in ottla("ls --reassigning")[1]
    assert f"{here}\nNode 1 moves it to {there}: " in ottla("show orders")[1]
    cancelled = f"Cancelled the move of orders-0 on node 1: it stays in {here}\n"
    assert ottla("move orders --node 1 --cancel") == (0, "", cancelled)
    may_copy.set()
    code, _, err = ottla(f"{move} --watch")
    assert (code, err.splitlines()[-1]) == (0, "Done.")
    assert json.loads(ottla("show orders -o json")[1])["replicas"][0]["directory"] == there
    assert ottla(move) == (0, "", f"orders-0 on node 1 is in {there} already.\n")
    with client.producer() as producer:
        producer.send("orders", b"d")
    with client.consumer("orders") as consumer:
        assert [record.value for _, record in zip(range(4), consumer, strict=False)] == [b"a", b"b", b"c", b"d"]


def test_watching_ends_with_the_reason_of_a_failure(
    client: sync.Client, ottla: Ottla, disks: tuple[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fail(move: LogMove) -> None:
        raise OSError("the cable is loose")

    here, there = filled(client, "failing", disks)
    monkeypatch.setattr(LogMove, "catch_up", fail)
    code, _, err = ottla(f"move failing --node 1 --dir {there} --watch")
    assert code == 1
    assert f"failing-0 stays in {here}: the move to {there} has failed: the cable is loose" in err
    assert "the cable is loose" in ottla("show failing")[1]


def test_wrong_moves_name_their_cause(client: sync.Client, ottla: Ottla, disks: tuple[str, str]) -> None:
    client.admin.create_topic("wrong", partitions=2)
    for words, wanted_code, cause in (
        ("--node 1 --dir /nowhere", 3, f"is not a log directory of node 1; its log.dirs are {', '.join(disks)}."),
        ("--node 1 --dir two", 3, "'two' is a relative path"),
        ("--node 2 --dir /two", 3, "there is no node 2"),
        ("-p 2 --node 1 --dir /two", 3, "wrong has partitions 0 to 1, not 2"),
    ):
        code, _, err = ottla(f"move wrong {words}")
        assert (code, cause in err, err.count("\n")) == (wanted_code, True, 1), err
    with pytest.raises(ConfigError, match="the directory is 5"):
        client.admin.move_to_directories(1, {("wrong", 0): 5})  # type: ignore[dict-item]
    with pytest.raises(RequestFailed, match="there is no node 7"):
        client.admin.log_directories(7)


@pytest.mark.parametrize(
    ("words", "cause"),
    [
        ("--to 1 --node 1 --dir /d", "--to moves a partition to other nodes"),
        ("--dir /d", "--dir needs --node"),
        ("--node 1", "--node needs either --dir or --cancel"),
        ("--node 1 --dir /d --cancel", "--node needs either --dir or --cancel"),
    ],
)
def test_options_that_describe_no_move(words: str, cause: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["partition", "move", "t", *words.split(), "--servers", NOBODY]) == 2
    assert cause in capsys.readouterr().err


@pytest.mark.parametrize("version", [1, 2])
def test_kafka_clients_move_a_replica_and_see_its_copy(
    servers: LocalCluster, client: sync.Client, disks: tuple[str, str], may_copy: threading.Event, version: int
) -> None:
    topic = f"kafka{version}"
    here, there = filled(client, topic, disks)
    schema = request_class(ApiKey.ALTER_REPLICA_LOG_DIRS, version)
    directory = inner(schema, "dirs")

    def alter(path: str, *numbers: int) -> list[int]:
        topics = (inner(directory, "topics")(name=topic, partitions=numbers),)
        [result] = raw.ask(schema(dirs=(directory(path=path, topics=topics),))).results
        return [each.error_code for each in result.partitions]

    def described() -> dict[str, tuple[bool, int]]:
        results = raw.ask(request_class(ApiKey.DESCRIBE_LOG_DIRS, 4)(topics=None)).results
        logs = [(each.log_dir, one.partitions[0]) for each in results for one in each.topics if one.name == topic]
        return {path: (log.is_future_key, log.offset_lag) for path, log in logs}

    with Raw(servers.kafka_servers[0]) as raw:
        assert alter("/nowhere", 0) == [57]
        assert alter(there, 0, 1, -1) == [0, 9, 9]
        assert described() == {here: (False, 0), there: (True, 3)}
        may_copy.set()
        while here in described():
            pass
        assert described() == {there: (False, 0)}


def test_a_move_needs_a_permission_and_is_in_the_audit_log(tmp_path: Path) -> None:
    (secret := tmp_path / "cluster.key").write_text("0123456789abcdef0123456789abcdef\n")
    disks = str(tmp_path / "one"), str(tmp_path / "two")
    with cluster(log_dirs=",".join(disks), secret_file=str(secret)) as servers:
        with sync.connect(servers) as client:
            _, there = filled(client, "t", disks)
            client.admin.add_user("admin", "secret", is_super=True)
            client.admin.add_user("watcher", "secret")
            client.admin.grant("watcher", "describe", "cluster")
            client.admin.set_security_mode("on")
        with sync.connect(servers, user="watcher", password="secret") as client, pytest.raises(NotAuthorized):
            client.admin.move_to_directories(1, {("t", 0): there})
        with sync.connect(servers, user="admin", password="secret") as client:
            client.admin.move_to_directories(1, {("t", 0): there})
            client.admin.add_user("last", "secret")
            found = lines(client, "user:last")
    assert ("admin", "sdk", "done", "alter", "topic:t", f"partition=0 node=1 directory={there}") in found
