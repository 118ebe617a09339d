"""The internal topics of Java's Kafka Streams stay bounded with default settings, although its keys keep changing."""

import asyncio
import os
from pathlib import Path

import pytest

from tests.age.aged_programs import site_in
from tests.helpers.fake_clock import DAY_S

from .registry import CACHE, WORD_COUNT

pytestmark = [
    pytest.mark.real_system,
    pytest.mark.nightly,
    pytest.mark.skipif(WORD_COUNT is None, reason="Kafka Streams is not installed"),
]

DAYS, KEYS_A_DAY = 30, 200
# The days of input that a topic may have. Segments close after a week, and tombstones stay until the next one.
DAYS_KEPT = {"keys-repartition": 1, "hours-changelog": 9, "sessions-changelog": 9, "open-changelog": 12}


async def test_thirty_days_of_new_keys(tmp_path):
    async with site_in(tmp_path, "log.cleaner.backoff.ms=200", retention_ms=None) as site:
        admin = site.client.admin
        await admin.create_topic("visits", 1)
        program = Path(__file__).with_name("ChangingKeys.java")
        with (tmp_path / "java.log").open("wb") as log:
            java = await asyncio.create_subprocess_exec(
                *("java", "-Xmx256m", "-cp", f"{CACHE / 'streams' / 'jars'}{os.sep}*", program),
                *(site.node.kafka_address, tmp_path / "state"),
                stdin=asyncio.subprocess.PIPE,
                stdout=log,
                stderr=log,
            )
        site.stack.push_async_callback(java.communicate, b"\n")

        def size_of(name):
            return sum(each.stat().st_size for each in site.node.directory.rglob(f"app-{name}-0/*.log"))

        async def has_handled(count):
            groups = [each.group_id for each in (await admin.list_groups()).groups]
            partitions = (await admin.describe_group("app")).partitions if "app" in groups else ()
            return [each.committed for each in partitions] == [count] * 2

        async def has_time(time_ms):
            async with site.client.producer() as producer:
                return (await producer.send("clock", b"")).timestamp_ms >= time_ms

        await admin.create_topic("clock", 1, config={"message.timestamp.type": "LogAppendTime"})
        for day in range(DAYS):
            site.clock.set(day * DAY_S)
            await site.until(lambda: has_time(site.now_ms() - 60_000))
            async with site.client.producer(key=str, value=str) as producer:
                for value in "open", "close":
                    for number in range(KEYS_A_DAY):
                        producer.send_nowait("visits", value, f"{day:02}-{number:03}", timestamp_ms=site.now_ms())
            await site.until(lambda day=day: has_handled(2 * KEYS_A_DAY * (day + 1)))
            await asyncio.sleep(2)  # the node's grace for the jump, and a check of retention and compaction
            if not day:
                daily = {name: size_of(name) for name in DAYS_KEPT}
                daily["keys-repartition"] = daily["open-changelog"]  # it may have been purged already
        await site.until(lambda: all(size_of(name) <= days * daily[name] for name, days in DAYS_KEPT.items()))
        assert len(await site.values("visits")) == 2 * KEYS_A_DAY * DAYS
