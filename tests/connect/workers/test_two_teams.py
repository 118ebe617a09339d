"""Two teams with only the team's grant run Connect and Streams, and nothing of one reaches the other."""

import json
import re
import sqlite3
from base64 import b64encode
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, closing
from pathlib import Path
from typing import Any, NamedTuple

import aiohttp
import pytest
from aiohttp import web

from ottla.client.spi.connect_topics import descriptions_through_node
from ottla.connect.configuration import check_connector
from ottla.connect.run import run
from ottla.connect.workers.configs import TargetState, created
from ottla.connect.workers.groups import group_of
from ottla.connect.workers.overview import change_through
from ottla.connect.workers.start import run_worker
from ottla.streams import App
from ottla.streams.runtime.worker import ApplicationWorker
from tests.connect.teams import Shared, in_background, shared_cluster, values
from tests.connect.workers.running import workers
from tests.helpers.polling import until

pytestmark = pytest.mark.slow

MARKER = "zebra"
MONITORED = {
    "GET /",
    "GET /metrics",
    "GET /admin/loggers",
    "GET /admin/loggers/{logger}",
    "GET /connector-plugins",
    "GET /connectors",
    "GET /connectors/{name}/status",
    "GET /connectors/{name}/tasks/{task}/status",
}
OF_CONNECT = MONITORED | {
    "GET /health",
    "PUT /admin/loggers/{logger}",
    "GET /connector-plugins/{plugin}/config",
    "PUT /connector-plugins/{plugin}/config/validate",
    "POST /connectors",
    *(f"{method} /connectors/{{name}}" for method in ("GET", "DELETE")),
    *(f"{method} /connectors/{{name}}/config" for method in ("GET", "PUT", "PATCH")),
    *(f"{method} /connectors/{{name}}/offsets" for method in ("GET", "PATCH", "DELETE")),
    *(f"GET /connectors/{{name}}/{part}" for part in ("tasks", "topics")),
    *(f"PUT /connectors/{{name}}/{part}" for part in ("pause", "resume", "stop", "topics/reset")),
    *(f"POST /connectors/{{name}}/{part}" for part in ("restart", "tasks/{task}/restart")),
}
OF_STREAMS = {
    "GET /metrics",
    "GET /health/live",
    "GET /v1/stores/{store}",
    "GET /v1/stores/{store}/{key}",
    "GET /v1/{what}/{store}/{key}",
    "POST /internal/stores/{store}",
    "GET /internal/copies/{subtopology}/{number}",
}
"""The routes of the workers' ports. Add a new one here, and to MONITORED if it shows no settings or records."""


SHOWING = [route for route in OF_CONNECT if route.startswith("GET /connectors")]


class Ports(NamedTuple):
    connect: str
    streams: str


@asynccontextmanager
async def working(shared: Shared, team: str, word: str, directory: Path) -> AsyncIterator[Ports]:
    """Run a chain: a table, a standalone source, an application, and a standalone sink. A worker copies a file."""
    directory.mkdir()
    own = f"{team}.{word}"
    with closing(sqlite3.connect(directory / "in.db")) as database:
        database.executescript(f"CREATE TABLE {word}({word} TEXT PRIMARY KEY); INSERT INTO {word} VALUES ('{word}')")
    copy = sqlite3.connect(directory / "out.db")
    copy.execute(f"CREATE TABLE copy({word} TEXT PRIMARY KEY)")
    (directory / f"{word}.log").write_text(f"{word}\n")
    source = {
        "use": "sqlite-source",
        "file": str(directory / "in.db"),
        "tables": [word],
        "topic": team + ".{table}",
        "append_only": True,
    }
    sink = {"use": "sqlite-sink", "file": str(directory / "out.db"), "table": "copy", "topics": [own]}
    archive = {"use": "files-sink", "directory": str(directory), "format": "parquet", "topics": [own]}
    standalone = [check_connector(f"{own}-{number}", each) for number, each in enumerate((source, sink, archive))]
    (file := directory / "log.toml").write_text(
        f'["{own}"]\nuse = "files-source"\nfiles = "{word}.log"\ntopic = "{own}-lines"\n'
    )
    app = App(f"{own}-app", on_error="dead_letter")
    app.stream(own, value=str).key_by(lambda _: word, key=str).count("counts").map(str).to(f"{own}-counts")
    application = ApplicationWorker(app, shared.servers, "127.0.0.1:0", str(directory))
    await shared.add_user(team, is_team=True)
    async with AsyncExitStack() as stack:
        stack.callback(copy.close)
        options = {"group": f"{team}.workers", "environment": shared.environment(team)}
        (worker,) = stack.enter_context(workers(shared.running, directory, 1, **options))
        assert await shared.command(team, f"connect apply {file} --group {team}.workers --yes") == 0
        with shared.login(team):
            task = await stack.enter_async_context(in_background(run(standalone, shared.servers)))
            await shared.has(own, word.encode(), task)
            await shared.has(f"connect-offsets.{own}-0", b"topic_id", task)
            task = await stack.enter_async_context(in_background(application.run()))
            await shared.has(f"{own}-counts", b"1", task)
        await shared.has(f"{own}-lines", word.encode(), task)
        await until(lambda: copy.execute("SELECT * FROM copy").fetchall())
        yield Ports(worker.url, f"http://{application.address}")


async def ask(user: str, method: str, url: str, body: Any = None) -> tuple[int, str]:
    headers = {"authorization": "Basic " + b64encode(f"{user}:{user}".encode()).decode()}
    async with aiohttp.ClientSession() as session, session.request(method, url, headers=headers, json=body) as response:
        return response.status, await response.text(errors="replace")


async def ask_route(user: str, port: str, route: str, connector: str, key: str) -> tuple[int, str]:
    method, path = route.split()
    names = {"name": connector, "store": "counts", "key": key, "what": "windows", "logger": "root", "plugin": "x"}
    path = re.sub(r"\{(\w+)\}", lambda found: names.get(found[1], "0"), path)
    return await ask(user, method, port + path + "?expand=status" * (path == "/connectors"))


async def test_nothing_of_one_team_reaches_the_other(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    caplog: pytest.LogCaptureFixture,
) -> None:
    served: set[str] = set()
    add_routes = web.Application.add_routes

    def recording(site: web.Application, routes: Any) -> Any:
        added = add_routes(site, routes)
        served.update(f"{each.method} {each.resource.canonical}" for each in site.router.routes())
        return added

    async with AsyncExitStack() as stack:
        shared = stack.enter_context(shared_cluster(tmp_path))
        monkeypatch.setattr(web.Application, "add_routes", recording)
        with shared.login("admin"):  # the other workers are processes, whose routes cannot be seen from here
            async with in_background(run_worker(shared.servers, group_of(), "127.0.0.1:0")) as task:
                await shared.has("connect-status", b"slots", task)
        a = await stack.enter_async_context(working(shared, "a", "tea", tmp_path / "a"))
        b = await stack.enter_async_context(working(shared, "b", MARKER, tmp_path / "b"))
        assert {route for route in served if not route.startswith("HEAD")} == OF_CONNECT | OF_STREAMS
        assert "may not" not in "".join(each.getMessage() for each in caplog.records if "ottla.co" in each.name)
        theirs, seen = f"b.{MARKER}", []

        # the workers' ports
        for port, own_port, routes in ((b.connect, a.connect, OF_CONNECT), (b.streams, a.streams, OF_STREAMS)):
            for route in sorted(routes):
                status, text = await ask_route("a", port, route, theirs, MARKER)
                assert status == (200 if "/health" in route else 403), route
                seen.append(text.replace(f"group:{theirs}-app", ""))  # the refusal names the port's application
                if route.startswith("GET") and "plugin" not in route:
                    status, text = await ask_route("a", own_port, route, "a.tea", "tea")
                    assert status not in (401, 403), route
                    seen.append(text)
        assert (await ask("a", "PUT", f"{a.connect}/connectors/a.tea/pause"))[0] == 202

        # the topics, and what nodes read for a user
        async with shared.client("a") as client:
            for topic in await client.admin.list_topics():
                seen += [topic.name, repr(await values(client, topic.name))]
            seen += [repr(page) async for page in descriptions_through_node(client.cluster)]
            assert "a.tea" in seen[-1]
        node = f"http://{shared.servers}/v1"
        for path in ("connectors", "connectors?group=a.workers", "connectors/a.tea-0/offsets", "streams"):
            status, text = await ask("a", "GET", f"{node}/{path}")
            assert (status, "tea" in text or "a.workers" in text) == (200, True), path
            seen.append(text)
        assert (await ask("a", "GET", f"{node}/connectors/{theirs}-0/offsets"))[0] == 403
        capsys.readouterr()
        for line in ("ls --group a.workers", "show a.tea --group a.workers -o json", "offsets a.tea-0", "dead a.tea"):
            assert await shared.command("a", f"connect {line}") == 0
        assert await shared.command("a", "connect offsets a.tea-0 --reset --yes") == 0
        seen.append("".join(capsys.readouterr()))
        assert [text for text in seen if MARKER in text] == []
        for line in ("ls --group b.workers", f"offsets {theirs}-0", f"offsets {theirs}-0 --reset --yes"):
            assert await shared.command("a", f"connect {line}") != 0

        await check_the_metrics_user(shared, b, theirs)
        await check_stored_secrets(shared, a, capsys)


async def check_the_metrics_user(shared: Shared, ports: Ports, connector: str) -> None:
    await shared.add_user("prometheus")
    async with shared.client() as admin:
        await admin.admin.grant("prometheus", "describe", ["cluster", "topic:*"])
    for route in sorted(OF_CONNECT - {"GET /health", "GET /connector-plugins"}):
        status, text = await ask_route("prometheus", ports.connect, route, connector, MARKER)
        assert (status != 403, f"{MARKER}.log" in text) == (route in MONITORED, False), route
    assert (await ask("prometheus", "GET", f"{ports.connect}/connectors?expand=info"))[0] == 403
    for route in sorted(OF_STREAMS - {"GET /health/live"}):
        status, _ = await ask_route("prometheus", ports.streams, route, connector, MARKER)
        assert status == (200 if route in MONITORED else 403), route


async def check_stored_secrets(shared: Shared, ports: Ports, capsys: pytest.CaptureFixture[str]) -> None:
    """An earlier release has stored a secret. The connector can be changed, and nothing shows the secret."""
    stored = {"use": "http-sink", "topics": "a.none", "url": "http://127.0.0.1:1/", "headers": "X-Api-Key: hunter2"}
    records = created("a.hook", stored, TargetState.STOPPED)
    await change_through(lambda: shared.client("a"), group_of("a.workers"), lambda _: records)
    url = f"{ports.connect}/connectors/a.hook/config"

    async def shown() -> str:
        status, text = await ask("a", "GET", url)
        return text if status == 200 else ""

    status, text = await ask("a", "PUT", url, {**json.loads(await until(shown)), "topics": "a.other"})
    assert status == 200
    assert any(each and b"hunter2" in each and b"a.other" in each for each in await shared.values("a.workers-configs"))
    seen = [text, *[(await ask_route("a", ports.connect, route, "a.hook", ""))[1] for route in SHOWING]]
    seen.append((await ask("a", "GET", f"http://{shared.servers}/v1/connectors/a.hook?group=a.workers"))[1])
    assert await shared.command("a", "connect show a.hook --group a.workers -o json") == 0
    assert [text for text in (*seen, *capsys.readouterr()) if "hunter2" in text] == []
    assert (await ask("a", "PATCH", url, {"headers": "X-Api-Key: hunter3"}))[0] == 400
