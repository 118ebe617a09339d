"""Builds in a temporary directory. So an installation leaves no build files in the clone, and packs no deleted modules.

All metadata are in setup.cfg.
"""

import runpy
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from setuptools import setup
from setuptools.command.bdist_wheel import bdist_wheel
from setuptools.command.build_py import build_py
from setuptools.command.editable_wheel import editable_wheel


class BuildPackages(build_py):
    """Adds a file to the namespace's directory. Without one, uninstalling would leave it, and `import ottla` works."""

    def run(self) -> None:
        """Copy the packages and write the file."""
        super().run()
        if not self.editable_mode:
            Path(self.build_lib, "ottla", "README").write_text("The packages of Ottla, a replicated log.\n")


class CompiledWheel(bdist_wheel):
    """Compiles the data path if it can. Only then is the wheel specific to a platform and a version of Python."""

    def run(self) -> None:
        compiler = runpy.run_path("compile_data_path.py")  # an import would leave bytecode in the clone
        loader, failed = compiler["LOADER"], compiler["CompilationFailed"]
        build = self.get_finalized_command("build")
        packages = Path(build.build_lib, "ottla")
        try:
            if loader["is_set"](loader["SWITCH"]):
                raise failed(f"{loader['SWITCH']} was set during the installation")
            compiler["compile_data_path"](packages, Path(build.build_temp))
        except failed as failure:
            if compiler["IS_REQUIRED"]:
                sys.exit(str(failure))
            self.warn(str(failure))
            cause = packages / loader["CAUSE"]
            cause.parent.mkdir(parents=True, exist_ok=True)
            cause.write_text(failure.cause, "utf-8")
        else:
            self.root_is_pure = False
            self.distribution.has_ext_modules = lambda: True  # puts the packages at the root of such a wheel
        super().run()


class LinkPackages(editable_wheel):
    """Makes an editable installation a plain entry of ``sys.path``: ``.editable``, with a link to each package.

    Type checkers and editors cannot follow the import hook that setuptools would install otherwise.
    """

    def run(self) -> None:
        namespace = Path(".editable", "ottla")
        namespace.mkdir(parents=True, exist_ok=True)
        for marker in Path().glob("*/py.typed"):
            if not (link := namespace / marker.parent).is_symlink():
                link.symlink_to("../.." / marker.parent, target_is_directory=True)
        self.distribution.package_dir = self.package_dir = {"": str(namespace.parent)}
        self.mode = self.mode or "compat"  # setuptools does not recognize a directory of links as a plain layout
        super().run()


with TemporaryDirectory() as scratch:
    options = {"build": {"build_base": scratch}}
    if "sdist" not in sys.argv:  # a source distribution has the metadata of its own directory
        options["egg_info"] = {"egg_base": scratch}
    commands = {"build_py": BuildPackages, "bdist_wheel": CompiledWheel, "editable_wheel": LinkPackages}
    setup(options=options, cmdclass=commands)
