"""Imports the compiled form of the data path, if it was built from the sources that are installed.

Each module with a ``.pxd`` file also exists as a C extension (compile_data_path.py). Extensions call each other in C,
so a process uses either all of them or none. They are in a directory of their own, where Python does not look. An
import hook finds them there, and it is installed only if no source has changed since the build. So a stale extension
never hides an edit.
"""

import os
import sys
import zlib
from importlib.machinery import EXTENSION_SUFFIXES, ExtensionFileLoader, ModuleSpec
from importlib.util import spec_from_file_location

SWITCH = "OTTLA_INTERPRETED"
"""With this environment variable set to 1, a process runs the Python sources."""
DIRECTORY = os.path.join("log", "_extensions", EXTENSION_SUFFIXES[0].split(".")[1])
"""Where the extensions for this version of Python are, below the root of the packages."""
MANIFEST = "sources.txt"
"""The checksum and the path of each file that the build has read. It is written last."""

_ROOT = os.path.dirname(os.path.dirname(__file__))


def checksum_of(path: str | os.PathLike[str]) -> str:
    """Return the checksum of a source file, as the manifest has it."""
    with open(path, "rb") as file:
        return f"{zlib.crc32(file.read()):08x}"


class _ExtensionFinder:
    """The import hook. The file of an extension has the full name of its module."""

    def __init__(self, directory: str) -> None:
        files = (name for name in os.listdir(directory) if name.endswith(".so"))
        self._paths = {name.removesuffix(".so"): os.path.join(directory, name) for name in files}

    def is_used(self) -> bool:
        return any(name in sys.modules for name in self._paths)

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        file = self._paths.get(name)
        return None if file is None else spec_from_file_location(name, file, loader=ExtensionFileLoader(name, file))


def _why_interpreted() -> str | None:
    if os.environ.get(SWITCH, "") not in ("", "0"):
        return f"{SWITCH} is set"
    try:
        with open(os.path.join(_ROOT, DIRECTORY, MANIFEST), encoding="utf-8") as manifest:
            sources = [line.split() for line in manifest]
    except OSError:
        return "it was not compiled at installation"
    for checksum, name in sources:
        path = os.path.join(_ROOT, name)
        if not os.path.exists(path) or checksum_of(path) != checksum:
            return f"{name} has changed since it was compiled"
    return None


WHY_INTERPRETED = _why_interpreted()
"""Why this process runs the data path in the interpreter. None: it runs the compiled form."""
IS_COMPILED = WHY_INTERPRETED is None

if IS_COMPILED and __package__:  # the build reads this file on its own
    sys.meta_path.insert(0, _ExtensionFinder(os.path.join(_ROOT, DIRECTORY)))


def use_interpreter(reason: str) -> None:
    """Remove the import hook, unless an extension is imported already. Child processes are not affected."""
    global IS_COMPILED, WHY_INTERPRETED
    for finder in sys.meta_path:
        if isinstance(finder, _ExtensionFinder) and not finder.is_used():
            sys.meta_path.remove(finder)
            IS_COMPILED, WHY_INTERPRETED = False, reason
