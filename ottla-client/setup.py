"""Builds ``ottla-client``: the SDK alone, from the sources and the setup.cfg of the parent directory.

This file only selects packages and requirements. namespace.py explains the layout of the wheel.
"""

import re
import runpy
import shutil
import sys
from configparser import ConfigParser
from pathlib import Path
from tempfile import TemporaryDirectory

from setuptools import setup
from setuptools.command.build_py import build_py

ROOT = Path(__file__).resolve().parents[1]
PACKAGES = re.compile(r"ottla\.((client|common|protocol|schemas|wire)(\..+)?|log(\.batch|\.environment)?)")
LIBRARIES = ("aiohttp", "crc32c", "cronsim", "google-re2", "msgspec")
EXTRAS = {
    "avro": ("fastavro",),
    "compression": ("cramjam",),
    "json-schema": ("jsonschema",),
    "otel": ("opentelemetry-api",),
    "postgres": ("psycopg",),
    "protobuf": ("protobuf", "grpcio-tools", "googleapis-common-protos"),
    "tables": ("pyarrow",),
}

if {"sdist", "editable_wheel", "develop"} & set(sys.argv):
    sys.exit("ottla-client is built only as a wheel: pip wheel ./ottla-client. To edit the SDK: pip install -e .")

FULL = ConfigParser()
FULL.read_string((ROOT / "setup.cfg").read_text("utf-8"))
FULL_BUILD = runpy.run_path(str(ROOT / "setup.py"))
DIRECTORIES = [Path(*name.split(".")[1:]) for name in FULL["options"]["packages"].split() if PACKAGES.fullmatch(name)]


def requirements(*names: str) -> list[str]:
    """Return the lines of setup.cfg for these libraries, with their versions and markers."""
    lines = "\n".join([FULL["options"]["install_requires"], *FULL["options.extras_require"].values()]).splitlines()
    by_name = {re.match(r"[\w.-]*", line)[0]: line for line in reversed(lines)}
    return [by_name[name] for name in names]


class ClientWheel(FULL_BUILD["CompiledWheel"]):
    """Compiles only the SDK's part of the data path."""

    namespace = Path("ottla_client", "ottla")
    directories = DIRECTORIES

    def egg2dist(self, egginfo_path: str, distinfo_path: str) -> None:
        super().egg2dist(egginfo_path, distinfo_path)
        shutil.copy(ROOT / "LICENSE", distinfo_path)  # license_files cannot name a parent directory


class CopyPackages(build_py):
    """Copies the SDK's packages into the directory of this distribution."""

    def run(self) -> None:
        Path(self.build_lib, "ottla").mkdir(parents=True)
        shutil.copy("namespace.py", Path(self.build_lib, "ottla", "__init__.py"))
        namespace = self.build_lib / ClientWheel.namespace
        for directory in DIRECTORIES:
            (namespace / directory).mkdir(parents=True, exist_ok=True)
            for source in (ROOT / directory).iterdir():
                if source.suffix in (".py", ".pxd", ".typed"):
                    shutil.copy(source, namespace / directory)
        # Without a file of its own, uninstalling would leave the directory.
        (namespace.parent / "README").write_text("The packages of Ottla's SDK. ../ottla/__init__.py finds them.\n")
        # Type checkers and editors read this path, since they do not run namespace.py. Pyright needs a regular package.
        (namespace / "__init__.py").touch()
        (namespace / "py.typed").touch()
        Path(self.build_lib, "ottla_client.pth").write_text(f"{namespace.parent.name}\n")


with TemporaryDirectory() as scratch:
    setup(
        name="ottla-client",
        version=runpy.run_path(str(ROOT / "client" / "version.py"))["VERSION"],
        description="The Python SDK of Ottla, a Kafka-class, Raft-replicated log.",
        license=FULL["metadata"]["license"],
        classifiers=FULL["metadata"]["classifiers"].strip().splitlines(),
        python_requires=FULL["options"]["python_requires"],
        py_modules=["namespace"],  # without any module, setuptools would skip CopyPackages
        setup_requires=requirements("Cython"),
        install_requires=requirements(*LIBRARIES),
        extras_require={extra: requirements(*names) for extra, names in EXTRAS.items()},
        # pytest loads only one plugin of a name, also if both distributions declare it.
        entry_points={"pytest11": FULL["options.entry_points"]["pytest11"].strip().splitlines()},
        options={"build": {"build_base": scratch}, "egg_info": {"egg_base": scratch}},
        cmdclass={"build_py": CopyPackages, "bdist_wheel": ClientWheel},
    )
