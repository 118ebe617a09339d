"""``ottla-client`` works with only its own requirements, and beside the full distribution."""

import importlib.metadata
import os
import subprocess
import sys
from pathlib import Path

import pytest
from packaging.requirements import Requirement

from ottla.client.version import VERSION

pytestmark = pytest.mark.slow
ROOT = Path(__file__).parents[2]


def install(source: Path, target: Path) -> Path:
    pip = [sys.executable, "-m", "pip", "install", "--no-deps", "--no-build-isolation", "--no-index", "--no-compile"]
    interpreted = os.environ | {"OTTLA_INTERPRETED": "1", "OTTLA_REQUIRE_COMPILED": "0"}
    subprocess.run([*pip, "--target", target, source], env=interpreted, check=True, timeout=300)
    return target


def link_requirements(distribution: importlib.metadata.Distribution, target: Path) -> None:
    for requirement in map(Requirement, distribution.requires or ()):
        assert not requirement.name.startswith("ottla"), "a stranger could publish that name"
        if requirement.marker is None or requirement.marker.evaluate({"extra": ""}):
            library = importlib.metadata.distribution(requirement.name)
            for name in {file.parts[0] for file in library.files} - {"..", "__pycache__", *os.listdir(target)}:
                (target / name).symlink_to(library.locate_file(name))
            link_requirements(library, target)


def run(program: str, *sites: Path) -> str:
    """Return all output of a program that sees only these installations and their requirements."""
    path = [str(directory) for site in sites for directory in (site, site.parent / "libraries")]
    command = [sys.executable, "-ISB", "-c", f"import sys; sys.path += {path}\n{program}"]
    return subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=120).stdout


def site_of(source: Path, directory: Path) -> Path:
    site = install(source, directory / "site")
    (directory / "libraries").mkdir()
    link_requirements(*importlib.metadata.distributions(path=[str(site)]), directory / "libraries")
    return site


@pytest.fixture(scope="module")
def sdk(tmp_path_factory) -> Path:
    return site_of(ROOT / "ottla-client", tmp_path_factory.mktemp("sdk"))


@pytest.fixture(scope="module")
def full(tmp_path_factory) -> Path:
    return site_of(ROOT, tmp_path_factory.mktemp("full"))


def test_the_sdk_alone_produces_and_consumes(sdk, ottla_cluster):
    program = f"""
from ottla.client import *
import ottla.client.outbox, ottla.client.sync as ottla
with ottla.connect({list(ottla_cluster)}) as client:
    client.producer(compression="gzip").send("orders", b"tea")
    with client.consumer(pattern="ord.*", group="billing") as consumer:
        print(next(iter(consumer)).value)
"""
    assert run(program, sdk) == "b'tea'\n"


@pytest.mark.parametrize(
    ("call", "advice"),
    [
        ("ProducerOptions(compression='lz4').check()", "cramjam>="),
        ("Avro()", "pip install 'fastavro>="),
        ("Protobuf(object)", "the extra `protobuf`"),
        ("testing.cluster().__enter__()", "the full package"),
    ],
)
def test_errors_say_what_to_install(sdk, call, advice):
    assert advice in run(f"import ottla.client.testing; ottla.client.{call}", sdk).splitlines()[-1]


def test_the_distributions_share_no_file_and_the_full_one_is_used(sdk, full):
    assert not [file for file in sdk.rglob("*") if file.is_file() and (full / file.relative_to(sdk)).exists()]
    for sites in ((sdk, full), (full, sdk)):
        assert run("import ottla.client; print(*ottla.client.__path__)", *sites) == f"{full}/ottla/client\n"


def test_different_versions_are_reported(sdk, tmp_path):
    for name in ("broker/__init__.py", "client/version.py"):
        (tmp_path / "ottla" / name).parent.mkdir(parents=True)
        (tmp_path / "ottla" / name).write_text('VERSION = "0.2.0"')
    assert f"ottla 0.2.0 and ottla-client {VERSION} are both installed" in run("import ottla", sdk, tmp_path)


def test_the_full_distribution_has_its_own_protoc(full):
    program = """
from ottla.schemas.model import SchemaText
from ottla.schemas.protobuf.protoc import compiled
print(compiled(SchemaText('edition = "2023"; import "google/protobuf/any.proto";')).file[0].name)
"""
    assert run(program, full) == "google/protobuf/any.proto\n"
