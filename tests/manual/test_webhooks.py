"""The webhook service runs beside a tenant that is slow, one that is down, and one that asks it to wait."""

import asyncio
import base64
import hmac
import json
import os
import shutil
import socket
import subprocess
import sys
from collections import Counter, defaultdict
from contextlib import asynccontextmanager
from pathlib import Path

import aiohttp
import pytest
from aiohttp import test_utils, web

from ottla.client.testing import cluster
from tests.broker.http.event_stream import parsed
from tests.helpers.polling import until

from .pages import ISOLATED, ROOT, blocks_of, main

pytest.importorskip("opentelemetry.sdk", reason="OpenTelemetry is not installed")

EXAMPLE = Path(__file__).parents[2] / "examples/webhooks"
HEALTHY = [f"tenant-{number}" for number in range(20)]
SPANS = ("send webhooks", "process webhooks", "send webhook-statuses")


@pytest.mark.slow
def test_the_tests_of_the_example_pass(tmp_path):
    command = [sys.executable, "-B", "-m", "pytest", "-c", os.devnull, "--rootdir", tmp_path, "--noconftest", EXAMPLE]
    done = subprocess.run(command, capture_output=True, text=True, timeout=100)
    assert done.returncode == 0, done.stdout


@pytest.mark.real_system
def test_the_service_runs_with_the_permissions_of_the_guide(tmp_path):
    if not all(map(shutil.which, ("unshare", "ip", "curl"))) or subprocess.call([*ISOLATED, "true"]):
        pytest.skip("unshare, ip or curl is not installed, or namespaces are not allowed")
    [grants] = [block.text for block in blocks_of(ROOT / "docs/guides/webhooks.md") if "acl grant" in block.text]
    commands = [
        "ottla dev -n 1 --detach --secure",
        "export OTTLA_SERVERS=127.0.0.1:7080",
        "ottla login 127.0.0.1:7080 --user admin --password-file ottla-dev/admin.password -y",
        *grants.splitlines(),
        f"python -B {EXAMPLE}/service.py {EXAMPLE}/tenants.toml    # until Ctrl-C\nlistening at ...",
        "curl -fsu ann:ann-password --json 1 127.0.0.1:8000/events",
        "grep -m 1 retrying < <(curl -fsNu ann:ann-password 127.0.0.1:8000/statuses 2>&1)",
    ]
    (page := tmp_path / "page.md").write_text("".join(["```console\n", *(f"$ {each}\n" for each in commands), "```\n"]))
    assert main(str(page)) == 0


class Endpoints:
    """``slow`` responds only once it is released, and ``busy`` refuses its first request."""

    def __init__(self):
        self.accepted, self.traces, self.running, self.most = defaultdict(list), set(), Counter(), Counter()
        self.released, self.has_refused = asyncio.Event(), False

    async def handle(self, request):
        tenant, headers, body = request.path[1:], request.headers, await request.text()
        signed = f"{headers['Webhook-Id']}.{headers['Webhook-Timestamp']}.{body}".encode()
        signature = base64.b64encode(hmac.digest(f"secret of {tenant}".encode(), signed, "sha256")).decode()
        assert headers["Webhook-Signature"] == f"v1,{signature}"
        self.traces.add(headers["traceparent"].split("-")[1])
        if tenant == "busy" and not self.has_refused:
            self.has_refused = True
            return web.Response(status=429, headers={"Retry-After": "1"})
        self.running[tenant] += 1
        self.most[tenant] = max(self.most[tenant], self.running[tenant])
        try:
            if tenant == "slow":
                await self.released.wait()
        finally:
            self.running[tenant] -= 1
        self.accepted[tenant].append(headers["Webhook-Id"])
        return web.Response(status=204)


@asynccontextmanager
async def service(servers, urls, directory):
    tenants = [f'[{name}]\nurl = "{url}"\nsecret = "secret of {name}"\npassword = "p-{name}"\n' for name, url in urls]
    (directory / "tenants.toml").write_text("".join(tenants))
    command = [sys.executable, "-B", EXAMPLE / "service.py", directory / "tenants.toml", "--port", "0", "--trace"]
    with (output := directory / "output").open("w") as file:
        process = await asyncio.create_subprocess_exec(
            *command, stdout=file, env=os.environ | {"OTTLA_SERVERS": ",".join(servers)}
        )
    try:
        await until(lambda: "\n" in output.read_text() or process.returncode is not None)
        async with aiohttp.ClientSession(output.read_text().split()[2]) as http:
            yield http
    finally:
        if process.returncode is None:
            process.terminate()
        await process.wait()
    assert process.returncode == 0


def login(tenant, password=None):
    return {"Authorization": "Basic " + base64.b64encode(f"{tenant}:{password or f'p-{tenant}'}".encode()).decode()}


async def post(http, tenant, count=1):
    async def one():
        async with http.post("/events", json={"type": "paid"}, headers=login(tenant)) as response:
            assert response.status == 202
            return (await response.json())["id"]

    return sorted(await asyncio.gather(*(one() for _ in range(count))))


async def statuses(response, count):
    found = []
    while len(found) < count:
        found += parsed((await response.content.readuntil(b"\n\n")).decode())
    return found


@pytest.mark.slow
async def test_other_tenants_are_served_beside_a_slow_one_and_one_that_is_down(tmp_path):
    endpoints = Endpoints()
    async with cluster() as servers, test_utils.RawTestServer(endpoints.handle) as server:
        with socket.socket() as closed:
            closed.bind(("127.0.0.1", 0))  # it never listens
            urls = [(name, server.make_url(f"/{name}")) for name in (*HEALTHY, "slow", "busy")]
            urls.append(("down", f"http://127.0.0.1:{closed.getsockname()[1]}/"))
            async with service(servers, urls, tmp_path) as http:
                try:
                    await check_service(http, endpoints)
                finally:
                    endpoints.released.set()
    spans = [json.loads(f"{{\n{each}") for each in (tmp_path / "output").read_text().split("\n{\n")[1:]]
    traces = {name: {it["context"]["trace_id"][2:] for it in spans if it["name"] == name} for name in SPANS}
    assert endpoints.traces <= traces["send webhooks"] & traces["process webhooks"] & traces["send webhook-statuses"]


async def check_service(http, endpoints):
    await post(http, "slow", 150)  # more than the worker has handlers
    down = await post(http, "down", 150)
    async with http.get("/statuses", headers=login(HEALTHY[0])) as live:
        sent = {tenant: await post(http, tenant, 3) for tenant in HEALTHY}
        sent["busy"] = await post(http, "busy")
        await until(lambda: {tenant: sorted(endpoints.accepted[tenant]) for tenant in sent} == sent)
        shown = await statuses(live, 3)
    assert sorted((it.data["id"], it.data["state"]) for it in shown) == [(it, "delivered") for it in sent[HEALTHY[0]]]
    assert (endpoints.accepted["slow"], endpoints.most["slow"]) == ([], 5)

    async with http.get("/statuses", headers=login(HEALTHY[0]) | {"Last-Event-ID": shown[0].identity}) as resumed:
        assert await statuses(resumed, 2) == shown[1:]
    async with http.get("/statuses", headers=login("busy")) as busy:
        attempts = [(it.data["state"], it.data["attempt"], it.data["detail"]) for it in await statuses(busy, 2)]
        assert attempts == [("retrying", 1, "status 429"), ("delivered", 2, "")]
    async with http.get("/statuses", headers=login("down")) as failing:
        assert all(it.data["state"] == "retrying" and it.data["id"] in down for it in await statuses(failing, 2))

    async with http.get("/", headers=login("busy")) as page:
        assert "EventSource" in await page.text()
    for headers in ({}, login("busy", "wrong"), login("nobody"), {"Authorization": "Basic ~"}):
        async with http.get("/statuses", headers=headers) as refused:
            assert refused.status == 401
    async with http.post("/events", data="{", headers=login("busy") | {"Content-Type": "application/json"}) as invalid:
        assert invalid.status == 400


@pytest.mark.real_system
async def test_the_status_page_shows_each_webhook_once_with_its_last_state(tmp_path):
    playwright = pytest.importorskip("playwright.async_api", reason="playwright is not installed")
    from tests.console.browser import CHROMIUM, launch_options

    if CHROMIUM is None:
        pytest.skip("Chromium is not installed")
    async with (
        cluster() as servers,
        test_utils.RawTestServer(Endpoints().handle) as server,
        service(servers, [("busy", server.make_url("/busy"))], tmp_path) as http,
        playwright.async_playwright() as tools,
        await tools.chromium.launch(**launch_options()) as browser,
    ):
        page = await browser.new_page(http_credentials={"username": "busy", "password": "p-busy"})
        await page.goto((tmp_path / "output").read_text().split()[2])
        await playwright.expect(page.get_by_role("status")).to_have_text("Live", timeout=30_000)
        [sent] = await post(http, "busy")
        await playwright.expect(page.locator("tbody td")).to_have_text([sent, "delivered", "2", ""], timeout=30_000)
