"""Builds in a temporary directory. So an installation leaves no build files in the clone, and packs no deleted modules.

All metadata are in setup.cfg.
"""

import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from setuptools import setup
from setuptools.command.build_py import build_py
from setuptools.command.editable_wheel import editable_wheel


class BuildPackages(build_py):
    """Adds a file to the namespace's directory. Without one, uninstalling would leave it, and `import ottla` works."""

    def run(self) -> None:
        """Copy the packages and write the file."""
        super().run()
        if not self.editable_mode:
            Path(self.build_lib, "ottla", "README").write_text("The packages of Ottla, a replicated log.\n")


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
    setup(options=options, cmdclass={"build_py": BuildPackages, "editable_wheel": LinkPackages})
