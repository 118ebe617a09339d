"""A real worker's failures enter the timeline, although nobody asks for the connectors."""

import asyncio
from contextlib import suppress
from pathlib import Path

import pytest

from ottla.client import OttlaError, connect, sync
from ottla.client.testing import cluster
from ottla.connect.tasks.audit import ConnectorChange, report
from ottla.connect.workers.groups import group_of
from tests.broker.http.rest.requests import ask
from tests.connect.workers.beating import configuration
from tests.connect.workers.running import workers
from tests.console.programs import command
from tests.helpers.polling import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.processes]


def test_a_failed_task_and_a_missing_worker_are_events(tmp_path: Path) -> None:
    def failures(connector: str) -> list[str]:
        found = ask(servers, f"/v1/history/events?kinds=connector_failed&resource=connector:{connector}")
        return [event["text"] for event in found["events"]]

    def has_joined() -> bool:
        with sync.connect(servers) as client, suppress(OttlaError):
            return bool(client.admin.describe_group(group_of("connect").name).members)
        return False

    path = configuration(tmp_path, "logs", "locked")
    path.write_text("Locked".join(path.read_text().rsplit("Beating", 1)))
    with cluster(num_partitions=1) as servers:
        with workers(servers, tmp_path, 1):
            wait_until(has_joined)  # its REST API responds earlier
            assert command(servers, "apply", str(path), "--yes") == 0
            assert "login failed" in wait_until(lambda: failures("locked"))[0]
            assert failures("logs") == []
        assert wait_until(lambda: failures("logs")) == ["No worker runs."]
        assert len(failures("locked")) == 1


def test_a_change_names_the_worker_group(tmp_path: Path) -> None:
    def changes() -> list[str]:
        events = ask(servers, "/v1/history/events?kinds=change")["events"]
        return [event["resource"] for event in events if event["resource"].startswith("connector:")]

    async def change() -> None:
        async with connect(servers) as client:
            await client.admin.create_topic("pay-configs")
            await report(client, ConnectorChange("pay-configs", "logs", "restart", {}, {}))

    with cluster(num_partitions=1) as servers:
        asyncio.run(change())
        assert wait_until(changes) == ["connector:pay/logs"]
