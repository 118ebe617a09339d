"""Follows "A topic config" of contributing.md in a copy of the source. The clients are those of the unchanged tree."""

import asyncio
import os
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from confluent_kafka.admin import AdminClient, ConfigResource

from tests.manual.pages import blocks_of
from tests.upgrade.releases import PACKAGES, ROOT

from .harness import Cluster, ottla

pytestmark = [pytest.mark.processes, pytest.mark.slow]

NAME = "example.delay.ms"
LOG_CONFIG = f"""
from ottla.broker.replication.log_configs import log_config
from ottla.raft.metadata.commands import CreateTopic
from ottla.raft.metadata.feature_levels import NEWEST
from tests.broker.small_quorum import TOPIC, A, SmallQuorum

quorum = SmallQuorum(A)
quorum.decide(CreateTopic("t", TOPIC, configs={{"{NAME}": "9"}}, level=NEWEST))
print(log_config(quorum.image, quorum.image.topics["t"], A).example_delay_ms)
"""


def insert(path: Path, after_last: str, text: str) -> None:
    before, found, after = path.read_text().rpartition(after_last)
    assert found, f"{path.name} lacks {after_last!r}"
    path.write_text(before + found + text + after)


def edited_copy(directory: Path, rule: str, field: str) -> dict[str, str]:
    """Copy the source, make the recipe's two edits, and return the environment in which Python imports the copy."""
    for package in PACKAGES:
        shutil.copytree(ROOT / package, directory / "ottla" / package, ignore=shutil.ignore_patterns("*.so"))
    insert(directory / "ottla/protocol/config_tables.py", "    topic={\n", rule)
    insert(directory / "ottla/log/config.py", "    local_retention_bytes: int | None = None", f"\n    {field}")
    others = {name: value for name, value in os.environ.items() if not name.startswith("OTTLA_")}
    return {**others, "PYTHONPATH": os.pathsep.join([str(directory), str(ROOT)])}


def in_kafka(servers: str) -> str:
    admin = AdminClient({"bootstrap.servers": servers})
    [described] = admin.describe_configs([ConfigResource("topic", "orders")]).values()
    return described.result()[NAME].value


async def test_a_config_with_only_a_rule_and_a_field_is_created_set_and_described(tmp_path: Path) -> None:
    rule, field, commands = (
        block.text
        for block in blocks_of(ROOT / "docs/internals/contributing.md")
        if block.options.get("tested", "").endswith(Path(__file__).name)
    )
    environment = edited_copy(tmp_path / "copy", rule, field)
    cluster = Cluster(tmp_path, 1, kafka=True)
    cluster.node(1).environment = environment
    async with cluster:
        values = []
        for line in commands.splitlines():
            if not line.startswith("ottla dev"):
                done = await asyncio.to_thread(ottla, *shlex.split(line)[1:], "--servers", *cluster.servers)
                assert done.returncode == 0, done.stderr
                values.append(await asyncio.to_thread(in_kafka, cluster.kafka_servers))
    assert values == ["5000", "7000", "7000"]
    assert NAME in done.stdout
    command = [sys.executable, "-c", LOG_CONFIG]
    assert await asyncio.to_thread(subprocess.check_output, command, env=environment, cwd=tmp_path) == b"9\n"
