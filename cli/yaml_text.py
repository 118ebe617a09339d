"""Writes YAML that means the same to readers of YAML 1.1 and 1.2."""

import re
import sys
from typing import Any

import msgspec
import yaml


class _Dumper(yaml.SafeDumper):
    """The dumper of ``safe_dump``. It also quotes what only other parsers misread, such as ``12e3`` and ``n``."""


_Dumper.add_implicit_resolver("!ambiguous", re.compile(r"[-+.]*\d[\da-fA-FoOxX_.+-]*$|[yYnN]$"), None)


def yaml_text(document: Any) -> str:
    """Return a document as block-style YAML with the same values as its JSON."""
    plain = msgspec.json.decode(msgspec.json.encode(document))  # no enums, and no shared objects that become aliases
    return yaml.dump(plain, Dumper=_Dumper, sort_keys=False, width=sys.maxsize)


def scalar(name: str) -> str:
    """Return a string without line ends as YAML, for a template."""
    return yaml_text(name).partition("\n")[0]
