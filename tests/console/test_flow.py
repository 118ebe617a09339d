"""The flow around a topic, its clients, and the way from a hot node to a key."""

import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from threading import Event
from typing import Any

import pytest

from ottla.client.testing import LocalCluster, cluster
from ottla.streams import App
from tests.connect.workers.beating import configuration
from tests.connect.workers.running import workers

playwright = pytest.importorskip("playwright.sync_api", reason="playwright is not installed")
kafka = pytest.importorskip("confluent_kafka")
from playwright.sync_api import Browser, Page, expect  # noqa: E402

from .browser import CHROMIUM, open_page  # noqa: E402
from .looks import check_looks  # noqa: E402
from .pages import MARKUP, browser, by_sdk, url  # noqa: E402
from .programs import command, running  # noqa: E402

__all__ = ["browser"]
pytestmark = [
    pytest.mark.real_system,
    pytest.mark.skipif(CHROMIUM is None, reason="Chromium is not installed"),
    pytest.mark.processes,
]


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(nodes=3, kafka=True, num_partitions=1, offsets_topic_num_partitions=1) as started:
        yield started


@pytest.fixture
def page(browser: Browser) -> Iterator[Page]:
    messages: list[str] = []
    opened = open_page(browser, messages, bypass_csp=True)  # for axe
    yield opened
    opened.close()
    assert messages == []


@contextmanager
def writing(servers: LocalCluster, client_id: str, topic: str, partition: int, key: str, size: int) -> Iterator[None]:
    """Write ten records each second with librdkafka."""
    producer = kafka.Producer({"bootstrap.servers": ",".join(servers.kafka_servers), "client.id": client_id})
    stop = Event()

    def write() -> None:
        while not stop.wait(0.1):
            producer.produce(topic, b"x" * size, key, partition)
        producer.flush(120)

    with ThreadPoolExecutor(1) as threads:
        done = threads.submit(write)
        try:
            yield
        finally:
            stop.set()
            done.result()


@pytest.mark.nightly
def test_the_flow_leads_through_an_application_and_connectors(
    page: Page, servers: LocalCluster, tmp_path: Path
) -> None:
    def prepare(client: Any) -> None:
        for topic in ("beats", "counts", "copies"):
            client.admin.create_topic(topic)
        client.admin.set_offsets("billing", {("beats", 0): 0})
        with client.queue("beats", group="mail", start="earliest"):
            pass

    by_sdk(servers, prepare)
    app = App("pulse", store="memory")
    beats = app.stream("beats")
    beats.key_by(lambda value: str(len(value)), key=str).count("sizes").map(str).to("counts")
    beats.to("copies")
    path = configuration(tmp_path, "logs")
    sink = f'\n[archive]\nuse = "files-sink"\ntopics = ["beats"]\ndirectory = "{tmp_path}/out"\n'
    path.write_text(path.read_text() + sink)
    with (
        workers(servers, tmp_path, 1),
        running(app, servers, tmp_path),
        writing(servers, "monitor", "beats", 0, "k", 10),
    ):
        assert command(servers, "apply", str(path), "--yes") == 0
        page.goto(url(servers, "topics/beats/flow"))
        writers, readers = (page.get_by_role("list", name=f"{side} of beats") for side in ("Writers", "Readers"))
        expect(writers).to_contain_text(re.compile(r"Producer\s*monitor\s*127.0.0.1\s*[\d.]+\srecords/s"))
        expect(writers).to_contain_text(re.compile(r"Source connector\s*logs"), timeout=120_000)
        expect(readers).to_contain_text(re.compile(r"Group\s*billing\s*lag [1-9]"))
        expect(readers).to_contain_text(re.compile(r"Queue\s*mail\s*lag [1-9]"))
        expect(readers).to_contain_text(re.compile(r"Sink connector\s*archive\s*files-sink\s*running"))
        expect(readers.get_by_role("link")).to_have_count(6)
        expect(readers.get_by_role("link")).to_contain_text(["pulse", "copies", "counts", "archive"])
        check_looks(page, "topics/beats/flow")

        page.get_by_role("list", name="Outputs of pulse").get_by_role("link", name="counts").click()
        expect(page.get_by_role("list", name="Inputs of pulse").get_by_role("link")).to_have_text(["beats"])
        check_looks(page, "topics/counts/flow")
        page.get_by_role("link", name="pulse").click()
        expect(page.get_by_role("heading", name="Topology")).to_be_visible()


def test_a_hot_node_leads_to_a_key_and_to_its_producer(page: Page, servers: LocalCluster) -> None:
    topic = by_sdk(servers, lambda client: client.admin.create_topic("clicks", partitions=3))
    leader, markup = topic.partitions[1].leader, MARKUP.replace("\u202e", "")
    with (
        writing(servers, MARKUP + "x" * 3000, "clicks", 1, markup, 10_000),
        writing(servers, "shop", "clicks", 2, "ann", 10),
    ):
        page.goto(url(servers, "nodes"))
        hot = page.get_by_role("row", name=re.compile(f"^n{leader} hot"))
        expect(hot).to_contain_text(re.compile(r"\d+ %.*KB/s"))
        check_looks(page, "nodes")
        hot.get_by_role("link").click()
        expect(page.get_by_role("table", name="Busiest partitions").get_by_role("link").first).to_have_text("clicks-1")
        check_looks(page, "nodes/hot")

        page.get_by_role("button", name="Keys of clicks-1").click()
        expect(page.get_by_role("dialog").get_by_role("row").nth(1)).to_contain_text(markup)
        expect(page.get_by_role("dialog")).to_contain_text(re.compile(r"All \d+ records?, with 1 distinct key"))
        check_looks(page, "nodes/keys")
        page.get_by_role("button", name="Close").click()

        page.get_by_role("link", name="clicks-1").click()
        page.get_by_role("link", name="Records").click()
        expect(page.locator("tr.row").first).to_be_visible()
        page.get_by_role("navigation", name="Topic sections").get_by_role("link", name="Clients").click()
        expect(page.get_by_text("No client has read this topic recently.")).to_be_visible()
        rows = page.get_by_role("table", name="Producers").get_by_role("row")
        expect(rows).to_contain_text(["Client", MARKUP, "shop"])
        check_looks(page, "topics/clicks/clients")

        page.get_by_role("link", name="Partitions").click()
        page.get_by_role("button", name="Bytes in").click()
        expect(page.locator("table.partitions tbody td:first-child")).to_have_text(["1", "2", "0"])
        check_looks(page, "topics/clicks/partitions")
        page.get_by_role("button", name="Keys of clicks-0").click()
        expect(page.get_by_role("dialog")).to_contain_text("This partition has no records.")
    assert page.title() != "1"
