"""Runs the steps of the Dockerfile without a container engine. This machine's Python stands for the base images."""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path
from string import Template
from typing import Any

from .isolation import CLONE, CODE, PATH, in_root, make_root, read_only, write_script

REQUIRED = "OTTLA_REQUIRE_COMPILED=1"
WILDCARDS = {"**/": "(.*/)?", "*": "[^/]*"}


def in_context(paths: list[str]) -> set[str]:
    """Apply .dockerignore: the last pattern that matches a path, or one of its parents, decides."""
    kept = set(paths)
    for line in re.findall(r"(?m)^[^#\n].*", (CLONE / ".dockerignore").read_text()):
        parts = re.split(r"(\*\*/|\*)", line.removeprefix("!"))
        pattern = re.compile("".join(WILDCARDS.get(part, re.escape(part)) for part in parts) + "(/.*)?")
        matches = set(filter(pattern.fullmatch, paths))
        kept = kept | matches if line.startswith("!") else kept - matches
    return kept


def source_files() -> list[str]:
    listing = ["git", "ls-files", "--cached", "--others", "--exclude-standard"]
    return subprocess.check_output(listing, cwd=CLONE, text=True).splitlines()


def _run(root: Path, command: str, form: str) -> None:
    if form == "linked" and "/opt/ottla" in command:
        search = shlex.quote(os.environ.get("PYTHONPATH", ""))
        write_script(root / "opt/ottla/bin/ottla", f'PYTHONPATH={search} exec {sys.prefix}/bin/ottla "$@"')
        return
    if form == "interpreted":
        command = command.replace(REQUIRED, "OTTLA_INTERPRETED=1")
    passed = {name: text for name, text in os.environ.items() if re.match(r"(?i)PIP_|\w+_proxy|OTTLA_BUILD_", name)}
    mounts = read_only("/etc/resolv.conf", "/etc/pip.conf", *passed.values())
    if cache := passed.get("OTTLA_BUILD_CACHE"):
        os.makedirs(cache, exist_ok=True)
        mounts.append((cache, cache, "rw"))
    subprocess.run(in_root(root, ["sh", "-c", command], mounts), env={**passed, "PATH": PATH}, check=True)


def _copy(words: list[str], root: Path) -> None:
    match words:
        case [".", target]:
            for name in in_context(source_files()):
                (root / target[1:] / name).parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(CLONE / name, root / target[1:] / name)
        case _:
            stage, source, target = words
            shutil.copytree(root.parent / stage.removeprefix("--from=") / source[1:], root / target[1:], symlinks=True)


def build(directory: Path, form: str) -> None:
    """Write the image's files to ``root`` in the directory, and its configuration to ``image.json``.

    ``form`` is ``compiled``, ``interpreted``, or ``linked``, which uses the Ottla of the tests in place of pip's.
    """
    image: dict[str, Any] = {}
    for instruction, text in re.findall(r"(?m)^(\w+) (.*)", (CLONE / "Dockerfile").read_text().replace("\\\n", "")):
        if instruction == "FROM":
            make_root(root := directory / (text.partition(" AS ")[2] or "root"))
            image = {"ENV": {"PATH": PATH}, "USER": "0:0", "WORKDIR": "/"}
        elif instruction == "COPY":
            _copy(text.split(), root)
        elif instruction == "RUN":
            _run(root, text, form)
        elif instruction == "ENV":
            image["ENV"] |= dict(pair.split("=", 1) for pair in Template(text).substitute(image["ENV"]).split())
        else:
            assert instruction in ("USER", "WORKDIR", "VOLUME", "EXPOSE", "CMD"), instruction
            image[instruction] = json.loads(text) if instruction == "CMD" else text
    image["mounts"] = read_only(*CODE) if form == "linked" else []
    (directory / "image.json").write_text(json.dumps(image))
