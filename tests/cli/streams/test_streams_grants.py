"""A refusal names all grants that an application needs, as commands that work."""

import asyncio
import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest

from ottla.cli.main import run
from ottla.cli.streams.run import load_app
from ottla.client import NotAuthorized, connect, sync
from ottla.client.testing import cluster
from tests.helpers.polling import until
from tests.streams.runtime.stopping import stopped

pytestmark = pytest.mark.slow

PROGRAM = """
from ottla.streams import App

app = App("{name}")
app.stream("orders", key=str, value=str){steps}.to("{name}.out")
"""


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    (secret := tmp_path_factory.mktemp("cluster") / "cluster.key").write_text("0123456789abcdef" * 2)
    with cluster(secret_file=str(secret), num_partitions=1, group_initial_rebalance_delay_ms=0) as running:
        with sync.connect(running) as client, client.producer() as producer:
            producer.send("orders", b"tea", key=b"ann")
            for user in ("admin", "sales", "copy", "ids"):
                client.admin.add_user(user, "secret", is_super=user == "admin")
            client.admin.grant("ids", "read,write,create", "topic:*")
            client.admin.grant("ids", "read", "group:ids")
            client.admin.set_security_mode("on")
        yield ",".join(running)


@pytest.mark.parametrize(
    ("name", "steps"), [("sales", '.repartition().count("counts")'), ("copy", ""), ("ids", '.count("counts")')]
)
def test_the_commands_of_one_refusal_are_enough(
    servers: str,
    name: str,
    steps: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    def commands_of(text: str) -> list[str]:
        return [line.strip() for line in text.splitlines() if line.startswith("  ottla acl grant")]

    async def work() -> None:
        async def has_output() -> bool:
            if f"{name}.out" not in {topic.name for topic in await client.admin.list_topics()}:
                return False
            return bool((await client.admin.describe_topic(f"{name}.out")).partitions[0].end_offset)

        worker = asyncio.create_task(load_app(str(program)).serve(servers, data=str(tmp_path)))
        try:
            async with connect(servers) as client:
                await until(has_output, explain=lambda: worker)
        finally:
            await stopped(worker)

    (program := tmp_path / f"{name}.py").write_text(PROGRAM.format(name=name, steps=steps))
    (password := tmp_path / "password").write_text("secret")
    for variable, value in {"USER": name, "PASSWORD_FILE": str(password), "SERVERS": servers}.items():
        monkeypatch.setenv(f"OTTLA_{variable}", value)
    assert run(["streams", "plan", str(program)]) != 0
    commands = commands_of("".join(capsys.readouterr()))
    with pytest.raises(NotAuthorized) as refused:
        asyncio.run(load_app(str(program)).serve(servers, data=str(tmp_path)))
    assert commands == commands_of(refused.value.hint) != []
    assert name == "ids" or any(f"dlq.streams-{name}" in command for command in commands)  # a step may write there
    assert name != "ids" or refused.value.resource == "transactional-id:ids-*"

    monkeypatch.setenv("OTTLA_USER", "admin")
    assert {run(shlex.split(command)[1:]) for command in commands} == {0}
    monkeypatch.setenv("OTTLA_USER", name)
    assert run(["streams", "plan", str(program)]) == 0
    asyncio.run(work())
