"""Checks a screen as people with different eyes and devices see it."""

import os
from pathlib import Path

from playwright.sync_api import Page

LOOKS = {
    "light": ({"width": 1200, "height": 800}, "light"),
    "dark": ({"width": 1200, "height": 800}, "dark"),
    "phone": ({"width": 390, "height": 800}, "light"),
}
TITLE_IS_FIRST = (
    "document.querySelector('main').innerText.trim().startsWith(document.querySelector('main h1').innerText)"
)
PICTURES = "TESTS_PICTURES"
"""The environment variable with a directory for a picture of each look."""


def check_looks(page: Page, name: str) -> None:
    """Check with axe that the page is accessible, in both themes and on a phone, where it must not be too wide."""
    from axe_playwright_python.sync_playwright import Axe

    before = page.viewport_size
    for look, (size, theme) in LOOKS.items():
        page.set_viewport_size(size)  # type: ignore[arg-type]
        page.emulate_media(color_scheme=theme, reduced_motion="reduce")  # type: ignore[arg-type]
        found = Axe().run(page).response["violations"]
        wrong = [f"{each['id']}: {node['html']}" for each in found for node in each["nodes"]]
        assert wrong == [], f"{name}, {look}: {wrong[:5]}"
        assert page.evaluate("document.documentElement.scrollWidth <= innerWidth"), f"{name} is too wide: {look}"
        assert page.evaluate(TITLE_IS_FIRST), f"{name} has something above its title"
        if PICTURES in os.environ:
            file = f"{name.replace('/', '-')}-{look}.png"
            page.screenshot(path=Path(os.environ[PICTURES]) / file, full_page=True)
    page.emulate_media(color_scheme="light")
    if before is not None:
        page.set_viewport_size(before)
