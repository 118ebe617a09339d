"""Imports the compiled form of the data path, if it was built from the sources that are installed.

Each module with a ``.pxd`` file also exists as a C extension (tools/compile_data_path.py). Extensions call each other
in C, so a process uses either all of them or none. They are in a directory of their own, where Python does not look. An
import hook finds them there, and it is installed only if no source has changed since the build. So a stale extension
never hides an edit.
"""

import os
import sys
import zlib
from importlib.machinery import EXTENSION_SUFFIXES, ExtensionFileLoader, ModuleSpec
from importlib.util import module_from_spec, spec_from_file_location
from types import ModuleType

SWITCH = "OTTLA_INTERPRETED"
"""With this environment variable set to 1, a process runs the Python sources."""
DIRECTORY = os.path.join("common", "_extensions", EXTENSION_SUFFIXES[0].split(".")[1])
"""Where the extensions for this version of Python are, below the root of the packages."""
MANIFEST = "sources.txt"
"""The checksum and the path of each file that the build has read or made. LIBRARY is the last."""
LIBRARY = "data_path.so"
"""The file with all extensions. Their hot code is on few pages there, and their cold code is never loaded."""
RUNTIME = "ottla.common._cython_runtime"
"""The extension with Cython's support code, which the others share."""
CAUSE = os.path.join("common", "not-compiled.txt")
"""In an installation without extensions, this file says why."""

_SWITCHED_OFF = f"{SWITCH} is set"
_IMPORTED_BEFORE = "this process has imported Ottla before, and removed it from sys.modules"
"""coverage.py causes this. An extension is initialised once, and would keep the classes of the first import."""
_ROOT = os.path.dirname(os.path.dirname(__file__))


def checksum_of(path: str | os.PathLike[str]) -> str:
    """Return a file's CRC-32 as eight hex digits, the form used in the manifest of the compiled modules."""
    checksum = 0
    with open(path, "rb") as file:
        while chunk := file.read(1 << 16):
            checksum = zlib.crc32(chunk, checksum)
    return f"{checksum:08x}"


def init_name(module: str) -> str:
    """Return the suffix of a module's C function ``PyInit_...``. It includes the package, to be unique."""
    return module.replace(".", "_")


class _Loader(ExtensionFileLoader):
    has_executed = False

    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        _Loader.has_executed = True

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        module = super().create_module(ModuleSpec(f"{spec.parent}.{init_name(spec.name)}", self, origin=spec.origin))
        module.__name__ = spec.name
        return module


class _ExtensionFinder:
    """The import hook that loads the compiled modules. ``files`` are the paths listed in the manifest."""

    def __init__(self, files: list[str]) -> None:
        declared = (name.removesuffix(".pxd") for name in files if name.endswith(".pxd"))
        self._names = {RUNTIME, *(f"ottla.{stem.replace('/', '.')}" for stem in declared if f"{stem}.py" in files)}
        self._library = os.path.join(_ROOT, DIRECTORY, LIBRARY)
        self._owner = sys.modules[__name__]  # a second import of Ottla gets no extensions

    def is_used(self) -> bool:
        return any(name in sys.modules for name in self._names)

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        if not name.startswith("ottla.") or sys.modules.get(__name__) is not self._owner:
            return None
        if _Loader.has_executed and not self.is_used():
            use_interpreter(_IMPORTED_BEFORE)
            return None
        if name not in self._names:
            return None
        loader = _Loader(name, self._library)
        return spec_from_file_location(name, self._library, loader=loader)  # type: ignore[arg-type]


def is_set(variable: str) -> bool:
    """Return whether an environment variable is set to something other than "" or "0"."""
    return os.environ.get(variable, "") not in ("", "0")


def _read(*path: str) -> str:
    try:
        with open(os.path.join(_ROOT, *path), encoding="utf-8", errors="replace") as file:
            return file.read()
    except OSError:
        return ""


def _install_hook() -> str | None:
    """Install the import hook, or return why the extensions cannot be used."""
    if is_set(SWITCH):
        return _SWITCHED_OFF
    if any(type(finder).__module__ == __name__ for finder in sys.meta_path):
        return _IMPORTED_BEFORE
    if not (manifest := _read(DIRECTORY, MANIFEST)):
        return _read(CAUSE) or "it was not compiled for this Python"
    if not manifest.endswith(f"{LIBRARY}\n"):
        return "the list of its extensions is incomplete"
    lines = [line.partition(" ") for line in manifest.splitlines()]
    for checksum, _, name in lines:
        try:
            if checksum_of(os.path.join(_ROOT, name)) != checksum:
                return f"{name} has changed since it was compiled"
        except OSError, ValueError:
            return f"{name} is missing or unreadable"
    try:
        finder = _ExtensionFinder([name for _, _, name in lines])
        runtime = finder.find_spec(RUNTIME)
        assert runtime is not None
        module_from_spec(runtime)  # only links it, which fails with another C library or on a noexec mount
    except (ImportError, OSError) as error:
        return f"its extensions cannot be loaded ({error})"
    sys.meta_path.insert(0, finder)
    return None


WHY_INTERPRETED = _install_hook() if __package__ else "the build reads this file on its own"
"""Why this process runs the data path in the interpreter. None: it runs the compiled form."""
IS_COMPILED = WHY_INTERPRETED is None


def remedy_for(reason: str) -> str:
    """Return advice on how to use the compiled data path, given the ``reason`` why this process does not."""
    if reason == _SWITCHED_OFF:
        return f"The compiled form needs less CPU. To use it, start without {SWITCH}."
    return (
        "The compiled form needs less CPU. To build it, install a C compiler and CPython's headers (Debian: "
        "apt install gcc python3-dev), then run in a clone of Ottla: pip install . (if editable: make compile)"
    )


def use_interpreter(reason: str) -> None:
    """Make this process use Ottla's Python sources instead of the compiled modules, by removing the import hook.

    Does nothing if a compiled module is already imported. Child processes are not affected.
    """
    global IS_COMPILED, WHY_INTERPRETED
    for finder in sys.meta_path:
        if isinstance(finder, _ExtensionFinder) and not finder.is_used():
            sys.meta_path = [other for other in sys.meta_path if other is not finder]  # an import may iterate over it
            IS_COMPILED, WHY_INTERPRETED = False, reason
