"""The commands and programs of the tutorial and the guides run, and print what the pages show."""

import shutil
import subprocess

import pytest

from .pages import ISOLATED, ROOT, blocks_of, main, missing_lines

PAGES = [ROOT / "docs/tutorial.md", *sorted((ROOT / "docs/guides").glob("*.md"))]
FOLLOWED = [page for page in PAGES if any(block.is_followed for block in blocks_of(page))]


@pytest.mark.real_system
@pytest.mark.parametrize("page", FOLLOWED, ids=lambda page: page.stem)
def test_a_reader_can_follow_the_page(page):
    if not all(map(shutil.which, ("unshare", "ip", "curl"))) or subprocess.call([*ISOLATED, "true"]):
        pytest.skip("unshare, ip or curl is not installed, or namespaces are not allowed")
    assert main(str(page)) == 0


def test_output_is_compared_by_whole_lines():
    assert missing_lines("a  1\nb ...\nc 2\nd", "b x\na 1\nc 3\nd e") == ["c 2", "d"]
    assert missing_lines("in 1.4 s", "in 12 s", varies=True) == []
