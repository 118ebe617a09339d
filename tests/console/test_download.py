"""Downloads of records in a real browser: what the files contain, and what the dialog says about them."""

import csv
import io
import json
from base64 import b64decode

import pytest

from ottla.client.testing import cluster

playwright = pytest.importorskip("playwright.sync_api", reason="playwright is not installed")
from playwright.sync_api import expect  # noqa: E402

from .browser import CHROMIUM  # noqa: E402
from .looks import check_looks  # noqa: E402
from .pages import EXACT, browser, by_sdk, messages, page, url  # noqa: E402, F401

pytestmark = [pytest.mark.real_system, pytest.mark.skipif(CHROMIUM is None, reason="Chromium is not installed")]

FORMULAS = [b"=1+1", b"+A1", b"-2+3", b"@SUM(A1)", b"\t=1", b"  =1", "\uff1d1".encode()]
PLAIN = [EXACT.encode(), b"-1.10", b'a,"b"\r\n=c', b"null", b"1e999", b"", None, b"\xff\x00\xfe"]
LONG = ["\ufeffé".encode() * 2_000, b"a" * 5_000 + b"\xff"]
VALUES = FORMULAS + PLAIN + LONG


def fill(client):
    for topic in ("mixed", "many", "copy"):
        client.admin.create_topic(topic, partitions=1)
    with client.producer() as producer:
        for value in VALUES:
            producer.send("mixed", value, key=b"=wanted", headers={"trace": b"\xff"})
        producer.send("mixed", b"other")
        producer.send_columns("many", values=[b"tea"] * 3_000)


@pytest.fixture(scope="module")
def servers():
    with cluster(nodes=1) as running:
        by_sdk(running, fill)
        yield running


def search(opened, nodes, topic, find):
    opened.goto(url(nodes, f"topics/{topic}?find={find}"))
    expect(opened.get_by_role("status")).to_contain_text(" found in ")
    expect(opened.get_by_role("button", name="Stop")).to_have_count(0)
    opened.get_by_role("button", name="Download").click()
    return opened.get_by_role("dialog")


def save(opened, kind):
    opened.get_by_label("Format").select_option(kind)
    with opened.expect_download() as saved:
        opened.get_by_role("button", name="Save").click()
    return saved.value.suggested_filename, saved.value.path().read_bytes()


def test_json_lines_can_be_produced_again_byte_for_byte(page, servers):  # noqa: F811
    dialog = search(page, servers, "mixed", "wanted")
    expect(dialog).to_contain_text("The search is complete: it read all 18 records")
    name, content = save(page, "jsonl")
    assert name == "mixed-17-records.jsonl"
    expect(dialog.get_by_role("status")).to_contain_text("Saved 17 records")
    assert f'"value":{{"type":"JSON","data":{EXACT}}}'.encode() in content
    copy = f"http://{next(iter(servers))}/v1/topics/copy/records"
    assert page.request.post(copy, data=content, headers={"content-type": "application/json"}).ok
    copied = page.request.get(f"{copy}?type=BINARY").json()
    assert [each["value"] and b64decode(each["value"]["data"]) for each in copied] == VALUES
    assert {(b64decode(each["key"]["data"]), each["headers"][0]["value"]["data"]) for each in copied} == {
        (b"=wanted", "/w==")
    }


def test_csv_has_no_formula(page, servers):  # noqa: F811
    search(page, servers, "mixed", "wanted")
    rows = list(csv.DictReader(io.StringIO(save(page, "csv")[1].decode("utf-8-sig"), newline="")))
    rows.sort(key=lambda row: int(row["offset"]))
    decode = {"text": str.encode, "base64": b64decode, "null": lambda text: None}
    values = [decode[row["value_encoding"]](row["value"]) for row in rows]
    assert values == [b"'" + each for each in FORMULAS] + PLAIN + LONG
    assert {row["key"] for row in rows} == {"'=wanted"}


def test_an_incomplete_search_is_named(page, servers):  # noqa: F811
    dialog = search(page, servers, "many", "tea")
    expect(dialog).to_contain_text("The search is not complete")
    name, content = save(page, "jsonl")
    assert name == f"many-{len(content.splitlines())}-records-partial.jsonl"
    check_looks(page, "download")
    page.keyboard.press("Escape")
    page.get_by_role("button", name="Search for 10,000 more").click()
    expect(page.get_by_role("status")).to_contain_text("3,000 found")
    page.get_by_role("button", name="Download").click()
    name, content = save(page, "jsonl")
    assert name == "many-3000-records.jsonl"
    assert sorted(json.loads(line)["offset"] for line in content.splitlines()) == list(range(3_000))
    page.keyboard.press("Escape")
    page.get_by_label("Find").clear()
    expect(page.get_by_role("status")).to_contain_text("50 records.")
    page.get_by_role("button", name="Download").click()
    expect(dialog).to_contain_text("only the records on the page")
    assert save(page, "csv")[0] == "many-50-records-partial.csv"


def test_nothing_is_saved_if_a_long_record_is_gone(page, servers):  # noqa: F811
    dialog = search(page, servers, "mixed", "wanted")
    later = page.request.get(f"http://{next(iter(servers))}/v1/topics/mixed/records?type=BINARY&from=17").json()
    page.route("**/records?type=STRING*", lambda route: route.fulfill(json=later))  # as after compaction
    dialog.get_by_role("button", name="Save").click()
    expect(dialog.get_by_role("alert")).to_contain_text("has been deleted")
    expect(dialog).not_to_contain_text("Saved")


@pytest.mark.parametrize(("size", "is_refused"), [(199_000_000, False), (201_000_000, True)])
def test_a_download_above_the_limit_is_refused(page, servers, size, is_refused):  # noqa: F811
    found = page.request.get(f"http://{next(iter(servers))}/v1/topics/mixed/search?find=aaaa").json()
    [record] = found["records"]
    found["records"] = [record | {"offset": at, "value": record["value"] | {"size": size // 2}} for at in range(2)]
    page.route("**/search?*", lambda route: route.fulfill(json=found))
    dialog = search(page, servers, "mixed", "aaaa")
    expect(dialog.get_by_role("button", name="Save")).to_be_enabled(enabled=not is_refused)
    refusal = "These records have 201 MB, and the limit is 200 MB. Narrow the search, or use ottla consume."
    expect(dialog.get_by_role("alert")).to_have_text([refusal] if is_refused else [])


def test_records_with_a_schema_are_saved_as_json_and_undecoded_ones_are_reported(page, servers):  # noqa: F811
    schema = json.dumps({"type": "record", "name": "Note", "fields": [{"name": "text", "type": "string"}]})
    registered = page.request.post(
        f"http://{next(iter(servers))}/subjects/notes-value/versions", data={"schema": schema}
    )
    prefix = b"\0" + registered.json()["id"].to_bytes(4, "big")

    def write(client):
        client.admin.create_topic("notes", partitions=1)
        with client.producer() as producer:
            for content in (b"\x06tea", b"\xa0\x9c\x01" + b"tea." * 2_500, b"\x06t"):
                producer.send("notes", prefix + content)

    by_sdk(servers, write)
    dialog = search(page, servers, "notes", "tea")
    expect(page.get_by_text("1 record could not be decoded")).to_have_count(2)  # on the page and in the dialog
    expect(dialog).to_contain_text("Offset 2 of partition 0: its value cannot be decoded with schema")
    expect(dialog).not_to_contain_text("The search is complete")
    name, content = save(page, "jsonl")
    assert name == "notes-2-records-partial.jsonl"
    assert {json.loads(line)["value"]["data"]["text"] for line in content.splitlines()} == {"tea", "tea." * 2_500}
