"""A service that accepts events, delivers them as webhooks, and shows each tenant its deliveries as they happen."""

import argparse
import asyncio
import hmac
import uuid
from base64 import b64decode, b64encode
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import aiohttp
import msgspec
from aiohttp import web
from delivery import Courier, Status, Tenant, Webhook
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor, ConsoleSpanExporter

import ottla.client as ottla

JOBS, STATUSES, GROUP = "webhooks", "webhook-statuses", "couriers"
PAGE = Path(__file__).with_name("status.html")


async def set_up(client: ottla.Client) -> None:
    """At the first start, set the limits for each tenant, and create the topics."""
    if any(topic.name == JOBS for topic in await client.admin.list_topics(current=True)):
        return  # the limits now belong to the operator
    await client.admin.set_queue(GROUP, key_concurrency=5, key_rate=20)
    await client.admin.create_topic(STATUSES, config={"key.index": "true", "retention.ms": 86_400_000}, exist_ok=True)
    await client.admin.create_topic(JOBS, config={"retention.groups": GROUP}, exist_ok=True)


async def work(client: ottla.Client, tenants: Mapping[str, Tenant]) -> None:
    """Deliver webhooks until SIGTERM or Ctrl-C. Any number of processes can do this."""
    connector = aiohttp.TCPConnector(limit=0)  # the queue limits the requests
    async with (
        aiohttp.ClientSession(connector=connector, cookie_jar=aiohttp.DummyCookieJar()) as session,
        client.producer(key=str, value=Status) as statuses,
        client.queue(JOBS, group=GROUP, key=str, value=Webhook) as queue,
    ):
        courier = Courier(tenants, session, lambda tenant, status: statuses.send(STATUSES, status, key=tenant))
        await queue.run(courier.deliver, concurrency=100)


@dataclass
class Api:
    """The HTTP handlers. A tenant logs in with its name and password, and sees only its own key."""

    client: ottla.Client
    jobs: ottla.Producer[str, Webhook]
    tenants: Mapping[str, Tenant]

    def tenant_of(self, request: web.Request) -> str:
        """Return the name of the tenant that has sent a request. Raises status 401."""
        sent = request.headers.get("Authorization", "").encode(errors="replace")
        with suppress(ValueError):
            name = b64decode(sent.removeprefix(b"Basic ")).decode().partition(":")[0]
            if (tenant := self.tenants.get(name)) is not None:
                expected = b"Basic " + b64encode(f"{name}:{tenant.password}".encode())
                if hmac.compare_digest(sent, expected):
                    return name
        raise web.HTTPUnauthorized(headers={"WWW-Authenticate": 'Basic realm="webhooks"'})

    async def accept(self, request: web.Request) -> web.Response:
        """Store an event as a job, and respond with its id once it is on disk."""
        tenant = self.tenant_of(request)
        if request.content_type != "application/json":  # which a form on another site cannot send
            raise web.HTTPUnsupportedMediaType
        try:
            msgspec.json.decode(body := await request.read(), type=msgspec.Raw)
            webhook = Webhook(str(uuid.uuid7()), body.decode())
            await self.jobs.send(JOBS, webhook, key=tenant)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            return web.json_response({"error": str(error)}, status=400)
        except ottla.OttlaError as error:
            return web.json_response({"error": error.code}, status=503)
        return web.json_response({"id": webhook.id}, status=202)

    async def page(self, request: web.Request) -> web.FileResponse:
        """Return the status page."""
        self.tenant_of(request)
        return web.FileResponse(PAGE)

    async def statuses(self, request: web.Request) -> web.StreamResponse:
        """Send the tenant's statuses as server-sent events. After an error, the browser reconnects and resumes."""
        tenant, seen = self.tenant_of(request), request.headers.get("Last-Event-ID", "")
        start = int(seen) + 1 if seen.isdecimal() and len(seen) < 19 else 0
        response = web.StreamResponse(headers={"Content-Type": "text/event-stream", "Cache-Control": "no-store"})
        await response.prepare(request)
        with suppress(ConnectionError, ottla.OttlaError):
            while True:
                records = await self.client.history(STATUSES, tenant, start=start, limit=500, wait_s=30)
                events = b"".join(b"id: %d\ndata: %s\n\n" % (record.offset, record.value) for record in records)
                await response.write(events or b": still here\n\n")
                start = records[-1].offset + 1 if records else start
        return response


@asynccontextmanager
async def serving(client: ottla.Client, tenants: Mapping[str, Tenant], port: int) -> AsyncIterator[str]:
    """Serve the API on this machine, and yield its URL."""
    async with client.producer(key=str, value=Webhook) as jobs:
        api, app = Api(client, jobs, tenants), web.Application(client_max_size=256 << 10)
        app.add_routes([web.post("/events", api.accept), web.get("/", api.page), web.get("/statuses", api.statuses)])
        runner = web.AppRunner(app, handler_cancellation=True, shutdown_timeout=1)
        await runner.setup()
        try:
            await web.TCPSite(runner, "127.0.0.1", port).start()
            yield f"http://127.0.0.1:{runner.addresses[0][1]}"
        finally:
            await runner.cleanup()


async def main(tenants: Mapping[str, Tenant], port: int) -> None:
    """Run the API and a worker."""
    async with ottla.connect() as client:
        await set_up(client)
        async with serving(client, tenants, port) as url:
            print(f"listening at {url}", flush=True)
            await work(client, tenants)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("tenants", type=Path, help="a TOML file with the tenants")
    parser.add_argument("--port", type=int, default=8000)
    parser.add_argument("--trace", action="store_true", help="print OpenTelemetry's spans")
    arguments = parser.parse_args()
    if arguments.trace:
        trace.set_tracer_provider(provider := TracerProvider())
        provider.add_span_processor(BatchSpanProcessor(ConsoleSpanExporter()))
    with suppress(KeyboardInterrupt):
        asyncio.run(main(msgspec.toml.decode(arguments.tenants.read_bytes(), type=dict[str, Tenant]), arguments.port))
