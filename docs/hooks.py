"""Hooks of MkDocs."""

import re


def on_page_markdown(markdown: str, **_: object) -> str:
    """Remove what follows the language of a code block. It is for the tests, and Python-Markdown cannot parse it."""
    return re.sub(r"(?m)^(```\w+) .*$", r"\1", markdown)
