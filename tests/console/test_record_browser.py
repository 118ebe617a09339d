"""The console lists records by time with dates and schemas, writes by schema, and creates and grows topics."""

import time
from collections.abc import Iterator

import pytest

from ottla.client import sync
from ottla.client.testing import LocalCluster, cluster
from tests.helpers.confluent_records import EVENTS, KINDS, LONG, Confluent

playwright = pytest.importorskip("playwright.sync_api", reason="playwright is not installed")
from playwright.sync_api import Locator, Page, expect  # noqa: E402

from .browser import CHROMIUM  # noqa: E402
from .looks import check_looks  # noqa: E402
from .pages import browser, by_sdk, messages, open_record, page, url  # noqa: E402

pytestmark = [pytest.mark.real_system, pytest.mark.skipif(CHROMIUM is None, reason="Chromium is not installed")]

__all__ = ["browser", "messages", "page"]  # fixtures


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(kafka=True, num_partitions=6) as running:
        yield running


def create(servers: LocalCluster, topic: str, partitions: int) -> None:
    by_sdk(servers, lambda client: client.admin.create_topic(topic, partitions=partitions))


def edit(page: Page, text: str) -> Locator:
    page.get_by_role("row").filter(has_text=text).first.get_by_role("button").click()
    page.get_by_role("button", name="Edit and resend").click()
    expect(page.get_by_role("button", name="Send", exact=True)).to_be_enabled()
    return page.get_by_role("dialog")


def send(dialog: Locator) -> None:
    dialog.get_by_role("button", name="Send", exact=True).click()
    expect(dialog.get_by_role("status")).to_contain_text("Sent: partition")
    dialog.get_by_role("button", name="Close").click()


def test_pages_are_merged_by_time_and_have_dates(page: Page, servers: LocalCluster) -> None:
    first_s = int(time.time()) - 3 * 86_400

    def write(client: sync.Client) -> None:
        with client.producer() as producer:
            for number in range(520):
                producer.send(
                    "payments", b"payment-%d." % number, key=b"%d" % number, timestamp_ms=(first_s + number) * 1000
                )

    by_sdk(servers, write)
    values = page.locator("td.data")
    page.goto(url(servers, "topics/payments"))
    expect(values.first).to_have_text("payment-519.")
    page.get_by_role("button", name="Show older records").click()
    expect(page.get_by_text("100 records.")).to_be_visible()
    page.get_by_role("combobox", name="Show").select_option("start")
    expect(page.get_by_text("500 records.")).to_be_visible()
    page.evaluate("scrollTo(0, 0)")
    expect(values.first).to_have_text("payment-0.")
    assert values.all_inner_texts()[:10] == [f"payment-{number}." for number in range(10)]
    expect(page.get_by_role("row").nth(1)).to_contain_text(time.strftime("%Y-%m-%d", time.localtime(first_s)))
    page.get_by_role("button", name="Show later records").click()
    expect(page.get_by_text("520 records.")).to_be_visible()
    expect(page.get_by_role("button", name="Show later records")).to_have_count(0)


@pytest.mark.quick_cases(kind=1)
@pytest.mark.parametrize("kind", KINDS)
def test_records_are_written_and_edited_by_schema(page: Page, servers: LocalCluster, kind: str) -> None:
    create(servers, topic := f"orders-{kind}", 1)
    judge = Confluent(servers, topic, kind, keyed=True)
    judge.write([("ann", {"id": LONG, "item": "tea"})])
    page.goto(url(servers, f"topics/{topic}"))
    dialog = edit(page, "tea")
    value = dialog.get_by_label("Value (JSON)")
    value.fill(value.input_value().replace("tea", "milk"))
    send(dialog)
    page.get_by_role("button", name="Produce").click()
    dialog.get_by_label("Key (empty: none)").fill("bob")
    value.fill(f'{{"id": {LONG + 2}, "item": "rice"}}')
    expect(dialog.get_by_label("Schema of the value")).to_contain_text(f"{topic}-value version 1")
    if kind == "PROTOBUF":
        check_looks(page, "produce-by-schema")
    send(dialog)
    orders = [("ann", LONG, "tea"), ("ann", LONG, "milk"), ("bob", LONG + 2, "rice")]
    assert judge.read() == [(key, {"id": number, "item": item}) for key, number, item in orders]
    assert kind != "JSON" or b"\n" not in judge.stored()[1][2][5:]


def test_an_edited_union_keeps_its_branch(page: Page, servers: LocalCluster) -> None:
    create(servers, "events", 1)
    judge = Confluent(servers, "events")
    judge.write([("ann", ("Refunded", {"id": 7, "item": "tea"}))], EVENTS)
    page.goto(url(servers, "topics/events"))
    dialog = edit(page, "tea")
    value = dialog.get_by_label("Value (JSON)")
    value.fill(value.input_value().replace("tea", "milk"))
    send(dialog)
    assert judge.read_with_names()[1] == ("Refunded", {"id": 7, "item": "milk"})


def test_data_whose_schema_is_in_a_header_cannot_be_edited(page: Page, servers: LocalCluster) -> None:
    create(servers, "headed", 1)
    judge = Confluent(servers, "headed")
    judge.write_with_header(order := {"id": 7, "item": "green tea"})
    page.goto(url(servers, "topics/headed"))
    expect(page.get_by_role("row").filter(has_text="ann")).to_contain_text("schema in a header")
    dialog = edit(page, "ann")
    expect(dialog.locator("textarea")).not_to_be_editable()
    check_looks(page, "resend-with-schema-in-header")
    send(dialog)
    assert judge.read_with_headers() == [order] * 2


def test_a_key_goes_where_librdkafka_has_put_it(page: Page, servers: LocalCluster) -> None:
    create(servers, "customers", 6)
    judge = Confluent(servers, "customers")
    judge.write_bytes((b"customer-%d" % number, b"old") for number in range(12))
    page.goto(url(servers, "topics/customers"))
    page.get_by_role("button", name="Produce").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Key (empty: none)").fill("customer-2")
    dialog.get_by_role("button", name="Send", exact=True).click()
    expect(dialog).to_contain_text("CRC-32")
    first, second = (partition for partition, key, _ in judge.stored() if key == b"customer-2")
    assert first == second


def test_a_record_without_the_schema_is_marked_and_corrected(
    page: Page, servers: LocalCluster, messages: list[str]
) -> None:
    create(servers, "mixed", 1)
    judge = Confluent(servers, "mixed")
    judge.write([("ann", {"id": 1, "item": "tea"})])
    judge.write_bytes([(b"bob", b'{"id": 2, "itme": "rice"}')])
    page.goto(url(servers, "topics/mixed"))
    expect(page.get_by_role("row").filter(has_text="no schema")).to_contain_text("rice")
    check_looks(page, "records-with-schemas")
    page.get_by_role("row").filter(has_text="tea").get_by_role("button").click()
    expect(open_record(page).get_by_role("link")).to_contain_text("mixed-value version 1, Avro, id")
    check_looks(page, "record-with-schema")
    page.keyboard.press("Escape")
    dialog = edit(page, "rice")
    dialog.get_by_role("button", name="Send", exact=True).click()
    expect(dialog.get_by_role("alert")).to_contain_text("itme is not in the schema")
    assert "400" in messages.pop()
    dialog.get_by_label("Value (JSON)").fill('{"id": 2, "item": "rice"}')
    send(dialog)
    first, _, corrected = (value for _, _, value in judge.stored())
    assert corrected == first[:5] + b"\x04\x08rice"


def test_a_resent_key_keeps_the_partition_that_librdkafka_chose(page: Page, servers: LocalCluster) -> None:
    create(servers, "resent", 6)
    judge, keys = Confluent(servers, "resent"), ["ann", "bob", "eve"]
    judge.write_bytes((key.encode(), b"wrong") for key in keys)
    page.goto(url(servers, "topics/resent"))
    for key in keys:
        dialog = edit(page, key)
        dialog.get_by_label("Value (text)").fill("right")
        send(dialog)
    stored = judge.stored()
    assert len(stored) == 6
    assert len({(partition, key) for partition, key, _ in stored}) == 3


def test_a_topic_is_created_with_settings_and_grown(page: Page, servers: LocalCluster, messages: list[str]) -> None:
    page.goto(url(servers, "topics"))
    page.get_by_role("button", name="New topic").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Name", exact=True).fill("made")
    dialog.get_by_label("Replicas").fill("1")
    dialog.get_by_label("Settings").fill("retention.ms=30M")
    dialog.get_by_role("button", name="Create").click()
    expect(dialog.get_by_role("alert")).to_contain_text("minutes or months")
    assert "400" in messages.pop()
    dialog.get_by_label("Settings").fill("retention.ms=30d\n\nretention.bytes = 1GiB")
    check_looks(page, "new-topic")
    dialog.get_by_role("button", name="Create").click()
    page.get_by_role("link", name="Settings").click()
    expect(page.get_by_role("row", name="retention.bytes 1GiB")).to_be_visible()
    page.get_by_role("button", name="Change retention.ms").click()
    expect(dialog.get_by_label("Value")).to_have_value("30d")
    dialog.get_by_label("Value").fill("6w")
    dialog.get_by_role("button", name="Apply").click()
    expect(page.get_by_role("row", name="retention.ms 42d")).to_be_visible()
    page.get_by_role("link", name="Partitions").click()
    page.get_by_role("button", name="Add partitions").click()
    expect(dialog).to_contain_text("Keys move")
    check_looks(page, "add-partitions")
    dialog.get_by_label("Partitions in total").fill("99999999")
    dialog.get_by_role("button", name="Add", exact=True).click()
    expect(dialog.get_by_role("alert")).to_be_visible()
    assert "400" in messages.pop()
    dialog.get_by_label("Partitions in total").fill("8")
    dialog.get_by_role("button", name="Add", exact=True).click()
    expect(dialog.get_by_role("status")).to_contain_text("Warning")
    configs = by_sdk(servers, lambda client: {each.name: each.value for each in client.admin.topic_config("made")})
    assert (configs["retention.ms"], configs["retention.bytes"]) == (str(42 * 86_400_000), str(1 << 30))
    assert len(by_sdk(servers, lambda client: client.admin.describe_topic("made")).partitions) == 8
