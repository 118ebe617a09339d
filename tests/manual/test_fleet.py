"""The example of a fleet runs with Mosquitto under load, with one wrong clock and one late upload."""

import asyncio
import json
import runpy
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

import ottla.client as ottla
from ottla.client.late_records import late_records
from ottla.client.testing import cluster
from tests.client.time_limit import limited
from tests.connect.servers import mosquitto
from tests.helpers.polling import until
from tests.streams.runtime.stopping import stopped

ROOT = Path(__file__).parents[2]
EXAMPLE = ROOT / "examples/fleet"
DEVICES, MINUTE = [f"fleet/{number}" for number in range(60)], 60_000


def test_the_guide_shows_the_example():
    guide = (ROOT / "docs/guides/fleet.md").read_text()
    assert all((EXAMPLE / name).read_text() in guide for name in ("fleet.py", "devices.toml"))


def test_only_a_silent_device_raises_an_alert():
    names = runpy.run_path(str(EXAMPLE / "fleet.py"))
    with names["app"].test() as world:
        for step in range(12):
            for device, ahead_ms in (("right", 0), ("fast", 3 * MINUTE), ("pausing", 0))[: 2 if 2 < step < 9 else 3]:
                world.send("readings", names["Reading"](world.now_ms + ahead_ms, 4.5), key=device)
            world.crash()
            world.advance("10s")
        assert world.read("alerts") == [("pausing", "silent"), ("pausing", "back")]


async def records_of(client, topic, **types):
    async with client.consumer(topic, key=str, **types) as consumer:
        return [record async for record in consumer.read_to_end()]


@pytest.mark.real_system
@limited
async def test_each_reading_is_counted_or_kept(tmp_path):
    from paho.mqtt import publish

    async def send(readings):
        messages = [(device, json.dumps({"at": at, "celsius": 4.5}), 1) for device, at in readings]
        await asyncio.to_thread(publish.multiple, messages, "127.0.0.1", int(url.rpartition(":")[2]))
        sent.extend(readings)

    async def has_all():
        return len(await records_of(client, "readings")) >= len(sent)

    async def is_subscribed():
        await send([("fleet/probe", began_ms)])
        return await records_of(client, "readings")

    async def counts():
        results = await records_of(client, "readings-per-minute", value=dict)
        found = {(it.key, it.timestamp_ms // MINUTE): it.value["readings"] for it in results if it.key in DEVICES}
        return len(found) >= len(expected) and found

    async def late():
        found = await late_records(client.cluster, "fleet")
        return found and found[0].records >= 30 and found

    with mosquitto() as url, cluster() as servers:
        address, sent = ",".join(servers), []
        (tmp_path / "devices.toml").write_text(
            (EXAMPLE / "devices.toml").read_text().replace("mqtt://127.0.0.1:1883", url)
        )
        ottla_command = [sys.executable, "-P", "-m", "ottla.cli.main"]
        async with ottla.connect(servers) as client:
            for topic in ("readings", "readings-per-minute", "alerts"):
                await client.admin.create_topic(topic)
            began_ms = (client.cluster.time.now_ms() // MINUTE - 3) * MINUTE
            app = runpy.run_path(str(EXAMPLE / "fleet.py"))["app"]
            worker = asyncio.create_task(app.serve(address, data=str(tmp_path / "state")))
            with subprocess.Popen(
                [*ottla_command, "connect", "run", "devices.toml", "--servers", address], cwd=tmp_path
            ) as source:
                try:
                    await until(is_subscribed, interval_s=0.2)
                    sent.clear()
                    times = range(began_ms, began_ms + 2 * MINUTE, 2_000)
                    for some in (times[at : at + 10] for at in range(0, len(times), 10)):
                        await send([(device, at) for at in some for device in DEVICES])
                        await until(has_all, interval_s=0.2)
                    now_ms = client.cluster.time.now_ms()
                    await send([("fleet/fast", now_ms + 10 * MINUTE), *((device, now_ms) for device in DEVICES)])
                    await send([("fleet/offline", at) for at in times[:30]])
                    expected = Counter((device, at // MINUTE) for at in times for device in DEVICES)
                    assert await until(counts, interval_s=0.2) == expected
                    [found] = await until(late, interval_s=0.2)
                finally:
                    source.terminate()
                    await stopped(worker)
            assert {record.key for record in await records_of(client, "dlq.streams-fleet")} == {"fleet/offline"}
            assert (found.step, found.records) == ("minutes", 30)
            assert now_ms - began_ms - MINUTE < found.grace_ms < 10 * MINUTE
        for command in (["status"], ["streams", "top", "fleet"]):
            shown = await asyncio.to_thread(
                subprocess.check_output, [*ottla_command, *command, "--servers", address], text=True
            )
            assert "minutes has 30 late records, which grace=" in shown
