"""Starts the installed Chromium, and notes the messages of pages on the browser's console."""

import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from playwright.sync_api import Browser, BrowserContext, Page, expect, sync_playwright

CHROMIUM = shutil.which("chromium-headless-shell") or shutil.which("chromium")
"""The former has no windows, tabs or extensions to set up for each page."""
_QUIET = ["--disable-gpu", "--disable-quic", "--disable-background-networking", "--disable-component-update"]


def launch_options() -> dict[str, Any]:
    """Return the options for a browser that asks nobody but the pages' own server."""
    as_root = ["--no-sandbox"] if os.geteuid() == 0 else []  # Chromium does not start as root otherwise
    return {"executable_path": CHROMIUM, "args": _QUIET + as_root}


@contextmanager
def chromium() -> Iterator[Browser]:
    """Start a browser."""
    expect.set_options(timeout=30_000)  # as for actions; on a busy machine, a response can take seconds
    with sync_playwright() as tools:
        browser = tools.chromium.launch(**launch_options())
        try:
            yield browser
        finally:
            browser.close()


def open_page(context: Browser | BrowserContext, messages: list[str], **options: object) -> Page:
    """Open an empty page. Its errors and warnings are added to ``messages``."""
    page = context.new_page(**options)  # type: ignore[arg-type]
    page.on("console", lambda message: messages.append(message.text) if message.type in ("error", "warning") else None)
    page.on("pageerror", lambda error: messages.append(str(error)))
    return page
