"""The screens of connectors and streams applications, with a real worker and a real application."""

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from ottla.client.testing import LocalCluster, cluster
from ottla.streams import App
from tests.connect.workers.beating import configuration
from tests.connect.workers.running import workers

playwright = pytest.importorskip("playwright.sync_api", reason="playwright is not installed")
from playwright.sync_api import Browser, Locator, Page, expect  # noqa: E402

from .browser import CHROMIUM, open_page  # noqa: E402
from .looks import check_looks  # noqa: E402
from .pages import browser, by_sdk, messages, url  # noqa: E402, F401
from .programs import command, running  # noqa: E402

pytestmark = [
    pytest.mark.real_system,
    pytest.mark.skipif(CHROMIUM is None, reason="Chromium is not installed"),
    pytest.mark.processes,
]


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(num_partitions=1) as running:
        yield running


@pytest.fixture
def page(browser: Browser, messages: list[str]) -> Iterator[Page]:  # noqa: F811
    opened = open_page(browser, messages, bypass_csp=True)  # for axe
    yield opened
    opened.close()


def fact(page: Page, name: str) -> Locator:
    return page.locator(".facts > div").filter(has_text=re.compile(f"^{name}")).locator("dd")


def shown(capsys: pytest.CaptureFixture[str], servers: LocalCluster, *arguments: str) -> Any:
    """Return the JSON that a command of `ottla connect` prints."""
    capsys.readouterr()
    assert command(servers, *arguments, "-o", "json") == 0
    return json.loads(capsys.readouterr().out)


@pytest.mark.nightly
def test_a_connector_is_seen_paused_and_removed(
    page: Page,
    messages: list[str],  # noqa: F811
    servers: LocalCluster,
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
) -> None:
    page.goto(url(servers, "connectors"))
    expect(page.get_by_text("No connectors yet")).to_be_visible()
    expect(page.get_by_text("ottla connect apply shop.toml")).to_be_visible()

    path = configuration(tmp_path, "logs", "locked")
    sink = f'\n[archive]\nuse = "files-sink"\ntopics = ["beats"]\ndirectory = "{tmp_path}/out"\n'
    path.write_text("Locked".join(path.read_text().rsplit("Beating", 1)) + sink)
    with workers(servers, tmp_path, 1):
        assert command(servers, "apply", str(path), "--yes") == 0
        expect(page.get_by_role("row", name=re.compile("^logs .*running"))).to_be_visible(timeout=120_000)
        expect(page.get_by_role("row", name=re.compile("^locked .*login failed.*restarting"))).to_be_visible()
        expect(page.get_by_role("row", name=re.compile("^archive files-sink running 1 \\d+ 0$"))).to_be_visible()
        check_looks(page, "connectors")

        page.get_by_role("link", name="archive").click()
        expect(fact(page, "State")).to_have_text("running")
        expect(page.get_by_role("link", name="beats")).to_be_visible()
        page.go_back()
        page.get_by_role("link", name="logs").click()
        expect(page.get_by_role("row", name="all 8", exact=True)).to_be_visible()  # read up to byte 8
        check_looks(page, "connectors/logs")
        found = page.request.get(f"http://{next(iter(servers))}/v1/connectors/logs").json()
        assert (found.pop("dead_letters"), found.pop("dead_letters_bound")) == (0, "exact")
        assert found | {"progress": None} == shown(capsys, servers, "show", "logs")  # a source has no group

        page.get_by_role("button", name="Pause").click()
        expect(page.get_by_role("dialog")).to_contain_text("ottla connect pause logs")
        page.get_by_role("dialog").get_by_role("button", name="Pause").click()
        expect(fact(page, "State")).to_have_text("paused")
        expect(page.get_by_role("region", name="Events")).to_contain_text("STARTED -> PAUSED", timeout=60_000)
        page.get_by_role("button", name="Resume").click()
        page.get_by_role("dialog").get_by_role("button", name="Resume").click()
        expect(fact(page, "State")).to_have_text("running")
        page.get_by_role("button", name="Remove").click()
        page.get_by_label("Type logs to confirm").fill("logs")
        assert messages == []
        not_found: list[str] = []
        page.on("response", lambda response: not_found.append(response.url) if response.status == 404 else None)
        page.get_by_role("button", name="Remove the connector").click()
        expect(page.get_by_role("heading", name="Connectors", exact=True)).to_be_visible()
        expect(page.get_by_role("link", name="archive")).to_be_visible()
        expect(page.get_by_role("link", name="logs")).to_have_count(0)
    expect(page.get_by_text("No worker runs")).to_be_visible()
    # The connector's screen may refresh itself between the removal and its response, and Chromium logs each 404.
    assert [address for address in not_found if "/v1/connectors/logs" not in address] == []
    messages[:] = [message for message in messages if not (not_found and "status of 404" in message)]
    missing = page.request.post(f"http://{next(iter(servers))}/v1/connectors/logs/restart")
    assert (missing.status, missing.json()["detail"]) == (404, "the workers have no connector logs")


def test_an_application_is_seen_with_its_tasks(page: Page, servers: LocalCluster, tmp_path: Path) -> None:
    page.goto(url(servers, "streams"))
    expect(page.get_by_text("No streams applications yet")).to_be_visible()

    app = App("words", store="memory", on_error="dead_letter")
    lines = app.stream("lines", value=str)
    lines.map(int).count("numbers").to("sums")

    def write(client: Any) -> None:
        for topic in ("lines", "sums"):
            client.admin.create_topic(topic, partitions=2)
        with client.producer() as producer:
            producer.send("lines", b"7", key=b"a")
            producer.send("lines", b"seven", key=b"a")

    by_sdk(servers, write)
    with running(app, servers, tmp_path):
        row = page.get_by_role("row", name=re.compile("^words running 1 2 0 1"))  # one of the two is a dead letter
        expect(row).to_be_visible()
        check_looks(page, "streams")
        page.get_by_role("link", name="words").click()
        expect(page.get_by_role("row", name=re.compile("^lines numbers.* sums"))).to_be_visible()
        expect(page.get_by_role("row", name=re.compile("^lines-1 running .* 0$"))).to_be_visible()
        check_looks(page, "streams/words")
    expect(fact(page, "State")).to_have_text("stopped")
    expect(page.get_by_text("No worker runs")).to_be_visible()
    missing = page.request.get(f"http://{next(iter(servers))}/v1/streams/other")
    assert (missing.status, missing.json()["detail"]) == (404, "no application other has run here")
