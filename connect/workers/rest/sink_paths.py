"""Keeps the sinks of remote callers from writing where a worker imports modules, or reads settings and secrets.

The caller chooses what a sink writes, so such a file would let it run any code despite ``--allow``. A sink's
destination must neither be inside a protected path nor contain one, since topics and transforms choose the names of
its files. A directory that ``--allow`` names may be below an import path, unless it is hidden or has modules.
"""

import os
import re
import shlex
import shutil
import sys
from collections.abc import Collection, Iterable, Iterator
from pathlib import Path
from urllib.parse import unquote

from ottla.client import ConfigError
from ottla.client.spi.http import logins_file

from ...configuration import BUILT_IN, TRANSFORM_PREFIXES
from ...secrets import REFERENCE
from ...settings import normal_name
from ..properties import COMMON, Properties, is_sink, use_of
from .access import local_paths, referenced_files

DESTINATIONS = ("file", "directory", "warehouse", "catalog")
"""The settings in which built-in sinks name what they write."""
PATH_SETTING = re.compile(r"(^|_)(file|filename|path|dir|directory|folder|out|output)s?$")
"""Such a setting of another sink counts as a destination, as does any value that looks like a path."""
CODE = re.compile(r"\.(py[cwd]?|pth|so|zip|egg)$", re.IGNORECASE)
REMOTE = re.compile(r"(?!file|sqlite)[a-z][a-z0-9+]*://[^/]", re.IGNORECASE)
FILE_VARIABLES = (
    "OTTLA_PASSWORD_FILE",
    "OTTLA_TOKEN_FILE",
    "OTTLA_CA",
    "OTTLA_CERT",
    "OTTLA_CERT_KEY",
    "PGPASSFILE",
    "DLT_PROJECT_DIR",
)
HINT = "Start the workers with --allow DIRECTORY for a directory that has only data, and let the sink write there."


def check_sink_paths(
    properties: Properties, others: Iterable[Properties], allowed: Collection[str], here: Path, own_files: Iterable[str]
) -> None:
    """Raise ConfigError if a sink may write code, settings or secrets of the worker. This reads directories.

    ``others`` has the stored connectors, and ``own_files`` the files that the worker's flags name.
    """
    if not is_sink(properties):
        return
    here, suffix = here.resolve(), _expanded("suffix", properties.get("suffix", ""))
    if "/" in suffix:
        raise ConfigError("a suffix with a slash may not be used from the network.", hint="Give one such as jsonl.")
    roots = {here, *((here / each).resolve() for each in sys.path)}
    data = [Path(each).resolve() for each in allowed if each.startswith("/")]
    named = (*own_files, *_code(allowed, roots), *_settings([properties, *others]))
    protected = {Path(os.path.realpath(here / each)) for each in named}
    for path in (path for text in _destinations(properties, here) for path in _reachable(here / text)):
        is_code = bool(CODE.search(path.name) or CODE.search(f".{suffix}"))
        if any(_overlap(path, root) and (is_code or not _is_data(path, root, data)) for root in roots):
            reason = "the worker imports modules there"
        elif any(_overlap(path, each) for each in protected):
            reason = "the worker reads code, settings or secrets there"
        elif not any(map(path.is_relative_to, data)):
            reason = "--allow does not name it"
        else:
            continue
        raise ConfigError(f"{path!s:.200} may not be written from the network: {reason}.", hint=HINT)


def _overlap(path: Path, other: Path) -> bool:
    return path.is_relative_to(other) or other.is_relative_to(path)


def _is_data(path: Path, root: Path, data: Iterable[Path]) -> bool:
    """Whether a path is in an allowed directory below the import path ``root``, and not in a package."""
    if not any(root in directory.parents and path.is_relative_to(directory) for directory in data):
        return False
    below = [each for each in (path, *path.parents) if root in each.parents]
    return not below[-1].name.startswith(".") and not any(any(each.glob("*.py")) for each in below)


def _destinations(properties: Properties, here: Path) -> Iterator[str]:
    use = use_of(properties)
    for key, value in properties.items():
        name = normal_name(key)
        if key in COMMON or key.startswith(("topics", "transforms", *TRANSFORM_PREFIXES)) or not value:
            continue
        if name == "warehouse" and properties.get("catalog", "").startswith(("http://", "https://")):
            continue  # a REST catalog's name for it
        if name in DESTINATIONS or (use not in BUILT_IN and PATH_SETTING.search(name)):
            yield from _files_of(name, value)
        elif use not in BUILT_IN or (name == "config" and value.lstrip().startswith("{")):
            words = filter(None, local_paths(REFERENCE.sub("", value)))
            yield from (word for word in words if _is_path(word, here))


def _is_path(word: str, here: Path) -> bool:
    return (
        bool(CODE.search(word)) or os.path.isfile(here / word) or os.path.isdir(here / (word.partition("/")[0] or "/"))
    )


def _files_of(name: str, value: str) -> set[str]:
    """Return the local paths that a destination may stand for."""
    if name in ("file", "directory"):
        return {_expanded(name, value)}
    if REMOTE.match(value) or REMOTE.match(value := _expanded(name, value)):
        return set()
    if url := re.match(r"sqlite[^:]*:///(?:file:)?([^?]*)|file://[^/]*(.*)", value):
        return {path := url[1] or url[2] or "", unquote(path)}
    return {value}


def _expanded(name: str, value: str) -> str:
    """Resolve the variables in a path. A file may change after this check, so references to one are refused."""
    if any(kind != "env" for kind, _ in REFERENCE.findall(value)):
        hint = "Write the path itself, or begin a URL with its scheme and host."
        raise ConfigError(f"a reference to a file in {name} may not be used from the network.", hint=hint)
    return REFERENCE.sub(lambda found: os.environ.get(found[2], ""), value)


def _reachable(destination: Path) -> Iterator[Path]:
    """Yield a destination, and the targets of the symbolic links in it."""
    left, seen = [destination], set[Path]()
    while left:
        if (path := Path(os.path.realpath(left.pop()))) not in seen:
            seen.add(path)
            yield path
            for folder, folders, files in os.walk(path):
                left += filter(Path.is_symlink, (Path(folder, name) for name in (*folders, *files)))


def _code(allowed: Collection[str], roots: Collection[Path]) -> Iterator[str | Path]:
    """Yield the environments, programs and modules of tasks. Links may lead from an import path to another place."""
    yield from (Path(sys.prefix, each) for each in ("bin", "lib", "pyvenv.cfg"))
    yield Path(__file__).parents[3]
    for root in filter(os.path.isdir, roots):
        links = filter(Path.is_symlink, root.glob("*"))
        yield from (each for each in links if CODE.search(each.name) or each.name == ".dlt" or any(each.glob("*.py")))
    for each in allowed:
        kind, _, rest = each.partition(":")
        if kind == "command":
            for word in shlex.split(rest):
                yield from _program(shutil.which(word) or word)
        elif not rest and os.access(each, os.X_OK):
            yield from _program(each)
        elif rest and kind != "env":
            yield from (root / kind.partition(".")[0] for root in roots)


def _program(file: str) -> Iterator[Path]:
    if os.path.isfile(file):
        path = Path(file).absolute()
        if path.parent.name == "bin" and (path.parent.parent / "pyvenv.cfg").exists():
            yield path.parent.parent
        yield path.parent if path.suffix == ".py" and path.parent != Path.cwd() else path  # a script's import path


def _settings(connectors: Iterable[Properties]) -> Iterator[str | Path]:
    yield logins_file()
    yield from (
        os.path.expanduser(f"~/{name}") for name in (".dlt", ".aws", ".pgpass", ".pyiceberg.yaml", ".local/lib")
    )
    yield from filter(None, map(os.environ.get, FILE_VARIABLES))
    for properties in connectors:
        for name, value in properties.items():
            yield from referenced_files(value)
            if "command" in properties and name in ("config", "catalog") and value.strip()[:1] not in ("", "{"):
                yield value
