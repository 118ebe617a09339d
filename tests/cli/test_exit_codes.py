"""Every command reports a missing permission as such, and every dry run ends as the real command does.

The tables are compared with the parser, so a new command needs a row.
"""

import asyncio
import json
import re
import shlex
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from ottla.cli.main import run
from ottla.cli.schemas import copy
from ottla.client import connect, sync
from ottla.client.testing import cluster
from ottla.protocol.message import INTERNAL_TOPICS

from .command_names import commands_with, without_row

pytestmark = pytest.mark.slow

PROGRAM = """
from ottla.streams import App

app = App("counter", on_error="dead_letter")
app.stream("orders", value=str).key_by(lambda text: text, key=str).count("counts")
"""
CONNECTOR = '[lines]\nuse = "files-source"\nfiles = "in.txt"\ntopic = "lines"\n'
USERS = ("admin", "nobody", "viewer", "monitor")


class Shell:
    """Runs commands against a cluster of three nodes in mode on.

    ``nobody`` has no permission. ``viewer`` may describe everything and read all topics. ``monitor`` has permissions
    for the cluster, but for no topic.
    """

    def __init__(self, servers: list[str], directory: Path) -> None:
        self.servers = servers
        self.directory = directory
        self.capfd: pytest.CaptureFixture[str]
        self.tokens: dict[str, str] = {}

    def __call__(self, words: str, user: str = "admin") -> tuple[int, str]:
        """Return the exit code and all output."""
        arguments = shlex.split(words)
        at = arguments.index("--") if "--" in arguments else len(arguments)
        arguments[at:at] = ["--servers", ",".join(self.servers), "--token-file", f"{user}.token"]
        code = run(arguments)
        return code, "".join(self.capfd.readouterr())

    def admin(self):
        return sync.connect(self.servers, token=self.tokens["admin"])

    def state(self) -> object:
        """Return everything that a command with --dry-run could change."""
        with self.admin() as client:
            admin = client.admin
            topics = [topic for topic in admin.list_topics(current=True) if not topic.name.startswith("__")]
            return (
                [(each.name, each.configs, [(p.replicas, p.leader) for p in each.partitions]) for each in topics],
                [each.start_offset for each in admin.describe_topic("orders").partitions],
                [node.endpoint.drained for node in admin.describe_cluster().nodes],
                [admin.broker_config(node) for node in (None, 1)],
                [admin.describe_group(group.group_id).partitions for group in admin.list_groups().groups],
                [(each.transactional_id, each.state) for each in admin.list_transactions().transactions],
                [(each.topic_id, each.reason) for each in admin.list_trash()],
                self("schema ls"),
            )


async def fill(servers: list[str]) -> dict[str, str]:
    async with connect(servers) as client:
        admin = client.admin
        await admin.alter_broker_config(None, {"auto.balance": "off"})  # `rebalance` must have something to do
        for name in ("orders", "doomed", "dlq.orders"):
            await admin.create_topic(name, partitions=1)
        await admin.create_topic("compacted", partitions=1, config={"cleanup.policy": "compact"})
        await admin.create_topic("single", partitions=3, replication=1)
        await admin.move_partitions({("single", number): [1] for number in range(3)}, pin=False)
        async with client.producer() as producer:
            for topic in ("orders", "compacted"):
                await producer.send(topic, b"tea", b"key")
        async with client.transaction("finished") as transaction:
            await transaction.send("orders", b"milk")
        await admin.set_offsets("billing", "earliest", topics=["orders", "compacted"])
        await admin.set_queue("workers", dead_letters="dlq.orders")
        for name in USERS:
            await admin.add_user(name, "a-long-password", is_super=name == "admin")
        await admin.grant("viewer", "describe,describe-configs", ["cluster", "topic:*", "group:*"])
        await admin.grant("viewer", "describe", "transactional-id:*")
        await admin.grant("viewer", "read", "topic:*")
        await admin.grant("monitor", "describe,describe-configs,alter,cluster-action", "cluster")
        tokens = {name: await admin.add_token(name, expires_s=3600) for name in USERS}
        await admin.set_security_mode("on")
        return tokens


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shell]:
    directory = tmp_path_factory.mktemp("commands")
    files = {
        "cluster.key": "0123456789abcdef0123456789abcdef\n",
        "counter.py": PROGRAM,
        "lines.toml": CONNECTOR,
        "setup.toml": "[topics.declared]\npartitions = 1",
        "wide.toml": "[topics.wide]\nreplication = 9",
        "long.avsc": '"long"',
        "string.avsc": '"string"',
        "password": "a-long-password\n",
    }
    for name, text in files.items():
        (directory / name).write_text(text)
    (directory / "cluster.key").chmod(0o600)
    settings = {"auto_leader_rebalance_enable": False, "secret_file": str(directory / "cluster.key")}
    settings["broker_session_timeout_ms"] = 60_000  # fencing a slow node would change the leaders in `Shell.state`
    with cluster(3, offsets_topic_num_partitions=1, transaction_state_log_num_partitions=1, **settings) as running:
        shell = Shell(running.servers, directory)
        shell.tokens = asyncio.run(fill(running.servers))
        for name, token in shell.tokens.items():
            (directory / f"{name}.token").write_text(token)
        login = ["--servers", running.servers[0], "--token-file", str(directory / "admin.token")]
        assert run(["schema", "add", "orders-value", str(directory / "long.avsc"), *login]) == 0
        assert run(["schema", "add", "frozen-value", str(directory / "long.avsc"), *login]) == 0
        assert run(["schema", "set", "frozen-value", "mode=READONLY", *login]) == 0
        assert run(["backup", "create", str(directory / "copies"), *login]) == 0
        yield shell


@pytest.fixture
def ottla(secured: Shell, capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Shell:
    async def read(url: str) -> copy.RegistryContent:
        schema_id = int(url.rpartition("/")[2])
        version = {"subject": f"copied-{schema_id}", "version": 1, "id": schema_id, "schema": '"boolean"'}
        return copy.RegistryContent([version], set(), {})

    monkeypatch.setattr(copy, "read", read)
    monkeypatch.chdir(secured.directory)
    secured.capfd = capfd
    return secured


def error_code(output: str) -> str | None:
    return next(iter(re.findall(r"^OTTLA-[A-Z-]+", output, re.MULTILINE)), None)


def assert_refused(code: int, output: str) -> None:
    assert code == 1, output
    assert (error_code(output) or "").endswith("AUTHORIZATION-FAILED"), output
    assert "may not" in output
    assert not re.search("no leader|unreachable|does not answer|Start it|was deleted", output), output


# --- without permissions ---------------------------------------------------------------------------------------------

REFUSED = """
acl grant nobody read topic:orders | acl ls | acl revoke viewer -y | acl test viewer read topic:orders | audit
mirror run --from 127.0.0.1:1 | mirror show | mirror promote -y | mirror resync -y | mirror return -y
mirror switch -y | mirror failover -y | mirror drill -y | mirror resend removed.20270101-120000-000.t -y
backup create other | backup restore copies --as old. -y | cert show | remote check | remote take-over -y
remote deleted | remote undelete orders | remote purge orders -y | remote resume orders -y
bench consume -t orders | bench end-to-end -t orders --count 1 | bench produce -t orders --count 1
apply setup.toml | config ls | config set log.retention.ms=7d | config unset log.retention.ms
connect apply lines.toml -y | connect dead lines | connect ls | connect offsets lines | connect pause lines
connect restart lines | connect resume lines | connect rm lines -y | connect show lines | connect stop lines
connect resolve lines -y
consume orders | get orders ann | doctor | health | status | top -n 1 | rebalance -y | quorum ls
group forget billing orders -y | group rm billing -y | group seek billing --to end -y | group show billing
node decommission 3 -y | node drain 3 | node ls | node replace 3 --by 2 -y | node undrain 3
partition elect orders | partition ls orders | partition move orders --to 1 | partition show orders
produce orders --file long.avsc | queue dead orders -g workers | queue pause orders -g workers
queue resume orders -g workers | queue set -g workers --attempts 3 | queue show orders -g workers
queue work orders -g workers -- true | quota ls | quota set --user a produce=1MB | quota unset --user a
schema add orders-value long.avsc | schema check orders-value long.avsc | schema copy http://127.0.0.1/90
schema rm orders-value -y | schema set compatibility=FULL | schema show orders-value
secure --generate | secure forget | secure off | secure on | secure status | secure trial
streams dead counter.py | streams plan counter.py | streams rebuild counter.py -y
streams reset counter.py -y | streams top counter
token add admin | token ls | token rm abcdefgh | sql 'from orders'
topic create new | topic grow orders -p 2 | topic rm orders -y | topic set orders retention.ms=1d | topic show orders
topic scrub orders | topic trim orders --to end -y | txn abort finished -y | txn show finished
topic undelete orders | topic purge orders -y | topic rm orders --for-good -y
upgrade check | upgrade finalize -y | upgrade status
user add eve --generate | user ls | user passwd admin --generate | user rm admin -y | user show admin
"""
FILTERED = (
    "group ls",
    "partition ls",
    "queue ls",
    "schema ls",
    "streams ls",
    "topic ls",
    "topic ls --deleted",
    "txn ls",
    "txn ls --hanging",
)
"""These list what the user may see."""
ELSEWHERE = {
    "export": "prints what the user may see, which tests/teams checks",
    "cert ca": "needs no login",
    "cert client": "logs in with the cluster's secret",
    "quorum recover": "proves the cluster's secret",
    "queue put": "is produce with a header",
    "connect cutover": "needs a Kafka cluster",
    "connect try": "reads only the other system",
    **dict.fromkeys(("connect run", "connect start", "streams run"), "runs until a signal"),
}
REFUSED_ROWS = [row.strip() for row in re.split(r"[|\n]", REFUSED.strip())]


def test_every_command_has_a_row() -> None:
    assert without_row(commands_with("--servers"), [*REFUSED_ROWS, *FILTERED, *ELSEWHERE]) == set()
    assert without_row(commands_with("--dry-run"), [words for words, _ in DRY_RUNS]) == {"backup rm"}  # see below


@pytest.mark.parametrize("words", REFUSED_ROWS)
def test_a_missing_permission_is_reported_as_such(ottla: Shell, words: str) -> None:
    assert_refused(*ottla(words, "nobody"))


@pytest.mark.parametrize("words", FILTERED)
def test_a_list_has_only_what_the_user_may_see(ottla: Shell, words: str) -> None:
    code, output = ottla(f"{words} -o json", "nobody")
    if code:
        assert_refused(code, output)
    else:
        assert json.loads(output) == []


@pytest.mark.parametrize(
    "words", ["status", "top -n 1", "upgrade check", "rebalance -y", "node decommission 3 -y", "backup create other"]
)
def test_no_conclusion_is_drawn_from_a_part_of_the_topics(ottla: Shell, words: str) -> None:
    assert_refused(*ottla(words, "monitor"))


def test_a_refused_backup_leaves_no_backup_and_no_fresh_metric(ottla: Shell, monkeypatch: pytest.MonkeyPatch) -> None:
    made = []
    monkeypatch.setattr("ottla.backup.create.BackupMadeRequest", lambda: made.append("notified"))
    for user in ("nobody", "monitor"):
        output = ottla("backup create other", user)[1]
        assert "Log in as a super user" in output
        assert "acl grant" not in output
    assert not list(ottla.directory.glob("other/backups/*"))
    assert not made


def test_the_doctor_needs_only_the_permission_to_describe_the_cluster(ottla: Shell) -> None:
    assert ottla("doctor", "monitor")[0] == 0


def test_health_names_a_bad_token(ottla: Shell) -> None:
    (ottla.directory / "bad.token").write_text(ottla.tokens["admin"][:-4] + "AAAA")
    code, output = ottla("health", "bad")
    assert (code, error_code(output)) == (1, "OTTLA-AUTHENTICATION-FAILED")


# --- dry runs --------------------------------------------------------------------------------------------------------

DRY_RUNS = [
    ("apply setup.toml", None),
    ("apply wide.toml", "INVALID-REPLICATION-FACTOR"),
    ("config set log.retention.ms=7d", None),
    ("config set log.retention.ms=-5", "INVALID-CONFIG"),
    ("config set --node 1 min.insync.replicas=2", "INVALID-CONFIG"),
    ("config set --node 1 log.flush=ack", "INVALID-CONFIG"),
    ("config set --node 9 log.retention.ms=7d", "BROKER-ID-NOT-REGISTERED"),
    ("config unset log.retention.ms", None),
    ("config unset --node 9 log.retention.ms", "BROKER-ID-NOT-REGISTERED"),
    ("topic set orders retention.ms=1d", None),
    ("topic set orders no.such=1", "INVALID-CONFIG"),
    ("topic set missing retention.ms=1d", "UNKNOWN-TOPIC-OR-PARTITION"),
    ("topic trim compacted --to end -y", "POLICY-VIOLATION"),
    ("topic rm __schemas -y", "INVALID-TOPIC"),
    ("topic rm doomed -y", None),
    ("topic purge doomed -y", None),
    ("topic purge doomed -y", "NOT-FOUND"),
    ("group seek billing --to orders:0:99 -y", "OFFSET-OUT-OF-RANGE"),
    ("group seek billing --to end -y", None),
    ("group seek billing --undo -y", None),
    ("group forget billing compacted -y", None),
    ("group rm missing -y", "NOT-FOUND"),
    ("group rm billing -y", None),
    ("topic trim orders --to end -y", None),
    ("txn abort finished -y", "INVALID-TXN-STATE"),
    ("txn abort missing -y", "NOT-FOUND"),
    ("txn abort orders:0 --producer 7 -y", "NOT-FOUND"),
    ("schema add new-value long.avsc", None),
    ("schema add frozen-value string.avsc", "SCHEMA-REFUSED"),
    ("schema copy http://127.0.0.1/1", "SCHEMA-REFUSED"),  # another schema has this id
    ("schema copy http://127.0.0.1/90", None),
    ("connect apply lines.toml -y", None),
    ("connect resolve missing -y", "NOT-FOUND"),
    ("streams reset counter.py -y", None),
    ("streams rebuild counter.py --store missing -y", "NOT-FOUND"),
    ("partition move orders --cancel", "NO-REASSIGNMENT-IN-PROGRESS"),
    ("partition move orders --node 1 --dir /nowhere", "LOG-DIR-NOT-FOUND"),
    ("partition elect orders -p 0 --unclean -y", "ELECTION-NOT-NEEDED"),
    ("node decommission 3 -y", "DOES-NOT-FIT"),
    ("node replace 3 --by 2 -y", "DOES-NOT-FIT"),
    ("node drain 9", "NOT-FOUND"),
    ("node drain 3", None),
    ("partition move single --to 3", "INVALID-REPLICA-ASSIGNMENT"),  # it is drained
    ("node undrain 3", None),
    ("rebalance -y -w", None),
    ("partition move single --to 2 -w", None),
]
"""Commands in an order in which each finds its state, with the error that they end with."""


def test_a_dry_run_ends_as_the_command_and_changes_nothing(ottla: Shell) -> None:
    for words, error in DRY_RUNS:
        before = error or ottla.state()
        if error is None:
            assert_refused(*ottla(f"{words} --dry-run", "viewer"))
            assert_refused(*ottla(words, "viewer"))
        dry_code, dry_output = ottla(f"{words} --dry-run")
        assert error or ottla.state() == before, words
        code, output = ottla(words)
        assert (bool(code), error_code(output)) == (bool(error), error and f"OTTLA-{error}"), (words, output)
        assert (dry_code, error_code(dry_output)) == (code, error_code(output)), (words, dry_output)


def test_the_dry_run_of_an_abort_needs_its_permission(ottla: Shell) -> None:
    def state() -> str:
        return json.loads(ottla("txn show open -o json")[1])["state"]

    with ottla.admin() as client, client.transaction("open") as transaction:
        transaction.send("orders", b"tea")
        transaction.flush()
        assert_refused(*ottla("txn abort open --dry-run", "viewer"))
        assert ottla("txn abort open --dry-run")[0] == 0
        assert state() == "Ongoing"


def test_the_dry_run_of_a_removal_reads_the_backups_that_stay(ottla: Shell, tmp_path: Path) -> None:
    for _ in range(2):
        assert ottla(f"backup create {tmp_path} --metadata")[0] == 0
    max(tmp_path.glob("backups/*")).write_text("damaged")
    for option in ("--dry-run", "-y"):
        assert run(["backup", "rm", str(tmp_path), "--keep", "1", option]) == 1
        assert error_code(ottla.capfd.readouterr().err) == "OTTLA-BACKUP-DAMAGED"


# --- other partial results -------------------------------------------------------------------------------------------


@pytest.mark.parametrize("topic", sorted(INTERNAL_TOPICS))
def test_an_internal_topic_is_refused_with_its_own_reason(ottla: Shell, topic: str) -> None:
    stores = {"__audit": "audit", "__consumer_offsets": "consumer groups", "__schemas": "registry"}
    stores |= {"__share_group_state": "share groups", "__transaction_state": "transactions"}
    for words in (f"topic rm {topic} -y", f"topic grow {topic} -p 60"):
        code, output = ottla(words)
        reason = output.partition("it stores")[2]
        assert (code, [name for name, content in stores.items() if content in reason]) == (1, [topic])


def test_a_backup_of_no_topic_is_no_success(ottla: Shell) -> None:
    assert ottla("backup create other --topic oders")[0] == 3


@pytest.mark.parametrize(("words", "code"), [("topic ls", 0), ("doctor", 141), ("node decommission 3 --help", 0)])
def test_a_closed_output_is_a_success_only_of_commands_that_print(
    ottla: Shell, monkeypatch: pytest.MonkeyPatch, words: str, code: int
) -> None:
    def write(text: str) -> int:
        raise BrokenPipeError

    with monkeypatch.context() as patch:
        patch.setattr(sys.stdout, "write", write)
        patch.setattr(sys, "stderr", sys.stderr)  # typer replaces both
        patch.setattr(sys, "stdout", sys.stdout)
        assert ottla(words)[0] == code
