"""The commands of docs/guides/compose.md and compose-recovery.md work, and lose no record."""

import json
import sys

import pytest

from .host import Host, blocks
from .image import build

HEALTHY = "ottla health -w --exit-when-healthy --timeout 120"


def install(host: Host) -> dict[str, list[str]]:
    """Install the cluster as a user whose id is not that of the nodes. Returns the remaining sections."""
    page = blocks("compose.md") | blocks("compose-recovery.md")
    del page["A single node"]  # test_image.py
    build(host.state, "linked")
    host.type(*page.pop("Install a cluster"))
    assert "tea\n" in host.type(*page.pop("Connect"))
    host.check_records()
    return page


@pytest.mark.nightly
@pytest.mark.real_system
def test_clients_work_on_the_host_and_in_containers(host: Host) -> None:
    install(host)


def type_under_load(host: Host, *scripts: str) -> None:
    for script in scripts:
        with host.load():
            host.type(script)


@pytest.mark.nightly
def test_the_procedures_lose_nothing(host: Host) -> None:
    page = install(host)
    host.type("ottla config set leader.replication.throttled.rate=50000")
    del page["Recover"], page["Change the secret"]
    type_under_load(host, "".join(page.pop("Scale up and down")), *map("".join, page.values()))


@pytest.mark.nightly
def test_a_changed_secret_is_refused_and_the_cluster_survives_a_reboot(host: Host) -> None:
    page = install(host)
    host.type(page["Upgrade"][0].splitlines(keepends=True)[0])  # defines roll
    host.type("cp secrets/cluster.key leaked.key; ottla secure status --secret-file leaked.key")
    type_under_load(host, *page["Change the secret"])
    host.type("ottla secure status --secret-file secrets/cluster.key; ! ottla secure status --secret-file leaked.key")
    assert (host.directory / "ca.pem").read_text().count("BEGIN CERTIFICATE") == 1

    host.type(f"docker reboot; {HEALTHY}")
    host.check_records()


@pytest.mark.nightly
def test_the_cluster_recovers_from_two_lost_volumes(host: Host) -> None:
    page = install(host)
    host.type("for node in b c; do docker compose rm --stop --force $node; docker volume rm ottla_data-$node; done")
    inspect, recover = page["Recover"]
    cluster_id = json.loads((host.state / "volumes/ottla_data-a/identity.json").read_text())["cluster_id"]
    assert "recover --from 1" in host.type(inspect)
    host.type(recover.replace("--from 1", f"--from 1 --cluster-id={cluster_id}"))
    assert json.loads(host.type("ottla secure status -o json 2>/dev/null"))[0]["mode"] == "on"
    host.check_records()


@pytest.mark.real_system
def test_no_round_of_a_secret_change_can_be_skipped(host: Host) -> None:
    build(host.state, "linked")
    host.type("mkdir secrets; ottla generate compose > compose.yaml")
    script = "from tests.deployment.docker import *; job = read_services()['copy-secrets']; "
    script += "sys.exit(subprocess.call(Engine(Path(os.environ['STATE'])).create('job', job)))"

    def copy(*secrets: str, code: int = 0) -> list[str]:
        host.type("rm -f secrets/*")
        for name, secret in zip(("cluster.key", "previous.key"), secrets, strict=False):
            (host.directory / "secrets" / name).write_text(secret)
        assert ("Restore it" in host.type(f'{sys.executable} -c "{script}"', code)) == bool(code)
        return [file.read_text() for file in sorted((host.state / "volumes/ottla_secrets").glob("*.key"))]

    assert copy("old") == copy("new", code=1) == copy("new", "old", code=1) == ["old"]
    assert copy("old", "new") == copy("new", code=1) == ["old", "new"]
    assert copy("new", "old") == copy("new", "old") == ["new", "old"]
    assert copy("new") == ["new"]

    password = host.state / "volumes/ottla_secrets/admin.password"
    assert password.read_text() == "", "with which the nodes refuse to found a cluster"
    password.unlink()  # as in an installation of an earlier release
    copy("new")
    assert not password.exists()
