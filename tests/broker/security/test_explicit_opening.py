"""Records that needed a login become readable without one only if the operator says so."""

import asyncio

import pytest
from msgspec.structs import replace

from ottla.cli.main import run
from ottla.client import OttlaError, connect
from ottla.client.testing import cluster
from ottla.mirror import process
from ottla.mirror.settings import LoginSettings, MirrorSettings
from ottla.streams import App
from ottla.streams.runtime import worker
from tests.helpers.polling import until, while_running

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    directory = tmp_path_factory.mktemp("files")
    for name, text in (("cluster.key", "0123456789abcdef0123456789abcdef"), ("admin", "admin-password")):
        (directory / name).write_text(text)
        (directory / name).chmod(0o600)
    return directory


@pytest.fixture(scope="module")
def secured(files):
    with cluster(kafka=True, secret_file=str(files / "cluster.key"), admin_password_file=str(files / "admin")) as it:
        assert run(["topic", "create", "salaries", *login(files, it)]) == 0
        yield it


def login(files, servers):
    return "--user", "admin", "--password-file", str(files / "admin"), "--servers", *servers


async def topics_of(client):
    return [topic.name for topic in await client.admin.list_topics(current=True)]


def test_a_restore_into_an_open_cluster(files, secured, ottla_cluster, tmp_path, capsys):
    assert run(["backup", "create", str(tmp_path / "b"), *login(files, secured)]) == 0
    restore, show = ["backup", "restore", str(tmp_path / "b")], ["topic", "show", "salaries"]
    to = ["--servers", *ottla_cluster]
    assert run([*restore, *to]) == run([*restore, "--topic", "salaries", *to]) == 1
    assert "OTTLA-INSECURE" in capsys.readouterr().err
    assert run([*show, *to]) == 3
    assert run([*restore, "--insecure", *to]) == run([*show, *to]) == 0


async def test_a_mirror_into_an_open_cluster(files, secured, ottla_cluster, capsys):
    settings = MirrorSettings(
        secured.kafka_servers[0], login=LoginSettings(user="admin", password_file=str(files / "admin"))
    )

    async def doctor():
        await asyncio.to_thread(run, ["doctor", "--servers", *ottla_cluster])
        return [line for line in capsys.readouterr().out.splitlines() if "this cluster is open" in line]

    async with connect(ottla_cluster) as client:
        with pytest.raises(OttlaError, match="the mirror does not start"):
            await process.run(client, settings)
        assert await topics_of(client) == []
        for insecure in (True, False):  # an existing mirror starts, and is reported
            mirror = asyncio.create_task(process.run(client, replace(settings, insecure=insecure)))
            try:
                await until(while_running(mirror, lambda: topics_of(client)), accept=lambda found: "salaries" in found)
                if not insecure:
                    [line] = await until(while_running(mirror, doctor), interval_s=0.2)
                    assert line.lower().startswith("error")
            finally:
                mirror.cancel()
                await asyncio.gather(mirror, return_exceptions=True)


async def test_the_port_of_a_streams_worker_in_an_open_cluster(ottla_cluster, tmp_path, monkeypatch):
    monkeypatch.setattr(worker, "is_loopback", lambda host: False)
    app = App("copy")
    app.stream("in").to("out")
    async with connect(ottla_cluster) as client:
        await client.admin.create_topic("in", 1)
    with pytest.raises(OttlaError, match="could read the stores"):
        await app.serve(ottla_cluster.servers[0], http="127.0.0.1:0", data=str(tmp_path))
    allowed = worker.ApplicationWorker(app, ottla_cluster.servers[0], "127.0.0.1:0", str(tmp_path), insecure=True)
    running = asyncio.create_task(allowed.run())
    await until(while_running(running, lambda: allowed.address))
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)


def test_the_metrics_of_connect(tmp_path, capsys):
    assert run(["connect", "run", str(tmp_path / "none.toml"), "--metrics", "192.0.2.1:9404"]) == 1
    assert "OTTLA-INSECURE" in capsys.readouterr().err
