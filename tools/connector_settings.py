"""Writes docs/reference/connectors.md: ``python -m tools.connector_settings --write``."""

import argparse
import sys
from pathlib import Path

from ottla.connect.configuration import BUILT_IN, find_connector
from ottla.connect.settings import describe_settings

PAGE = Path(__file__).parents[1] / "docs/reference/connectors.md"

INTRODUCTION = """\
# Settings of the connectors

This page is generated from the source by `python -m tools.connector_settings --write`.

Settings go into a [connector file](../guides/connect.md). A list can also be a comma-separated string.
`ottla connect settings` shows this page, and with `MODULE:CLASS` the settings of a custom connector.

Each connector also has `use` (its type), `transforms` (functions as `MODULE:NAME`, or those of Kafka Connect),
[`errors.tolerance`](connect.md#dead-letters) and the [settings for workers](connect.md#workers).
Each sink has `topics` or
[`topics.regex`](connect.md#topic-patterns), and each
source `use_schema` (true: values are written [by the newest schemas](connect.md#values-with-a-schema)
of their topics).
"""

# The section of sources-and-sinks.md for each connector that has none under its own name.
SECTIONS = {
    **dict.fromkeys(("dlt-source", "dlt-sink", "singer-tap", "singer-target"), "dlt-and-singer"),
    **dict.fromkeys(("opensearch-sink", "elasticsearch-sink"), "opensearch-and-elasticsearch"),
    **dict.fromkeys(("postgres-sink", "sqlite-sink"), "postgres-sink-and-sqlite-sink"),
    **dict.fromkeys(("redis-source", "redis-sink"), "redis"),
}


def page() -> str:
    """Return the page as it should be."""
    parts = [INTRODUCTION]
    for name in BUILT_IN:
        kind = find_connector(name)
        summary = " ".join((kind.__doc__ or "").split())
        if name != "outbox-source":  # Its summary links to the page about jobs.
            summary += f" See also [its rules](sources-and-sinks.md#{SECTIONS.get(name, name)})."
        parts += [f"\n## {name}\n\n{summary}\n\n| setting | type | default | meaning |\n|---|---|---|---|\n"]
        for setting in describe_settings(kind):
            default = "(required)" if setting.default is None else f"`{setting.default}`" if setting.default else ""
            parts += [f"| `{setting.name}` | {setting.type} | {default} | {setting.meaning} |\n"]
    return "".join(parts).replace("``", "`")


def main() -> None:
    """Print the page, or write it."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--write", action="store_true")
    if parser.parse_args().write:
        PAGE.write_text(page())
    else:
        sys.stdout.write(page())


if __name__ == "__main__":
    main()
