"""A worker of Streams or Connect that names its rack names it in all its fetches."""

import asyncio
from importlib import import_module

import pytest
from typer.testing import CliRunner

from ottla.cli.connect.commands import connect_app
from ottla.cli.streams.commands import streams_app
from ottla.client.client import Client, connect
from ottla.client.consume.fetch_exchange import FetchExchange
from ottla.common.tasks import wait_at_most
from ottla.streams import App
from ottla.streams.runtime.worker import ApplicationWorker

from .clients import with_client
from .world import SimulatedCluster


@pytest.mark.parametrize("command", ["streams run app.py", "connect run connectors.toml", "connect start"])
def test_the_flag_reaches_each_client_of_the_process(command: str, monkeypatch: pytest.MonkeyPatch) -> None:
    (group, name, *arguments), racks = command.split(), []
    monkeypatch.setenv("OTTLA_CLIENT_RACK", "overridden")
    module = import_module(f"ottla.cli.{group}.{name}")
    monkeypatch.setattr(module, name, lambda *_, **__: racks.append(connect("127.0.0.1:1").cluster.rack))
    CliRunner().invoke(streams_app() if group == "streams" else connect_app(), [name, *arguments, "--rack", "near"])
    assert racks == ["near"]


@pytest.mark.slow
def test_an_application_reads_inputs_and_changelogs_in_its_rack(monkeypatch: pytest.MonkeyPatch) -> None:
    app, fetched, send = App("sales"), set(), FetchExchange.send
    app.stream("t", key=int, value=int).count("totals")

    def noted(exchange, source, requested, max_bytes):
        fetched.update((partition.topic, source.rack) for partition, _ in requested)
        return send(exchange, source, requested, max_bytes)

    async def story(cluster: SimulatedCluster, client: Client) -> None:
        async with client.producer(key=int, value=int) as producer:
            await producer.send("t", 1, key=1)
        for _ in range(2):
            await wait_at_most(5, ApplicationWorker(app, cluster.servers[0], None, identity="w", rack="b2").run())
            await asyncio.sleep(1)

    monkeypatch.setattr(FetchExchange, "send", noted)
    with_client(story)
    assert fetched >= {("t", "b2"), ("sales-totals-changelog", "b2")}
    assert all((topic, "b2") in fetched for topic, _ in fetched)
