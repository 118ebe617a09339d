"""Compiles the data path with Cython: each module that has a ``.pxd`` file with the C types of its fields and methods.

    python tools/compile_data_path.py     # in a working tree; it compiles only what has changed

The sources are plain Python and import nothing of Cython. Cython gets a copy in which five things that Python looks up
at run time are resolved. Each keeps its meaning and its line:

    HEADER_SIZE                  a number that a module defines in capitals becomes a literal
    HEADER.unpack_from(data, 0)  this and ``pack`` of a Struct of integers become C functions (log/primitives.pxd)
    os.pwrite(file, data, 0)     this and the other calls in PRIMITIVES become C functions of that file too
    Offset(number)               the call of a NewType becomes its argument
    @failpoint("log.append")     is removed: a C method has no decorators, and fault tests run interpreted

common/compiled.py imports the result.
"""

import ast
import contextlib
import hashlib
import importlib.metadata
import importlib.util
import os
import re
import runpy
import shlex
import shutil
import struct
import subprocess
import sys
import sysconfig
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, NewType

ROOT = Path(__file__).resolve().parents[1]
LOADER = runpy.run_path(str(ROOT / "common" / "compiled.py"))
RUNTIME = LOADER["RUNTIME"]
DIRECTIVES = {
    "language_level": 3,
    "annotation_typing": False,  # annotations are for mypy; the C types are in the .pxd files
    "infer_types": True,
    "boundscheck": True,
    "nonecheck": True,
    "overflowcheck": True,  # a C integer raises OverflowError instead of wrapping
    "auto_pickle": False,
    "emit_code_comments": False,
}
C_FLAGS = ["-O2", "-fno-plt", "-g0", "-fPIC", "-fwrapv", "-fno-strict-aliasing", "-DNDEBUG"]
C_ERRORS = ["-Werror=incompatible-pointer-types", "-Werror=int-conversion", "-Werror=implicit-function-declaration"]
"""These warnings mean that Cython has generated wrong code."""


class CompilationFailed(Exception):
    """Cython or the C compiler is missing, or has refused a module. ``cause`` is the message without their output."""

    def __init__(self, cause: str, output: str = "") -> None:
        super().__init__(f"{output}\nThe data path is not compiled: {cause}.".lstrip())
        self.cause = cause


# --- constants --------------------------------------------------------------------------------------------------------


def module_name(source: Path) -> str:
    """Return the name under which a source file is imported."""
    return ".".join(("ottla", *source.relative_to(ROOT).with_suffix("").parts))


class Constants:
    """Evaluates the numbers, struct layouts and NewTypes of modules without importing them."""

    def __init__(self) -> None:
        self.sources: set[Path] = set()  # the modules from which a constant was imported
        self._known: dict[Path, dict[str, Any]] = {}

    def of(self, source: Path) -> dict[str, Any]:
        """Return the constants that a module defines or imports, by name."""
        if source in self._known:
            return self._known[source]
        constants = self._known[source] = {}
        for statement in ast.parse(source.read_bytes()).body:
            if isinstance(statement, ast.ImportFrom):
                constants.update(self._imported(source, statement))
            elif isinstance(statement, ast.Assign):
                scope = {"struct": struct, "Struct": struct.Struct, "NewType": NewType, "int": int, **constants}
                with contextlib.suppress(NameError):  # it depends on something that is no constant
                    exec(ast.unparse(statement), {"__builtins__": {}}, scope)
                    constants.update({name: value for name, value in scope.items() if _is_constant(name, value)})
        return constants

    def _imported(self, source: Path, statement: ast.ImportFrom) -> Iterator[tuple[str, Any]]:
        package = module_name(source).rpartition(".")[0]
        top, *parts = importlib.util.resolve_name("." * statement.level + (statement.module or ""), package).split(".")
        origin = ROOT.joinpath(*parts).with_suffix(".py")
        if top == "ottla" and origin.exists():
            for alias in statement.names:
                if (alias.name.isupper() or origin.stem == "model") and alias.name in self.of(origin):
                    self.sources.add(origin)
                    yield alias.asname or alias.name, self.of(origin)[alias.name]


def _is_constant(name: str, value: object) -> bool:
    return isinstance(value, NewType) or (name.isupper() and type(value) in (int, float, struct.Struct))


# --- struct layouts ---------------------------------------------------------------------------------------------------
# Whatever these functions cannot do, they leave to ``struct``. So both forms raise the same errors.

C_TYPES = {"b": "signed char", "B": "unsigned char", "h": "short", "H": "unsigned short", "i": "int", "I": "unsigned"}
C_TYPES["q"] = "long long"
COMPILED_LAYOUT = re.compile(rf"[<>](\d*x|[{''.join(C_TYPES)}])+")


def _fields(layout: struct.Struct) -> Iterator[tuple[int, int, str]]:
    """Yield the position, the size and the C type of each field."""
    position = 0
    for code in re.findall(r"\d*\w", layout.format):
        size = struct.calcsize(">" + code)
        if code in C_TYPES:
            yield position, size, C_TYPES[code]
        position += size


def unpack_function(name: str, layout: struct.Struct) -> str:
    """Return the Cython source of ``layout.unpack_from``."""
    is_big = layout.format[0] == ">"
    values = [f"<long long><{kind}>_c.load(raw + {at}, {size}, {is_big})," for at, size, kind in _fields(layout)]
    return f"""
cdef inline ({"long long, " * len(values)}) {name}(object data, long long position):
    cdef unsigned char raw[{layout.size}]
    if not _c.copy_from(data, position, {layout.size}, raw):
        import struct
        return struct.unpack_from("{layout.format}", data, position)
    return ({" ".join(values)})
"""


def pack_function(name: str, layout: struct.Struct) -> str:
    """Return the Cython source of ``layout.pack``."""
    fields = {f"value_at_{field[0]}": field for field in _fields(layout)}
    is_big = layout.format[0] == ">"
    return f"""
cdef inline bytes {name}({", ".join(f"long long {value}" for value in fields)}):
    cdef unsigned char raw[{layout.size}]
    if {" or ".join(f"<long long><{kind}>{value} != {value}" for value, (_, _, kind) in fields.items())}:
        import struct
        return struct.pack("{layout.format}", {", ".join(fields)})
    memset(raw, 0, {layout.size})
    {"; ".join(f"_c.store(raw + {at}, {size}, {is_big}, {value})" for value, (at, size, _) in fields.items())}
    return (<char *>raw)[:{layout.size}]
"""


# --- sources for Cython -----------------------------------------------------------------------------------------------


PRIMITIVES = {("os.pwrite", 3): "pwrite", ("crc32c", 1): "crc32c", ("str", 2): "decode", ("bytes", 1): "to_bytes"}
"""The primitive for a function and its number of arguments. It gets the function, and leaves all rare cases to it."""


class Resolver(ast.NodeVisitor):
    """Makes the copy of one module that the top of this file describes."""

    def __init__(self, source: Path, constants: dict[str, Any]) -> None:
        self._constants = constants
        self._lines = source.read_bytes().splitlines(keepends=True)
        self._edits: list[tuple[int, int, int, str]] = []  # line, first column, end column, new text
        self._functions: dict[str, str] = {}
        self._is_in_function = False

    def resolved(self) -> str:
        """Return the text of the copy."""
        self.visit(ast.parse(b"".join(self._lines)))
        for number, start, end, text in sorted(self._edits, reverse=True):
            line = self._lines[number - 1]
            self._lines[number - 1] = line[:start] + text.encode() + line[end:]
        return re.sub(r"(?m)^ *@failpoint\(.*\)$", "", b"".join(self._lines).decode())

    def declarations(self) -> str:
        """Return what the module's ``.pxd`` file needs in addition. Call this after ``resolved``."""
        imports = "\ncimport ottla.log.primitives as _c\nfrom libc.string cimport memset\n"
        return imports + "".join(self._functions.values())

    def _replace(self, node: ast.expr, text: str) -> None:
        assert node.end_col_offset is not None
        self._edits.append((node.lineno, node.col_offset, node.end_col_offset, text))

    def _value(self, node: ast.expr) -> Any:
        return self._constants.get(node.id) if self._is_in_function and isinstance(node, ast.Name) else None

    def visit_FunctionDef(self, node: ast.FunctionDef) -> None:
        outer, self._is_in_function = self._is_in_function, True
        for statement in node.body:
            self.visit(statement)
        self._is_in_function = outer

    def visit_JoinedStr(self, node: ast.JoinedStr) -> None:
        """Leave f-strings alone, since a field such as ``{SIZE=}`` prints its own text."""

    def visit_ExceptHandler(self, node: ast.ExceptHandler) -> None:
        """Put several exceptions in parentheses, since Cython reads ``except A, B`` as Python 2 did."""
        if isinstance(node.type, ast.Tuple) and node.type.lineno == node.type.end_lineno:
            self._replace(node.type, ast.unparse(node.type))
        for statement in node.body:
            self.visit(statement)

    def visit_Name(self, node: ast.Name) -> None:
        if type(value := self._value(node)) in (int, float):
            self._replace(node, f"({value!r})")

    def visit_Attribute(self, node: ast.Attribute) -> None:
        if node.attr == "size" and isinstance(layout := self._value(node.value), struct.Struct):
            self._replace(node, str(layout.size))
        else:
            self.generic_visit(node)

    def visit_Call(self, node: ast.Call) -> None:
        callee = node.func
        is_plain = not node.keywords and not any(isinstance(argument, ast.Starred) for argument in node.args)
        if self._is_in_function and is_plain and (name := PRIMITIVES.get((ast.unparse(callee), len(node.args)))):
            assert callee.end_col_offset is not None
            call = f"_c.{name}({ast.unparse(callee)}, "
            self._edits.append((callee.lineno, callee.col_offset, callee.end_col_offset + len("("), call))
        elif isinstance(self._value(callee), NewType):
            self._replace(callee, "")
        elif isinstance(callee, ast.Attribute) and isinstance(layout := self._value(callee.value), struct.Struct):
            generate = {("unpack_from", 2): unpack_function, ("pack", len(node.args)): pack_function}
            if is_plain and COMPILED_LAYOUT.fullmatch(layout.format) and (callee.attr, len(node.args)) in generate:
                name = f"{callee.attr}_{layout.format.replace('>', '').replace('<', 'little_')}"
                self._functions[name] = generate[callee.attr, len(node.args)](name, layout)
                self._replace(callee, name)
        self.generic_visit(node)


def _stage(declarations: list[Path], constants: Constants, work: Path) -> Iterator[Path]:
    """Write the package ``ottla`` for Cython into ``work``. Yields its modules."""
    for declaration in declarations:
        copy, source = work / "ottla" / declaration.relative_to(ROOT), declaration.with_suffix(".py")
        copy.parent.mkdir(parents=True, exist_ok=True)
        for package in copy.relative_to(work).parents[:-1]:
            (work / package / "__init__.py").touch()
        text = declaration.read_text("utf-8")
        if source.exists():
            resolver = Resolver(source, constants.of(source))
            copy.with_suffix(".py").write_text(resolver.resolved(), "utf-8")
            text += resolver.declarations()
            yield copy.with_suffix(".py")
        copy.write_text(text, "utf-8")


# --- the cache --------------------------------------------------------------------------------------------------------


class BuildCache:
    """Keeps object files between installations. Whatever fails here only means that a module is compiled again.

    An entry is named after the module and the digest of all inputs. It has the SHA-256 of that name and the object
    file, followed by the object file.
    """

    UNUSED_S_MAX = 30 * 24 * 3600
    NAME = re.compile(r"ottla\.[\w.]+\.[0-9a-f]{32}(\.\d+\.tmp)?")

    def __init__(self) -> None:
        self._directory: Path | None = None
        with contextlib.suppress(OSError, RuntimeError):  # the latter: the user has no home directory
            if chosen := os.environ.get("OTTLA_BUILD_CACHE"):
                self._directory = Path(chosen).resolve()
            else:
                self._directory = self._default_directory()

    @staticmethod
    def _default_directory() -> Path | None:
        base = Path(os.environ.get("XDG_CACHE_HOME", ""))
        directory = (base if base.is_absolute() else Path.home() / ".cache") / "ottla" / "build"
        # sudo may keep HOME. Root must neither link another user's code nor leave its own files there.
        existing = next(path for path in (directory, *directory.parents) if path.exists())
        return directory if existing.stat().st_uid == os.geteuid() else None

    def get(self, name: str) -> bytes | None:
        """Return the object file of an entry, or None if it is missing or damaged."""
        if self._directory is None:
            return None
        try:
            entry = (self._directory / name).read_bytes()
        except OSError:
            return None
        if entry != self._entry(name, code := entry[hashlib.sha256().digest_size :]):
            return None
        with contextlib.suppress(OSError):
            os.utime(self._directory / name)
        return code

    def put(self, name: str, code: bytes) -> None:
        """Add or replace an entry."""
        if self._directory is None:
            return
        partial = self._directory / f"{name}.{os.getpid()}.tmp"  # builds may share the cache
        try:
            self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            partial.write_bytes(self._entry(name, code))
            partial.replace(self._directory / name)
        except OSError as error:
            print(f"{name} is not cached: {error}", file=sys.stderr)

    def prune(self) -> None:
        """Delete the entries that no build has used for UNUSED_S_MAX."""
        with contextlib.suppress(OSError):
            for file in self._directory.iterdir() if self._directory else ():
                if self.NAME.fullmatch(file.name) and file.stat().st_mtime < time.time() - self.UNUSED_S_MAX:
                    file.unlink()

    @staticmethod
    def _entry(name: str, code: bytes) -> bytes:
        return hashlib.sha256(name.encode() + code).digest() + code


# --- compilation ------------------------------------------------------------------------------------------------------

IS_REQUIRED = LOADER["is_set"]("OTTLA_REQUIRE_COMPILED")
"""For CI: an installation fails unless it compiles without warnings."""
JOB_BYTES = 512 << 20
"""The memory to allow for one process of Cython or the C compiler."""
JOBS_MAX = 8
LINK = ["-bundle", "-undefined", "dynamic_lookup"] if sys.platform == "darwin" else ["-shared"]
CGROUP_MEMORY_LIMITS = ("/sys/fs/cgroup/memory.max", "/sys/fs/cgroup/memory/memory.limit_in_bytes")


def _jobs() -> int:
    """Return how many modules to compile at once. A container may have far less than its machine."""
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    for limit in CGROUP_MEMORY_LIMITS:
        with contextlib.suppress(OSError, ValueError):  # no limit
            memory = min(memory, int(Path(limit).read_text("ascii")))
    return max(1, min(cores, memory // JOB_BYTES, JOBS_MAX))


def _run(command: list[str], work: Path, cause: str) -> str:
    try:
        return subprocess.run(command, cwd=work, check=True, capture_output=True, text=True, errors="replace").stdout
    except OSError as error:
        raise CompilationFailed(cause, str(error)) from error
    except subprocess.CalledProcessError as error:
        raise CompilationFailed(cause, error.stdout + error.stderr) from error


def _c_compiler() -> list[str]:
    """Return the command of the C compiler. It follows the variables CC and CFLAGS."""
    compiler = shlex.split(os.environ.get("CC") or sysconfig.get_config_var("CC") or "cc")
    headers = f"-I{sysconfig.get_path('include')}"
    errors = ["-Werror"] if IS_REQUIRED else C_ERRORS
    return [*compiler, headers, *C_FLAGS, *errors, *shlex.split(os.environ.get("CFLAGS", ""))]


def _check_tools(work: Path) -> None:
    """Raise CompilationFailed with what is missing, before Cython spends any time."""
    if os.name != "posix" or sys.implementation.name != "cpython" or sysconfig.get_config_var("Py_GIL_DISABLED"):
        raise CompilationFailed("compiling needs CPython with the GIL on a POSIX system")
    if importlib.util.find_spec("Cython") is None:
        raise CompilationFailed("the build found no Cython")
    for header, missing in (("string.h", "working C compiler"), ("Python.h", "Python.h")):
        (work / "probe.c").write_text(f"#include <{header}>\n", "ascii")
        _run([*_c_compiler(), *LINK, "probe.c", "-o", "probe"], work, f"the build found no {missing}")


def _toolchain(work: Path) -> str:
    """Return the digest of all that affects an object file, apart from its module's sources.

    The preprocessor's output covers the headers of Python and of the C library, the variables that locate them, and
    the processor that ``-march=native`` stands for.
    """
    (work / "probe.c").write_text("#include <Python.h>\n", "ascii")
    compiler, cause = _c_compiler(), "the build found no working C compiler"
    parts = (
        Path(__file__).read_bytes(),
        sys.version,
        LOADER["DIRECTORY"],
        importlib.metadata.version("Cython"),
        compiler,
        _run([*compiler, "--version"], work, cause).partition("\n")[0],  # the rest depends on the locale
        _run([*compiler, "-E", "-P", "-dD", "probe.c"], work, cause),
    )
    return hashlib.sha256(repr(parts).encode()).hexdigest()


def _with_cimports(declaration: Path, work: Path) -> list[Path]:
    """Return a ``.pxd`` file and all that it imports, directly or not."""
    files = [declaration]
    for file in files:
        for name in re.findall(r"(?m)^(?:from|cimport) (ottla[\w.]+)", file.read_text("utf-8")):
            if (imported := work.joinpath(*name.split(".")).with_suffix(".pxd")) not in files:
                files.append(imported)
    return files


def mark_cold(c_source: str, declarations: str) -> str:
    """Mark the Python functions that the ``.pxd`` file does not name, not even in a comment, as rarely called.

    The C compiler optimizes them for size, and puts them apart from the others.
    """
    named = tuple({"__init__", "__get__", *re.findall(r"\w+", declarations)})

    def marked(definition: re.Match[str]) -> str:
        is_named = any(re.search(rf"(\d|_){name}$", definition[1]) for name in named if definition[1].endswith(name))
        return definition[0] if is_named else f"__attribute__((cold)) {definition[0]}"

    return re.sub(r"(?m)^static [\w *]+?(__pyx_(?:pw|pf|gb|setprop)_\w+)\(", marked, c_source)


def _extension(name: str, work: Path, toolchain: str, cache: BuildCache) -> Path:
    """Compile a staged module, unless ``cache`` has the result for the same input. Returns its object file."""
    source = Path(*name.split(".")).with_suffix(".py")
    c_file, extension = str(source.with_suffix(".c")), work / f"{name}.o"
    if name == RUNTIME:
        (work / source.parent).mkdir(parents=True, exist_ok=True)  # its package may have no compiled module
        cython, inputs = ["--generate-shared", c_file], []
    else:
        cython = ["--shared", RUNTIME, *(f"-X{key}={value}" for key, value in DIRECTIVES.items()), "-I.", str(source)]
        inputs = [work / source, *_with_cimports(work / source.with_suffix(".pxd"), work)]
    rename = f"-DPyInit_{source.stem}=PyInit_{LOADER['init_name'](name)}"
    recipe = toolchain, cython, rename, [file.read_bytes() for file in inputs]
    key = f"{name}.{hashlib.sha256(repr(recipe).encode()).hexdigest()[:32]}"
    if (code := cache.get(key)) is not None:
        extension.write_bytes(code)
        return extension
    _run([sys.executable, "-m", "cython", *cython], work, f"Cython failed on {name}")
    declarations = inputs[1].read_text("utf-8") if inputs else ""
    (work / c_file).write_text(mark_cold((work / c_file).read_text("utf-8"), declarations), "utf-8")
    _run([*_c_compiler(), "-c", rename, c_file, "-o", str(extension)], work, f"the C compiler failed on {name}")
    cache.put(key, extension.read_bytes())
    return extension


def compile_data_path(packages: Path, work: Path, directories: list[Path] | None = None) -> None:
    """Put the extensions into the directory that has Ottla's ``packages``. Raises CompilationFailed.

    With ``directories``, which are relative to the root, only the modules directly in them are compiled.
    """
    work.mkdir(parents=True, exist_ok=True)
    _check_tools(work)
    toolchain, cache = _toolchain(work), BuildCache()
    declarations = sorted(file for marker in ROOT.glob("*/py.typed") for file in marker.parent.rglob("*.pxd"))
    if directories is not None:
        declarations = [file for file in declarations if file.parent.relative_to(ROOT) in directories]
    constants = Constants()
    staged = sorted(_stage(declarations, constants, work), key=os.path.getsize, reverse=True)
    names = [*(".".join(file.relative_to(work).with_suffix("").parts) for file in staged), RUNTIME]
    sources = {*declarations, *(ROOT / file.relative_to(work / "ottla") for file in staged), *constants.sources}
    manifest = "".join(f"{LOADER['checksum_of'](file)} {file.relative_to(ROOT)}\n" for file in sorted(sources))
    with ThreadPoolExecutor(_jobs()) as pool:
        extensions = list(pool.map(lambda name: _extension(name, work, toolchain, cache), names))
    cache.prune()
    library = LOADER["LIBRARY"]
    # The names of C functions take 0.7 MB. CFLAGS=-g keeps them for debuggers and profilers.
    strip = [] if re.search(r"(^|\s)-g", os.environ.get("CFLAGS", "")) else ["-Wl,-x"]
    _run([*_c_compiler(), *LINK, *strip, *map(str, extensions), "-o", library], work, "the linker failed")
    target = packages / LOADER["DIRECTORY"]
    shutil.rmtree(target, ignore_errors=True)  # running processes keep the old file
    target.mkdir(parents=True)
    shutil.copy(work / library, target)
    manifest += f"{LOADER['checksum_of'](target / library)} {LOADER['DIRECTORY']}/{library}\n"
    (target / LOADER["MANIFEST"]).write_text(manifest, "utf-8")


if __name__ == "__main__":
    try:
        compile_data_path(ROOT, ROOT / "build" / "data-path")
    except CompilationFailed as failure:
        sys.exit(str(failure))
