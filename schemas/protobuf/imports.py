"""Finds the imports of a Protobuf text, and the files that it may import without a reference."""

import re
from collections.abc import Iterator
from functools import cache
from importlib.metadata import PackageNotFoundError, files
from itertools import takewhile
from pathlib import Path

from ..model import InvalidSchema
from .confluent_files import CONFLUENT_FILES

OF_GOOGLE = {"google/protobuf/": "grpcio-tools", "google/type/": "googleapis-common-protos"}
"""How the names of Google's files begin, and the distributions that have them."""
TOKEN = re.compile(
    r"""//[^\n]*|/\*.*?\*/|"(?:\\.|[^"\\\n])*"|'(?:\\.|[^'\\\n])*'|[A-Za-z_][A-Za-z0-9_]*|[^\s]""", re.DOTALL
)
_KINDS_OF_IMPORT = ("public", "weak", "option")


def imports_of(text: str) -> Iterator[str]:
    """Yield the names of the files that a text imports. Raises InvalidSchema if one is written in an unusual way."""
    tokens = iter([found for found in TOKEN.findall(text) if not found.startswith(("//", "/*"))])
    before = ";"
    for token in tokens:
        if before in ";}" and token == "import":
            words = list(takewhile(lambda each: each != ";", tokens))
            names = words[1:] if words and words[0] in _KINDS_OF_IMPORT else words
            if len(names) != 1 or names[0][0] not in "\"'" or "\\" in names[0]:
                raise InvalidSchema(f"the import {' '.join(words)[:200]} is not one file in quotes")
            yield names[0][1:-1]
            token = ";"
        before = token


@cache
def known_file(name: str) -> str | None:
    """Return the text of a file that Google or Confluent provides, or None if it is none."""
    if name in CONFLUENT_FILES:
        return CONFLUENT_FILES[name]
    is_proto = name.endswith(".proto")
    distribution = next((found for begin, found in OF_GOOGLE.items() if is_proto and name.startswith(begin)), None)
    path = None if distribution is None else installed(distribution, name)
    return None if path is None else path.read_text(encoding="utf-8")


def installed(distribution: str, name: str) -> Path | None:
    """Return where a distribution has installed the file whose path ends with ``name``."""
    try:
        found = files(distribution) or ()
    except PackageNotFoundError:
        found = ()
    return next((Path(str(each.locate())) for each in found if f"/{each}".endswith(f"/{name}")), None)
