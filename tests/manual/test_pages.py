"""The commands and programs of the tutorial and the guides run, and print what the pages show."""

import re
import shutil
import subprocess

import pytest

from tests.benchmarks.charts import charts

from .pages import FENCE, ISOLATED, ROOT, blocks_of, main, missing_lines

GUIDES = sorted((ROOT / "docs/guides").glob("*.md"))
PAGES = [ROOT / "docs/tutorial.md", *GUIDES]
FOLLOWED = [page for page in PAGES if any(block.is_followed for block in blocks_of(page))]


@pytest.mark.real_system
@pytest.mark.parametrize("page", FOLLOWED, ids=lambda page: page.stem)
def test_a_reader_can_follow_the_page(page):
    if not all(map(shutil.which, ("unshare", "ip", "curl"))) or subprocess.call([*ISOLATED, "true"]):
        pytest.skip("unshare, ip or curl is not installed, or namespaces are not allowed")
    assert main(str(page)) == 0


def is_accounted_for(block):
    if "tested" in block.options:
        test = ROOT / block.options["tested"]
        return test.is_file() and test.match("test_*.py")
    if "untested" in block.options:
        return bool(block.options["untested"].strip())
    is_example = block.language == "python" and block.options.keys() <= {"sync"}  # tests/client/test_docs.py
    return block.is_followed or is_example or block.language == "text"


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_every_block_is_run_or_says_why_not(page):
    assert [block for block in blocks_of(page) if not is_accounted_for(block)] == [], "pages.py lists the fences"
    prose = FENCE.sub("", page.read_text())
    assert re.findall(r"(?:\n\n {4}|```|~~~).*", prose) == [], "a block needs a fence that pages.py reads"


def test_the_charts_show_the_figures_of_their_tables():
    drawn = charts()
    assert drawn
    assert {path: path.read_text() for path in drawn} == drawn, "run python -m tests.benchmarks.charts"


def test_output_is_compared_by_whole_lines():
    assert missing_lines("a  1\nb ...\nc 2\nd", "b x\na 1\nc 3\nd e") == ["c 2", "d"]
    assert missing_lines("in 1.4 s", "in 12 s", varies=True) == []
