"""The part of the matrix of damage (tests/simulation/damage) for the files that only real nodes have."""

import asyncio
from pathlib import Path
from random import Random

import pytest

from ottla.backup.create import BackupSelection, make_backup
from ottla.backup.locations import DirectoryLocation
from ottla.client.client import connect
from tests.simulation.damage.files import HARMS, HISTORY, REAL_KINDS, harmed, kind_of, unknown_kinds

from .harness import Cluster, NodeProcess

pytestmark = [pytest.mark.processes, pytest.mark.slow]

LOGIN = {"user": "admin", "password": "a long password"}


def files_of(node: NodeProcess) -> dict[str, bytes]:
    paths = (path for path in node.directory.rglob("*") if path.is_file())
    return {str(path.relative_to(node.directory)): path.read_bytes() for path in paths}


async def secure(node: NodeProcess, ca: Path, *, plain_text: bool) -> dict[str, bytes]:
    """Set mode on, stop the node, and return its files."""
    async with connect(node.address, ca=ca, **LOGIN) as client:
        await client.admin.set_security_mode("on", plain_text=plain_text)
    await node.stop()
    return files_of(node)


@pytest.mark.quick_cases(harm=2)
@pytest.mark.parametrize("harm", HARMS)
async def test_a_secured_node_replaces_its_other_files(tmp_path: Path, harm: str) -> None:
    secret, ca = tmp_path / "cluster.key", tmp_path / "ca.pem"
    secret.write_text("the secret of this cluster, long enough for a CA")
    secret.chmod(0o600)
    async with asyncio.timeout(180), Cluster(tmp_path, 1, "--secret-file", str(secret)) as cluster:
        node = cluster.node(1)
        async with connect(node.address) as client, client.producer() as producer:
            await client.admin.create_topic("t", partitions=1)
            await producer.send("t", b"kept")
            await make_backup(client, DirectoryLocation(tmp_path / "backups"), BackupSelection())
            await client.admin.add_user(*LOGIN.values(), is_super=True)
            await client.admin.set_security_mode("trial")
            while not (await client.admin.describe_cluster()).nodes[0].details.tls.fingerprint:
                await asyncio.sleep(0.02)
        ca.write_bytes((node.directory / "tls" / "ca.pem").read_bytes())
        older = await secure(node, ca, plain_text=True)
        (node.directory / "tls" / "node.pem").unlink()  # so that the next one differs
        await cluster.start()
        files = await secure(node, ca, plain_text=False)
        assert not unknown_kinds(files), "add these kinds of files to the matrix of damage"

        for name in (*REAL_KINDS, *(name for name in files if kind_of(name) == HISTORY)):
            data = harmed(harm, name, [older.get(name, b""), files[name]], Random(name))
            if data is None:
                (node.directory / name).unlink()
            else:
                (node.directory / name).write_bytes(data)
        await cluster.start()
        async with connect(node.address, ca=ca, **LOGIN) as client, client.consumer("t") as consumer:
            assert [record.value async for record in consumer.read_to_end()] == [b"kept"]
        await node.stop()
        assert (node.directory / "login-required").read_bytes() == files["login-required"]
