"""The Dockerfile's steps give a node that is usable through published ports."""

import re

import pytest

from .host import Host, blocks
from .image import REQUIRED, build, in_context, source_files
from .isolation import CLONE


def test_the_context_has_all_files_of_the_packages() -> None:
    packages = tuple(f"{marker.parent.name}/" for marker in CLONE.glob("*/py.typed"))
    needed = [name for name in source_files() if name.startswith(packages)]
    assert in_context(needed) == set(needed)


def test_the_context_has_no_secrets() -> None:
    names = ("cluster.key", "secrets/admin.password", ".env", "billing.pem", "ottla.toml", ".git/config", "token")
    assert not in_context([f"{place}{name}" for name in names for place in ("", "cli/", "broker/http/console/")])


def test_the_build_fails_without_the_compiled_data_path() -> None:
    assert f"RUN {REQUIRED} /opt/ottla/bin/pip install" in (CLONE / "Dockerfile").read_text()


@pytest.mark.nightly
@pytest.mark.parametrize(
    "form",
    [pytest.param("interpreted", marks=pytest.mark.real_system), pytest.param("compiled", marks=pytest.mark.nightly)],
)
def test_the_image_runs_unprivileged_with_a_read_only_root(form: str, host: Host) -> None:
    build(host.state, form)
    start, stop = blocks("compose.md")["A single node"]
    host.type(start)
    host.type("ottla cert ca > ca.pem; mkdir secrets; cp single.password secrets/admin.password")
    host.check_records()
    assert (host.state / "volumes/single/identity.json").stat().st_uid == 1000
    assert "Read-only file system" in host.type("docker exec single touch /tmp/file", code=1)
    assert f"data path is {form}" in host.type("docker exec single ottla --version")
    host.type("docker exec single python -c 'import jwt, obstore'")
    host.type(stop)


@pytest.mark.real_system
def test_the_node_advertises_other_published_ports(host: Host) -> None:
    build(host.state, "linked")
    options = " ".join(re.findall(r"`(-e \S+ -p \S+)`", (CLONE / "docs/guides/compose.md").read_text()))
    host.type(
        f"docker build -t ottla .; docker run -d --name single -v single:/data -e OTTLA_INSECURE=true {options} ottla"
    )
    host.type("export OTTLA_SERVERS=127.0.0.1:8080\n")
    host.type("ottla health -w --exit-when-healthy --timeout 120; echo tea | ottla produce orders")
    assert "127.0.0.1:9192" in host.type("ottla node ls")
