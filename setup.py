"""Builds in a temporary directory. So an installation leaves no build files in the clone, and packs no deleted modules.

All metadata are in setup.cfg.
"""

import importlib.util
import runpy
import shutil
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from setuptools import setup
from setuptools.command.bdist_wheel import bdist_wheel
from setuptools.command.build_py import build_py
from setuptools.command.editable_wheel import editable_wheel

ROOT = Path(__file__).resolve().parent


def copy_protoc(namespace: Path) -> None:
    """Copy Google's Protobuf compiler from the build's grpcio-tools. As a dependency it would add 18 MB of gRPC."""
    if (spec := importlib.util.find_spec("grpc_tools")) is None:
        sys.exit("The build needs grpcio-tools. Install it, or let pip isolate the build.")
    target = namespace / "_protoc"
    shutil.rmtree(target, ignore_errors=True)
    shutil.copytree(Path(spec.origin).parent, target / "grpc_tools", ignore=shutil.ignore_patterns("__pycache__"))
    (target / "NOTICE").write_text(
        "An unchanged copy of grpcio-tools, by the gRPC authors, under the Apache License 2.0. It contains Google's\n"
        "Protocol Buffers, whose BSD license is at the top of grpc_tools/_proto/google/protobuf/descriptor.proto.\n"
    )


class BuildPackages(build_py):
    """Adds a file to the namespace's directory. Without one, uninstalling would leave it, and `import ottla` works."""

    def run(self) -> None:
        """Copy the packages and write the file."""
        super().run()
        if not self.editable_mode:
            Path(self.build_lib, "ottla", "README").write_text("The packages of Ottla, a replicated log.\n")


class CompiledWheel(bdist_wheel):
    """Compiles the data path if it can. ottla-client/setup.py uses this command, too."""

    namespace = Path("ottla")
    directories: list[Path] | None = None  # of the packages to compile; None means all

    def mark_as_binary(self) -> None:
        """Tag the wheel with this platform and this version of Python."""
        self.root_is_pure = False
        self.distribution.has_ext_modules = lambda: True  # puts the packages at the root of such a wheel

    def run(self) -> None:
        compiler = runpy.run_path(
            str(ROOT / "tools/compile_data_path.py")
        )  # an import would leave bytecode in the clone
        loader, failed = compiler["LOADER"], compiler["CompilationFailed"]
        build = self.get_finalized_command("build")
        packages = build.build_lib / self.namespace
        try:
            if loader["is_set"](loader["SWITCH"]):
                raise failed(f"{loader['SWITCH']} was set during the installation")
            compiler["compile_data_path"](packages, Path(build.build_temp), self.directories)
        except failed as failure:
            if compiler["IS_REQUIRED"]:
                sys.exit(str(failure))
            self.warn(str(failure))
            cause = packages / loader["CAUSE"]
            cause.parent.mkdir(parents=True, exist_ok=True)
            cause.write_text(failure.cause, "utf-8")
        else:
            self.mark_as_binary()
        super().run()


class FullWheel(CompiledWheel):
    """Adds protoc."""

    def run(self) -> None:
        copy_protoc(self.get_finalized_command("build").build_lib / self.namespace)
        self.mark_as_binary()
        super().run()


class LinkPackages(editable_wheel):
    """Makes an editable installation a plain entry of ``sys.path``: ``.editable``, with a link to each package.

    Type checkers and editors cannot follow the import hook that setuptools would install otherwise.
    """

    def run(self) -> None:
        namespace = Path(".editable", "ottla")
        namespace.mkdir(parents=True, exist_ok=True)
        copy_protoc(namespace)
        for marker in Path().glob("*/py.typed"):
            if not (link := namespace / marker.parent).is_symlink():
                link.symlink_to("../.." / marker.parent, target_is_directory=True)
        self.distribution.package_dir = self.package_dir = {"": str(namespace.parent)}
        self.mode = self.mode or "compat"  # setuptools does not recognize a directory of links as a plain layout
        super().run()


if __name__ == "__main__":
    with TemporaryDirectory() as scratch:
        options = {"build": {"build_base": scratch}}
        if "sdist" not in sys.argv:  # a source distribution has the metadata of its own directory
            options["egg_info"] = {"egg_base": scratch}
        commands = {"build_py": BuildPackages, "bdist_wheel": FullWheel, "editable_wheel": LinkPackages}
        setup(options=options, cmdclass=commands)
