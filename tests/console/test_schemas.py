"""The screen Schemas in a real browser: versions, differences, the level, checks and permissions."""

import json
import random
from urllib.parse import quote

import pytest

from ottla.cli.cluster.dev_nodes import write_secret
from ottla.client.testing import cluster

playwright = pytest.importorskip("playwright.sync_api", reason="playwright is not installed")
from playwright.sync_api import expect  # noqa: E402

from .browser import CHROMIUM, open_page  # noqa: E402
from .looks import check_looks  # noqa: E402
from .pages import browser, by_sdk, messages, page, url  # noqa: E402, F401

pytestmark = [pytest.mark.real_system, pytest.mark.skipif(CHROMIUM is None, reason="Chromium is not installed")]

MARKUP = "<img src=x>/a?b#c%"
NUMBER = {"name": "number", "type": "long"}
LIMIT = {"name": "limit", "type": "long", "default": 9007199254740993, "doc": MARKUP}


def order(*fields):
    return json.dumps({"type": "record", "name": "Order", "fields": fields})


def register(opened, nodes, subject, schema, **more):
    address = f"http://{next(iter(nodes))}/subjects/{quote(subject, safe='')}/versions"
    response = opened.request.post(address, data={"schema": schema, **more})
    assert response.ok, response.text()


@pytest.fixture(scope="module")
def servers():
    with cluster(nodes=1) as running:
        yield running


@pytest.fixture
def own_servers(tmp_path):
    """A cluster whose security a test may turn on."""
    write_secret(tmp_path)
    with cluster(nodes=1, secret_file=str(next(tmp_path.iterdir()))) as running:
        yield running


def test_versions_are_shown_and_compared(page, servers):  # noqa: F811
    for schema in (order(NUMBER), order(NUMBER, LIMIT)):
        register(page, servers, MARKUP, schema)
    page.goto(url(servers, "schemas"))
    expect(page.get_by_role("link", name=MARKUP)).to_be_visible()
    check_looks(page, "subjects")
    page.get_by_role("link", name=MARKUP).click()
    expect(page.locator("pre")).to_contain_text('"default": 9007199254740993')
    page.get_by_label("Compare with").select_option("1")
    page.reload()
    expect(page.locator("ins").filter(has_text=MARKUP)).to_have_count(1)
    expect(page.get_by_text("6 added, 0 removed")).to_be_visible()
    expect(page.locator("img")).to_have_count(0)
    check_looks(page, "differences")
    page.get_by_role("combobox", name="Version").select_option("1")
    expect(page.get_by_text("No differences")).to_be_visible()


def test_a_diff_has_both_texts_and_the_fewest_changes(page, servers):  # noqa: F811
    def common(before, after):
        row = [0] * (len(after) + 1)
        for line in before:
            above = row[:]
            for at, other in enumerate(after):
                row[at + 1] = above[at] + 1 if line == other else max(row[at], above[at + 1])
        return row[-1]

    rng = random.Random(1)
    pairs = [[rng.choices("abc", k=rng.randint(1, 12)) for _ in range(2)] for _ in range(200)]
    page.goto(url(servers, "overview"))
    script = """async (pairs) => {
        const { diffLines } = await import(new URL('diff.js', document.querySelector('script[type=module]').src));
        return JSON.stringify(pairs.map((pair) => diffLines(...pair)));
    }"""
    texts = [["\n".join(lines) for lines in pair] for pair in [*pairs, ["a" * 1_001, "b" * 1_001]]]
    *found, beyond_limit = json.loads(page.evaluate(script, texts))
    assert beyond_limit is None
    for (before, after), lines in zip(pairs, found, strict=True):
        assert [line["text"] for line in lines if line["sign"] != "+"] == before
        assert [line["text"] for line in lines if line["sign"] != "-"] == after
        assert sum(line["sign"] == " " for line in lines) == common(before, after)


def test_a_schema_is_checked_at_the_level_of_its_subject(page, servers):  # noqa: F811
    register(page, servers, "bills-value", order(NUMBER))
    page.goto(url(servers, "schemas/bills-value/check"))
    status, check = page.get_by_role("status"), page.get_by_role("button", name="Check")
    for schema, verdict in (
        ("{", "not valid"),
        (order(NUMBER, LIMIT), "Compatible (BACKWARD)"),
        (order(NUMBER, {"name": "price", "type": "int"}), "Order.price is new and has no default"),
    ):
        page.get_by_role("textbox").first.fill(schema)
        expect(status.locator(".note")).to_have_count(0)
        check.click()
        expect(status).to_contain_text(verdict)
    check_looks(page, "check")
    page.get_by_role("button", name="Change compatibility").click()
    page.get_by_label("Level").select_option("FORWARD")
    page.get_by_role("button", name="Apply").click()
    expect(status.locator(".note")).to_have_count(0)
    check.click()
    expect(status).to_contain_text("Compatible (FORWARD)")
    assert page.request.get(f"http://{next(iter(servers))}/subjects/bills-value/versions").json() == [1]


def test_the_level_is_reset_and_other_settings_stay(page, servers):  # noqa: F811
    register(page, servers, "fees-value", order(NUMBER))
    config = f"http://{next(iter(servers))}/config"
    assert page.request.put(f"{config}/fees-value", data={"compatibility": "NONE", "normalize": True}).ok
    page.goto(url(servers, "schemas/fees-value"))
    page.get_by_role("button", name="Change compatibility").click()
    page.get_by_label("Level").select_option(label="Default (BACKWARD)")
    expect(page.get_by_role("dialog")).to_contain_text("ottla schema set fees-value compatibility=default")
    page.get_by_role("button", name="Apply").click()
    expect(page.locator(".facts")).to_contain_text("BACKWARD")
    assert page.request.put(config, data={"compatibility": "FULL"}).ok
    found = page.request.get(f"{config}/fees-value?defaultToGlobal=true").json()
    assert page.request.delete(config).ok
    assert (found["compatibilityLevel"], found["normalize"]) == ("FULL", True)


def proto(fields):
    return f'syntax = "proto3"; message Order {{ {fields} }}'.replace("; ", ";\n")


def closed(**types):
    properties = {name: {"type": kind} for name, kind in types.items()}
    return json.dumps({"type": "object", "properties": properties, "additionalProperties": False})


@pytest.mark.parametrize(
    ("kind", "title", "first", "second", "breaking"),
    [
        (
            "PROTOBUF",
            "Protobuf",
            proto("int64 id = 1;"),
            proto("int64 id = 1; string city = 2;"),
            proto("string id = 1;"),
        ),
        ("JSON", "JSON Schema", closed(id="integer"), closed(id="integer", city="string"), closed(id="string")),
    ],
    ids=["protobuf", "json"],
)
def test_other_types_are_shown_compared_and_checked(page, servers, kind, title, first, second, breaking):  # noqa: F811
    for schema in (first, second):
        register(page, servers, kind, schema, schemaType=kind)
    page.goto(url(servers, f"schemas/{kind}"))
    expect(page.get_by_text(f"{title}, schema id")).to_be_visible()
    page.get_by_label("Compare with").select_option("1")
    expect(page.locator("ins").filter(has_text="city")).to_have_count(1)
    expect(page.locator("del")).to_have_count(0)
    page.get_by_role("link", name="Check a schema").click()
    expect(page.get_by_role("combobox", name="Type")).to_have_value(kind)
    page.get_by_role("button", name="Insert the latest version").click()
    page.get_by_role("button", name="Check").click()
    expect(page.get_by_role("status")).to_contain_text("Compatible (BACKWARD)")
    page.get_by_role("textbox").first.fill(breaking)
    page.get_by_role("button", name="Check").click()
    expect(page.get_by_role("status")).to_contain_text("The registry would refuse this schema")


def test_references_are_linked_and_checked(page, servers):  # noqa: F811
    register(page, servers, "money", '{"type": "fixed", "name": "Money", "size": 8}')
    references = [{"name": "Money", "subject": "money", "version": 1}]
    register(page, servers, "prices-value", order({"name": "price", "type": "Money"}), references=references)
    page.goto(url(servers, "schemas/prices-value/check"))
    page.get_by_role("button", name="Insert the latest version").click()
    page.get_by_role("button", name="Check").click()
    expect(page.get_by_role("status")).to_contain_text("Compatible")
    page.get_by_role("link", name="Versions").click()
    page.get_by_role("link", name="money, version 1").click()
    expect(page.locator("pre")).to_contain_text('"size": 8')


def test_a_user_sees_the_subjects_of_its_topics(browser, own_servers):  # noqa: F811
    def secure(client):
        client.admin.add_user("root", "secret", is_super=True)
        client.admin.add_user("shop", "long secret")
        client.admin.grant("shop", "read", "topic:orders")
        client.admin.set_security_mode("on", plain_text=True)

    opened = open_page(browser, [])  # Chromium writes each refused request on its console
    for subject in ("orders-value", "salaries-value"):
        register(opened, own_servers, subject, order(NUMBER))
    by_sdk(own_servers, secure)
    opened.goto(url(own_servers, "schemas"))
    opened.get_by_label("User").fill("shop")
    opened.get_by_label("Password").fill("long secret")
    opened.get_by_role("button", name="Log in").click()
    expect(opened.get_by_role("link", name="orders-value")).to_be_visible()
    expect(opened.get_by_text("salaries-value")).to_have_count(0)
    opened.get_by_role("link", name="orders-value").click()
    expect(opened.locator("pre")).to_contain_text('"name": "Order"')
    change = opened.get_by_role("button", name="Change compatibility")
    expect(change).to_have_attribute("title", "You may not alter topic:orders")
    expect(change).to_be_disabled()
    opened.goto(url(own_servers, "schemas/salaries-value"))
    expect(opened.get_by_role("alert")).to_contain_text("may not describe")
    expect(opened.locator("pre")).to_have_count(0)
    opened.close()
