"""Compiles Protobuf schemas by running protoc as a subprocess in a temporary folder."""

import re
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from google.protobuf.descriptor_pb2 import FileDescriptorSet

from ..model import InvalidSchema, ReferencedSchema, SchemaText, check_deadline
from .dialect import MAP_ENTRY, mark_map_entries, with_meta_import, without_options
from .imports import imports_of, known_file, protoc_package

MAIN = "this.schema.proto"
"""The name of the checked file, which no other one has."""
TIMEOUT_S = 5.0
_RUN_PROTOC = (
    "import sys; sys.path.insert(0, sys.argv.pop(1)); from grpc_tools.protoc import main; sys.exit(main(sys.argv))"
)
_UNKNOWN_OPTION = re.compile(r'^(?:line |(.+?):)\d+:\d+: Option "([^"]+)" unknown', re.MULTILINE)


class Compiled(NamedTuple):
    """A schema's descriptors.

    ``lacks_options``: unknown options were removed from it.
    """

    files: FileDescriptorSet
    lacks_options: bool = False


def compiled_leniently(text: SchemaText) -> Compiled:
    """Compile a schema, also one that only Confluent's parser accepts. Raises InvalidSchema."""
    try:
        return Compiled(compiled(text))
    except InvalidSchema as error:
        if MAP_ENTRY not in str(error) and not _UNKNOWN_OPTION.search(str(error)):
            raise
    originals = {other.name: other.schema for other in text.others} | {MAIN: text.schema}
    sources = {name: without_options(with_meta_import(source), [MAP_ENTRY]) for name, source in originals.items()}
    lacks_options = False
    while True:
        others = tuple(ReferencedSchema(other.name, sources[other.name]) for other in text.others)
        try:
            found = compiled(SchemaText(sources[MAIN], others))
            break
        except InvalidSchema as error:
            before = dict(sources)
            for name, option in dict.fromkeys(_UNKNOWN_OPTION.findall(str(error))):
                if (name or MAIN) in sources:
                    sources[name or MAIN] = without_options(sources[name or MAIN], [option])
            if sources == before:
                raise
            lacks_options |= sources[MAIN] != before[MAIN]
    for file in found.file:
        mark_map_entries(file, originals.get(file.name, ""))
    return Compiled(found, lacks_options=lacks_options)


def compiled(text: SchemaText) -> FileDescriptorSet:
    """Return the descriptors of a schema's imports, followed by its own. Raises InvalidSchema."""
    check_deadline()
    files = _needed(text)
    with TemporaryDirectory(prefix="ottla-protoc-") as folder:
        _write(Path(folder), files)
        found = FileDescriptorSet.FromString(_run(folder))
    if unknown := {file.name for file in found.file} - files.keys():
        raise InvalidSchema(f"it imports {min(unknown)[:200]!r} in an unusual way")
    return found


def _write(folder: Path, files: dict[str, str]) -> None:
    try:
        for name, content in files.items():
            path = folder / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(content, encoding="utf-8", newline="")
    except (OSError, UnicodeEncodeError) as error:
        raise InvalidSchema(f"its files cannot be written for protoc: {error}") from error


def _needed(text: SchemaText) -> dict[str, str]:
    """Return the texts of all files that protoc will read, by name. Raises InvalidSchema."""
    given = {other.name: other.schema for other in text.others}
    files = {MAIN: text.schema}
    pending = [MAIN]
    while pending:
        for name in imports_of(files[pending.pop()]):
            if name in files:
                continue
            content = given.get(name) or known_file(name)
            if content is None:
                raise InvalidSchema(
                    f"it imports {name[:200]!r}, which is neither among its references nor a file that the registry"
                    " has: register that file, and name it in the references"
                )
            if not _is_plain(name):
                raise InvalidSchema(f"{name[:200]!r} cannot be the name of an imported file")
            files[name] = content
            pending.append(name)
    return files


def _is_plain(name: str) -> bool:
    """Return whether a file name is a safe relative path, which cannot leave protoc's temporary folder."""
    parts = name.split("/")
    return len(name) < 200 and name.isprintable() and not {"", ".", ".."} & set(parts)


def _run(folder: str) -> bytes:
    package = protoc_package()
    protoc = [sys.executable, "-P", "-c", _RUN_PROTOC, str(package.parent), "-I.", f"-I{package / '_proto'}"]
    command = [*protoc, "--include_imports", "--descriptor_set_out=/dev/stdout", MAIN]
    try:
        ran = subprocess.run(command, cwd=folder, capture_output=True, timeout=TIMEOUT_S, stdin=subprocess.DEVNULL)
    except subprocess.TimeoutExpired as error:
        raise InvalidSchema(f"protoc needed more than {TIMEOUT_S:.0f} seconds for it") from error
    if ran.returncode != 0:
        problems = ran.stderr.decode(errors="replace").replace(f"{MAIN}:", "line ").strip()
        raise InvalidSchema(problems[:1_000] or f"protoc ended with {ran.returncode}")
    return ran.stdout
