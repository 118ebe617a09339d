"""Real nodes make their periodic backup in a process, and the commands restore and check it."""

import asyncio
import json
import re
import subprocess
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from ottla.broker.remote.scheduled_backups import BackupJob, run_process
from ottla.broker.settings import Settings
from ottla.cli.main import run
from ottla.client.client import connect
from ottla.protocol.security.scram import SECRET_OWNER, password_of_secret
from tests.log.remote import servers

from .harness import Cluster, NodeProcess
from .tiered_topic import SMALL, VALUES, bucket_at, check_with_librdkafka, fill, get, read_all

pytestmark = [pytest.mark.slow, pytest.mark.processes]

OFTEN = ("--set", "remote.backup.interval.ms=500")
SECRET = b"the secret of a cluster with backups"


async def until_logged(node: NodeProcess, event: str, count: int = 1) -> None:
    async with asyncio.timeout(120):
        while node.log.count(event) < count:
            assert node.running, node.log[-3000:]
            await asyncio.sleep(0.05)


@pytest.mark.parametrize("kind", ["directory", pytest.param("bucket", marks=pytest.mark.nightly)])
async def test_a_new_cluster_is_restored_from_the_periodic_backup(
    kind: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    async def ottla(*words: str) -> tuple[int, str, str]:
        capsys.readouterr()
        return await asyncio.to_thread(run, words), *capsys.readouterr()

    with ExitStack() as stack:
        where, remote = [str(tmp_path / "store")], ["--remote", str(tmp_path / "store")]
        if kind == "bucket":
            remote = bucket_at(endpoint := stack.enter_context(servers.moto()), tmp_path)
            where = [f"s3://{servers.BUCKET}/ottla", "--endpoint", endpoint, "--region", servers.REGION]
            where += ["--key-file", str(tmp_path / "keys")]
        for name in ("old", "new"):
            (tmp_path / name).mkdir()
        (secret := tmp_path / "secret").write_bytes(SECRET)
        secret.chmod(0o600)
        async with Cluster(tmp_path / "old", 1, *remote, *SMALL, *OFTEN, "--secret-file", str(secret)) as old:
            await fill(old)
            async with connect(old.servers, user=SECRET_OWNER, password=password_of_secret(SECRET)) as client:
                await client.admin.add_user("admin", "a long password of the admin", is_super=True)
                await client.admin.set_security_mode("on")
            node = old.node(1)
            await until_logged(node, "tls.ready")
            await until_logged(node, "remote.backup_created", node.log.count("remote.backup_created") + 2)
            assert await node.stop() == 0

        code, out, _ = await ottla("backup", "ls", *where, "-o", "json")
        assert (code, json.loads(out)[-1]["records"]) == (0, {"t": len(VALUES)})
        assert (await ottla("backup", "verify", *where))[0] == 0
        async with Cluster(tmp_path / "new", 1, *remote, *SMALL, kafka=True) as new:
            at = ("--servers", new.servers[0])
            code, _, err = await ottla("backup", "restore", "--insecure", *where, *at)
            assert (code, "are read from the remote store" in err) == (0, True), err
            assert await read_all(new) == VALUES
            await asyncio.to_thread(check_with_librdkafka, new.kafka_servers)
            code, _, err = await ottla("remote", "take-over", "-y", *at)
            assert (code, "Took over the parts of t." in err) == (0, True), err
            code, out, _ = await ottla("remote", "check", "--deep", "-o", "json", *at)
            assert (code, json.loads(out)["findings"], json.loads(out)["parts"] > 10) == (0, [], True)
            assert (await ottla("backup", "create", *where, *at))[0] == 0
            code, _, err = await ottla("backup", "verify", *where)
            assert (code, "several clusters" in err) == (2, True), err
            if kind == "directory":
                (first := min((tmp_path / "store").glob("*/*/0/*"), key=lambda path: path.name)).unlink()
                code, out, _ = await ottla("remote", "check", *at)
                assert (code, bool(re.search(rf"missing +t +0 +0-\d+ +\S+{first.name}", out))) == (1, True), out


async def test_a_failed_backup_is_logged_with_its_reason_and_counted(tmp_path: Path) -> None:
    async with Cluster(tmp_path, 1, "--remote", str(tmp_path / "store")) as cluster:
        node = cluster.node(1)
        (tmp_path / "store").mkdir(exist_ok=True)
        folder = tmp_path / "store" / node.describe()["cluster_id"]
        folder.mkdir()
        (folder / "data").write_text("a file in place of the folder")
        assert await node.stop() == 0
        node._arguments += OFTEN  # only now, or the first backup could create the folder
        await cluster.start()
        await until_logged(node, "remote.backup_failed")
        assert "/data" in next(line for line in node.log.splitlines() if "remote.backup_failed" in line)
        assert re.search(r"ottla_remote_backup_failures [1-9]", await asyncio.to_thread(get, node.address, "/metrics"))
        assert await node.stop() == 0


async def test_the_process_of_a_backup_ends_with_its_task(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    loop, ended, connected, run_to_end = asyncio.get_running_loop(), asyncio.Queue(), asyncio.Queue(), subprocess.run

    def run_and_report(*arguments, **options):
        loop.call_soon_threadsafe(ended.put_nowait, ran := run_to_end(*arguments, **options))
        return ran

    monkeypatch.setattr(subprocess, "run", run_and_report)
    async with await asyncio.start_server(lambda _, writer: connected.put_nowait(writer), "127.0.0.1", 0) as silent:
        settings = Settings(data=str(tmp_path), remote_storage_url=str(tmp_path / "store"))
        job = BackupJob(settings, f"127.0.0.1:{silent.sockets[0].getsockname()[1]}", None, None)
        running = asyncio.create_task(run_process(job))
        with closing(await connected.get()):
            running.cancel()
            ran = await ended.get()
    assert (ran.returncode, ran.stderr) == (1, b""), "it has not waited for its own timeout"
