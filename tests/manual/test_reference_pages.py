"""Every public name and every metric is on a page, and every page is in the navigation of the site."""

import re
import urllib.request

import pytest

import ottla.client.sync as ottla
from ottla.client.testing import cluster
from tools.reference_pages import PAGES, ROOT

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("path", PAGES, ids=lambda path: path.stem)
def test_a_generated_page_is_current(path):
    assert path.read_text() == PAGES[path](), "python -m tools.reference_pages"


def test_every_metric_of_a_running_node_is_on_the_page(tmp_path):
    documented = set(re.findall(r"^\| `(\w+)`", (ROOT / "docs/reference/metrics.md").read_text(), re.MULTILINE))
    with cluster(kafka=True, remote_storage_url=str(tmp_path)) as servers, ottla.connect(servers) as client:
        with client.producer() as producer:
            producer.send("orders", b"tea")
        served = set()
        for path in ("metrics", "metrics/kafka"):
            with urllib.request.urlopen(f"http://{servers.servers[0]}/{path}", timeout=30) as response:
                served |= set(re.findall(r"^# TYPE ((?:ottla|kafka)_\w+)", response.read().decode(), re.MULTILINE))
    served = {re.sub(r"^ottla_remote_[a-z]+_requests$", "ottla_remote_KIND_requests", name) for name in served}
    assert len(served) > 100
    assert {name for name in served - documented if not name.endswith("_created")} == set()


def test_every_page_is_in_the_navigation():
    listed = set(re.findall(r"[\w/-]+\.md", (ROOT / "mkdocs.yml").read_text()))
    pages = {path.relative_to(ROOT / "docs").as_posix() for path in ROOT.glob("docs/**/*.md")}
    assert {page for page in pages - listed if "decisions/0" not in page} == set()
    index = (ROOT / "docs/internals/decisions/index.md").read_text()
    assert [path.name for path in ROOT.glob("docs/internals/decisions/0*.md") if path.name not in index] == []
