"""Records the public surface of this version: SDK, Streams, Connect, commands, settings, routes and metrics.

python -m tests.released.surface                     # show it
python -m tests.released.surface --write COMMIT      # write what its docs show to tests/released/COMMIT/surface.json
"""

import argparse
import json
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

from .compatible import Surface
from .documented import restricted, shown_words
from .node_surface import describe_node
from .program_surface import (
    describe_broker_settings,
    describe_commands,
    describe_group_settings,
    describe_node_settings,
    describe_topic_settings,
)
from .python_surface import describe_fixtures, describe_python
from .worker_surface import describe_connectors, describe_workers

FILE = "surface.json"
SECTIONS: dict[str, Callable[[], Surface]] = {
    "python": describe_python,
    "pytest": describe_fixtures,
    "commands": describe_commands,
    "settings": describe_node_settings,
    "topic settings": describe_topic_settings,
    "broker settings": describe_broker_settings,
    "group settings": describe_group_settings,
    "connectors": describe_connectors,
    "workers": describe_workers,
}
"""The sections that need no running node."""


def text_of_all(sections: dict[str, Surface]) -> str:
    """Return a surface as JSON. A flag with several spellings has one entry, which lists them."""
    return text_of_sections(
        {
            section: {name: entry for name, entry in entries.items() if name.endswith(entry.get("flags", [""])[0])}
            for section, entries in sections.items()
        }
    )


def text_of_sections(sections: dict[str, dict[str, Any]]) -> str:
    """Return JSON with one entry a line."""
    parts = []
    for section, entries in sections.items():
        lines = ",\n".join(f"  {json.dumps(name)}: {json.dumps(entry)}" for name, entry in entries.items())
        parts.append(f" {json.dumps(section)}: {{\n{lines}\n }}")
    return "{\n" + ",\n".join(parts) + "\n}\n"


def main() -> int:
    """Run the command and return its exit code."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.released.surface", description=(__doc__ or "").split("\n")[0]
    )
    parser.add_argument("--write", metavar="COMMIT", help="write the file of this released commit")
    parser.add_argument("--force", action="store_true", help="replace a file that is there")
    arguments = parser.parse_args()
    file = Path(__file__).parent / (arguments.write or "") / FILE
    if arguments.write and file.exists() and not arguments.force:
        print(f"{file} records a release, which does not change. Use --force to replace it.", file=sys.stderr)
        return 1
    sections = {section: describe() for section, describe in SECTIONS.items()} | describe_node()
    if not arguments.write:
        print(text_of_all(sections), end="")
        return 0
    file.parent.mkdir(exist_ok=True)
    file.write_text(text_of_all(restricted(sections, shown_words(arguments.write))))
    return 0


if __name__ == "__main__":
    sys.exit(main())
