"""Builds a file source."""

from pathlib import Path
from typing import Any

from ottla.connect.connectors.files import FileSource
from ottla.connect.settings import configured


def source(directory: Path, pattern: str = "*", **settings: Any) -> FileSource:
    made = configured(FileSource, {"files": str(directory / pattern), "topic": "t", **settings})
    assert isinstance(made, FileSource)
    return made
