"""What the options of destructive commands delete, and what they spare, on a real node."""

import asyncio
import threading
from functools import partial
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from ottla.backup.nodes import Nodes
from ottla.backup.object_store import open_store
from ottla.cli.cluster.dev_state import new_state, write_state
from ottla.client import Fenced, TransactionAborted, connect, sync
from ottla.client.administration.schemas import ask_registry
from ottla.client.testing import cluster
from ottla.connect.tasks.sink.resolution import group_commits
from ottla.connect.tasks.source.offset_store import ClusterOffsetStore
from ottla.connect.workers.groups import create_topics, group_of
from tests.broker.transaction_markers import wait_for_markers
from tests.helpers.polling import until
from tests.helpers.ports import free_ports

from .destructive_shell import Shell

SMALL = {"num_partitions": 1, "offsets_topic_num_partitions": 1, "transaction_state_log_num_partitions": 1}
FIRST_MS = 1_600_000_000_000  # 2020-09-13T12:26:40Z


@pytest.fixture(scope="module")
def servers():
    with cluster(**SMALL) as running:
        yield running


@pytest.fixture
async def client(servers):
    async with connect(servers) as connected:
        yield connected


@pytest.fixture
def ottla(servers):
    return Shell(servers)


async def fill(client, topic, partitions=1):
    """Create a topic with five records in each partition, a second apart."""
    await client.admin.create_topic(topic, partitions=partitions, config={"retention.ms": -1})
    times = range(FIRST_MS, FIRST_MS + 5000, 1000)
    async with client.producer() as producer:
        for number in range(partitions):
            await producer.send_columns(topic, [b"tea"] * 5, partition=number, timestamps_ms=times)


async def starts(client, topic):
    return [each.start_offset for each in (await client.admin.describe_topic(topic)).partitions]


async def offsets(client, group):
    described = await client.admin.describe_group(group)
    return {f"{each.topic}:{each.partition}": each.committed for each in described.partitions}


# --- topics and configs -----------------------------------------------------------------------------------------------


async def test_trim_deletes_only_in_the_chosen_partitions(ottla, client):
    await fill(client, "chosen", 3)
    state = partial(starts, client, "chosen")
    assert await ottla.destroy("topic trim chosen --to 2 -p 1", state) == [0, 2, 0]
    assert await ottla.destroy("topic trim chosen --to end -p 0 --partition 2", state) == [5, 2, 5]


async def test_trim_keeps_the_records_from_its_time_on(ottla, client):
    await fill(client, "timed", 2)
    state = partial(starts, client, "timed")
    assert await ottla.destroy("topic trim timed --to @2020-09-13T12:26:42", state) == [2, 2]
    for after_ms, kept_from in ((0, 2), (2001, 3), (4001, 5)):
        await ottla(f"topic trim timed --to @{FIRST_MS + after_ms} -y")
        assert await state() == [kept_from] * 2


async def test_topic_rm_deletes_only_its_topic(ottla, client):
    async def state():
        return [each.name for each in await client.admin.list_topics(current=True) if each.name.startswith("gone")]

    for name in ("gone", "gone-not"):
        await client.admin.create_topic(name)
    assert await ottla.destroy("topic rm gone", state) == ["gone-not"]


async def test_for_good_and_purge_take_only_their_records_from_the_trash(ottla, client):
    async def state():
        rows = await ottla.json("topic ls --deleted")
        return {row["name"]: row["records"] for row in rows if row["name"].startswith("bin")}

    for name in ("bin", "bin2", "bin3"):
        await fill(client, name, 2)
        await ottla(f"topic trim {name} --to 2 -y")
    assert await ottla.destroy("topic trim bin --to 2 -p 0 --for-good", state) == {"bin": 2, "bin2": 4, "bin3": 4}
    assert await ottla.destroy("topic rm bin2 --for-good", state) == {"bin": 2, "bin3": 4}
    assert await ottla.destroy("topic purge bin", state) == {"bin3": 4}
    await ottla("topic purge '' -y", code=3)
    await ottla("topic undelete bin2", code=3)


@pytest.mark.slow
async def test_undelete_overwrites_nothing_and_takes_the_chosen_item(ottla, client):
    async def extent(name):
        [found] = (await client.admin.describe_topic(name, current=True)).partitions
        return found.start_offset, found.end_offset

    await fill(client, "back")
    await ottla("topic trim back --to 2 -y")
    assert "--as back-old" in (await ottla("topic undelete back", code=2)).err
    await ottla("topic rm back -y")
    await client.admin.create_topic("back")
    assert "--as back-old" in (await ottla("topic undelete back", code=1)).err
    await ottla("topic undelete back --as back-rest --skip-missing")
    await ottla("topic undelete back --as back-head --trimmed")
    assert [await extent(name) for name in ("back", "back-rest", "back-head")] == [(0, 0), (2, 5), (0, 2)]


async def test_topic_set_changes_only_its_config(ottla, client):
    async def state():
        return dict((await client.admin.describe_topic("short", current=True)).configs)

    await fill(client, "short")
    after = await ottla.destroy("topic set short retention.bytes=1KiB", state)
    assert after == {"retention.ms": "-1", "retention.bytes": "1024"}


async def test_config_set_changes_one_node_or_the_cluster(ottla, client):
    async def state():
        configs = [await client.admin.broker_config(node) for node in (None, 1)]
        return [{each.name: each.value for each in some}["log.retention.bytes"] for some in configs]

    assert await ottla.destroy("config set log.retention.bytes=9000000", state) == ["9000000", "9000000"]
    assert await ottla.destroy("config set log.retention.bytes=8000000 --node 1", state) == ["9000000", "8000000"]


# --- groups, transactions and schemas ---------------------------------------------------------------------------------


async def test_seek_moves_only_the_chosen_offsets(ottla, client):
    await fill(client, "a", 2)
    await fill(client, "b")
    await client.admin.set_offsets("moved", "earliest", topics=["a", "b"])
    state = partial(offsets, client, "moved")
    assert await ottla.destroy("group seek moved --to end -t a", state) == {"a:0": 5, "a:1": 5, "b:0": 0}
    assert await ottla.destroy("group seek moved --to a:1:1 --to b:0:2", state) == {"a:0": 5, "a:1": 1, "b:0": 2}
    assert await ottla.destroy(f"group seek moved --to @{FIRST_MS + 3000}", state) == {"a:0": 3, "a:1": 3, "b:0": 3}
    assert await ottla.destroy("group seek moved --undo", state) == {"a:0": 5, "a:1": 1, "b:0": 2}
    assert await ottla.destroy("group seek moved --undo", state) == {"a:0": 3, "a:1": 3, "b:0": 3}


async def test_forget_and_rm_delete_only_the_chosen_offsets(ottla, client):
    async def state():
        names = [each.group_id for each in (await client.admin.list_groups()).groups]
        return {name: set(await offsets(client, name)) for name in names if name in ("old", "older")}

    await fill(client, "read", 2)
    for name in ("old", "older"):
        await client.admin.set_offsets(name, "latest", topics="read")
    assert await ottla.destroy("group forget old read:1", state) == {"old": {"read:0"}, "older": {"read:0", "read:1"}}
    assert await ottla.destroy("group rm old", state) == {"older": {"read:0", "read:1"}}


async def test_abort_discards_only_its_transaction(ottla, client):
    async def state():
        listed = (await client.admin.list_transactions()).transactions
        return {each.transactional_id for each in listed if each.state == "Ongoing"}

    async def is_aborted():
        async with client.transaction("stuck") as stuck:
            await stuck.send("paid", b"discarded")
            assert await ottla.destroy("txn abort stuck", state) == {"sound"}

    async with client.transaction("sound") as sound:
        await sound.send("paid", b"kept")
        with pytest.raises((Fenced, TransactionAborted)):
            await is_aborted()
    async with client.producer() as producer, client.consumer("paid") as consumer:
        await producer.send("paid", b"later")
        assert [(await anext(consumer)).value for _ in range(2)] == [b"kept", b"later"]


async def test_schema_rm_deletes_only_its_version_and_for_good_only_if_asked(ottla, client):
    ask = partial(ask_registry, client.cluster)

    async def state():
        """Return the visible versions, and all that are stored."""
        return [await ask("GET", "subjects", "s", "versions", query=query) for query in (None, {"deleted": "true"})]

    for kind in ("int", "long", "double"):
        await ask("POST", "subjects", "s", "versions", body={"schema": f'"{kind}"'})
    assert await ottla.destroy("schema rm s -v 1", state) == [[2, 3], [1, 2, 3]]
    assert await ottla.destroy("schema rm s --version 2 --for-good", state) == [[3], [1, 3]]


# --- Streams and Connect ----------------------------------------------------------------------------------------------


@pytest.mark.slow
async def test_streams_dead_settles_only_the_chosen_dead_letters(ottla, client, tmp_path):
    async def state():
        return sorted(int(row["record"][-1]) for row in await ottla.json(f"streams dead {program}"))

    program = tmp_path / "dead_sums.py"
    program.write_text('from ottla.streams import App\napp = App("sums")\napp.stream("in").map(len, name="last")\n')
    async with client.producer() as producer:
        for offset, step in enumerate(["removed", "removed", "last", "last", "last", "other"]):
            about = {"topic": "in", "partition": 0, "offset": offset, "stacktrace": "line 7"}
            headers = [(f"__streams.errors.{name}", str(value).encode()) for name, value in about.items()]
            headers += [("ottla.streams.step", step.encode()), ("ottla.streams.value.type", b"int")]
            await producer.send("dlq.streams-sums", b"x", b"key", headers)
    assert "--dismiss" in (await ottla(f"streams dead {program} --retry", code=None)).err
    await ottla(f"streams dead {program} --retry --dismiss", code=2)
    await ottla(f"streams dead {program} --dismiss --record in:0:9", code=3)
    assert await ottla.destroy(f"streams dead {program} --dismiss --step removed", state) == [2, 3, 4, 5]
    assert await ottla.destroy(f"streams dead {program} --dismiss --record in:0:3", state) == [2, 4, 5]
    await ottla(f"streams dead {program} --retry --step last --record in:0:4")
    assert await state() == [2, 5]
    async with client.consumer("dlq.streams-sums") as consumer:
        assert list([record async for record in consumer.read_to_end()][-1].headers) == headers
    assert await ottla.destroy(f"streams dead {program} --dismiss", state) == []


@pytest.mark.slow
async def test_streams_reset_deletes_the_stores_and_moves_to_its_position(ottla, client, tmp_path):
    async def state():
        names = [each.name for each in await client.admin.list_topics(current=True)]
        return "tally-counts-changelog" in names, (await offsets(client, "tally"))["words:0"]

    program = tmp_path / "reset_tally.py"
    program.write_text('from ottla.streams import App\napp = App("tally")\napp.stream("words").count("counts")\n')
    await fill(client, "words")
    await client.admin.create_topic("tally-counts-changelog", config={"owner": "streams:tally:changelog"})
    await client.admin.set_offsets("tally", {("words", 0): 1})
    assert await ottla.destroy(f"streams reset {program} --to @{FIRST_MS + 3000}", state) == (False, 3)
    assert await ottla.destroy(f"streams reset {program} --to end", state) == (False, 5)
    assert await ottla.destroy(f"streams reset {program}", state) == (False, 0)
    await ottla(f"streams reset {program} --input wordz -y", code=3)
    assert await ottla.destroy(f"streams reset {program} --input words --to end", state) == (False, 5)

    await client.admin.create_topic("tally-counts-changelog", config={"owner": "streams:tally:changelog"})
    await client.admin.delete_records("words", {0: 2})
    for options in ("-y", "--dry-run", "-y --accept-loss other"):
        await ottla(f"streams reset {program} {options}", code=2)
    assert await state() == (True, 5)
    assert await ottla.destroy(f"streams reset {program} --accept-loss words", state) == (False, 2)


@pytest.mark.slow
async def test_streams_rebuild_fills_only_the_chosen_stores(ottla, client, tmp_path):
    async def state():
        rows = await ottla.json(f"streams plan {program}")
        return [(row["outcome"], len(row["missing"])) for row in rows if row["what"] == "store"]

    program = tmp_path / "rebuilt_tally.py"
    counts = "".join(f'app.stream("terms").key_by(len, key=int).count("{name}")\n' for name in "ab")
    program.write_text(f'from ottla.streams import App\napp = App("rebuilt")\n{counts}')
    await fill(client, "terms")
    await client.admin.set_offsets("rebuilt", {("terms", 0): 4})
    assert "They read terms-0 from offset 0 to 3." in (await ottla(f"streams rebuild {program} --dry-run")).err
    one = await ottla.destroy(f"streams rebuild {program} --data {tmp_path} --store b --skip-failed", state)
    assert one == [("begins empty", 1), ("continues", 0)]
    assert await ottla.destroy(f"streams rebuild {program} --data {tmp_path}", state) == [("continues", 0)] * 2


@pytest.mark.slow
async def test_connect_rm_removes_only_from_its_group(ottla, tmp_path):
    async def state():
        return [[each["connector"] for each in await ottla.json(f"connect ls --group {group}")] for group in groups]

    groups, file = ("connect", "team"), tmp_path / "lines.toml"
    file.write_text(f'[lines]\nuse = "files-source"\nfiles = "{tmp_path}/in.txt"\ntopic = "lines"\n')
    for group in groups:
        await ottla(f"connect apply {file} --group {group} -y")
    assert await ottla.destroy("connect rm lines --group team", state) == [["lines"], []]


@pytest.mark.slow
async def test_connect_offsets_moves_and_resets_only_in_its_groups(ottla, client, servers):
    def settle():
        with sync.connect(servers) as blocking:
            for group in ("east", "west"):
                wait_for_markers(blocking, group_of(group).offsets)

    async def state():
        await asyncio.to_thread(settle)
        places = ("logs --group east", "logs --group west", "logs2 --group west")
        return [place for place in places if (await ottla(f"connect offsets {place}", code=None)).code == 0]

    for name, group in (("logs", group_of("east")), ("logs2", group_of("west"))):
        await create_topics(client, group)
        store = ClusterOffsetStore(client, name, group.name, group.offsets)
        await store.positions()
        async with store.begin() as outputs:
            outputs.store("file", 7)
            await outputs.drain()
    after = await ottla.destroy("connect offsets logs --move-from east --group west", state)
    assert after == ["logs --group west", "logs2 --group west"]
    assert [each["position"] for each in await ottla.json("connect offsets logs --group west")] == ["7"]
    assert await ottla.destroy("connect offsets logs --reset --group west", state) == ["logs2 --group west"]


async def test_resolve_changes_only_the_named_topics_of_one_sink(ottla, client):
    async def state():
        found = {name: await group_commits(client, name) for name in ("copy", "copy2")}
        return {(name, key[0]): (it.offset, bool(it.adopt)) for name in found for key, it in found[name].items()}

    async with client.producer() as producer:
        for topic in ("left", "right"):
            await producer.send(topic, b"tea")
    for name in ("copy", "copy2"):
        await client.admin.set_offsets(f"connect-{name}", "earliest", topics=["left", "right"])
    expected = await state() | {("copy", "left"): (1, False)}
    assert await ottla.destroy("connect resolve copy --to end -t left --group west", state) == expected
    assert await ottla.destroy("connect resolve copy --adopt -t right", state) == expected | {
        ("copy", "right"): (0, True)
    }


# --- backups, data directories and the cluster's secret ---------------------------------------------------------------


@pytest.mark.slow
async def test_backup_rm_keeps_the_newest_backups_and_those_of_other_clusters(tmp_path):
    async def state():
        listed = await ottla.json(f"backup ls {tmp_path}")
        return [sorted(each["name"] for each in listed if each["cluster"] == owner) for owner in ids]

    ids = []
    for count in (2, 4):
        with cluster(remote_storage_url=str(tmp_path), remote_backup_interval_ms=0, **SMALL) as running:
            ottla = Shell(running)
            async with connect(running) as client:
                ids.append((await client.admin.describe_cluster()).cluster_id)
                await until(Nodes(client).read_metadata, accept=lambda found: found[1].remote.store_id)
            for _ in range(count):
                await ottla(f"backup create {tmp_path}")
    others, own = await state()
    assert await ottla.destroy(f"backup rm {tmp_path} {own[1]} --cluster={ids[1]}", state) == [
        others,
        [own[0], *own[2:]],
    ]
    assert await ottla.destroy(f"backup rm {tmp_path} --keep 2 --cluster={ids[1]}", state) == [others, own[-2:]]


@pytest.mark.slow
async def test_backup_rm_signs_for_its_endpoint_with_its_region_and_keys(tmp_path, monkeypatch):
    pytest.importorskip("obstore", reason="obstore is not installed")
    signatures = []

    class Refuses(BaseHTTPRequestHandler):
        def do_GET(self):
            signatures.append(self.headers["Authorization"])
            self.send_error(403)

    def only_here(url, access):
        assert access.endpoint == endpoint, "the request would leave this machine"
        return open_store(url, access)

    monkeypatch.setattr("ottla.backup.object_store.open_store", only_here)
    (keys := tmp_path / "keys").write_text("aws_access_key_id=dummy\naws_secret_access_key=dummy\n")
    with HTTPServer(("127.0.0.1", 0), Refuses) as server:
        endpoint = f"http://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            await Shell()(f"backup rm s3://old --keep 1 --endpoint {endpoint} --region far-1 --key-file {keys}", code=1)
        finally:
            server.shutdown()
    assert signatures
    assert all("Credential=dummy/" in each and "/far-1/s3/" in each for each in signatures)


async def test_wipe_deletes_only_its_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in ("ottla-dev", "other"):
        (tmp_path / name / "n1").mkdir(parents=True)
        write_state(tmp_path / name, new_state(free_ports(1)))
    after = await Shell().destroy("dev wipe --data other", lambda: set(tmp_path.glob("*/n1")))
    assert after == {tmp_path / "ottla-dev" / "n1"}


@pytest.mark.slow
async def test_the_secret_replaces_a_login(tmp_path):
    async def needs_secret(line, result):
        assert "OTTLA-AUTHENTICATION-FAILED" in (await ottla(line.partition(" --secret-file")[0], code=1)).err
        assert result in (await ottla(line, code=3)).err

    (secret := tmp_path / "cluster.key").write_text("0123456789abcdef0123456789abcdef\n")
    secret.chmod(0o600)
    with cluster(secret_file=str(secret), **SMALL) as running:
        ottla = Shell(running)
        async with connect(running) as client:
            await client.admin.add_user("admin", "a-long-password", is_super=True)
            await client.admin.set_security_mode("on")
        await needs_secret(f"mirror promote --secret-file {secret}", "has no mirror")
        await needs_secret(f"mirror resync --secret-file {secret}", "has no mirror")
        await needs_secret(f"mirror switch --secret-file {secret}", "has no mirror")
        await needs_secret(f"mirror failover --secret-file {secret}", "has no mirror")
        await needs_secret(f"mirror drill --secret-file {secret}", "has no mirror")
        await needs_secret(f"mirror resend removed.20270101-120000-000.t --secret-file {secret}", "no topic")
        await needs_secret(f"mirror return --secret-file {secret}", "has no mirror")
        await needs_secret(f"remote resume t -y --secret-file {secret}", "there is no topic t")
