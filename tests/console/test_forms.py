"""The one form: a double click on each use of it, its lock, the node's warnings, and the text that it keeps."""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

from ottla.cli.cluster.dev_nodes import write_secret
from ottla.client import sync
from ottla.client.testing import LocalCluster, cluster
from tests.helpers.polling import wait_until

playwright = pytest.importorskip("playwright.sync_api", reason="playwright is not installed")
from playwright.sync_api import Browser, Locator, Page, Route, expect  # noqa: E402

from .browser import CHROMIUM, open_page  # noqa: E402
from .pages import browser, by_sdk, fill, url  # noqa: E402
from .troubles import API, Node  # noqa: E402

__all__ = ["browser"]  # a fixture
pytestmark = [pytest.mark.real_system, pytest.mark.skipif(CHROMIUM is None, reason="Chromium is not installed")]


def prepare(client: sync.Client) -> None:
    fill(client)
    for topic in ("mails", "old"):
        client.admin.create_topic(topic, partitions=1)
    with client.producer() as producer, client.queue("mails", group="senders") as queue:
        producer.send("old", b"tea")
        for number in range(3):
            producer.send("mails", b"%d" % number)
            queue.take().reject("no address")
    client.admin.delete_topic("old")
    client.admin.add_user("shop", "long secret")
    client.admin.grant("shop", "read", "topic:orders")
    client.admin.set_quota({"produce": 1e6}, user="shop")
    client.admin.add_user("root", "long secret", is_super=True)
    client.admin.set_security_mode("trial")


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    directory: Path = tmp_path_factory.mktemp("secret")
    write_secret(directory)
    with cluster(offsets_topic_num_partitions=1, secret_file=str(next(directory.iterdir()))) as running:
        by_sdk(running, prepare)
        yield running


@pytest.fixture(scope="module")
def context(browser: Browser, servers: LocalCluster):
    with browser.new_context(base_url=f"http://{servers.servers[0]}") as opened:
        assert opened.request.post("/subjects/notes-value/versions", data={"schema": '"string"'}).ok
        assert opened.request.post("/v1/tokens", data={"user": "shop", "expires_s": 86_400}).ok
        yield opened


@pytest.fixture
def page(context) -> Iterator[Page]:
    errors: list[str] = []
    with open_page(context, []) as opened:  # Chromium writes each failed request on its console
        opened.on("pageerror", lambda error: errors.append(str(error)))
        yield opened
    assert errors == []


def button(scope: Page | Locator, name: str) -> Locator:
    return scope.get_by_role("button", name=name, exact=True)


# --- Every form -------------------------------------------------------------------------------------------------------


class Use(NamedTuple):
    """A page, the beginning of the name of the button that opens the form, its main button, and what it needs."""

    screen: str
    opener: str | None
    action: str
    fields: dict[str, str] | None = None


USES = [
    Use("topics", "New topic", "Create", {"Name": "new"}),
    Use("topics/orders", "Produce", "Send"),
    Use("topics/orders", "Delete", "Delete the topic", {"Type orders": "orders"}),
    Use("topics/orders/partitions", "Add partitions", "Add"),
    Use("topics/orders/settings", "Change max.message.bytes", "Apply"),
    Use("trash", "Undelete old", "Undelete"),
    Use("groups/billing", "Reset offsets", "Preview"),
    Use("groups/billing", "Skip one record of orders-0", "Skip the record"),
    Use("groups/billing", "Delete", "Delete the group", {"Type billing": "billing"}),
    Use("groups/senders", "Pause mails", "Pause"),
    Use("groups/senders", "Retry all", "Retry"),
    Use("schemas/notes-value", "Change compatibility", "Apply"),
    Use("schemas/notes-value/check", None, "Check", {"Schema": "{}"}),
    Use("connectors/copy", "Pause", "Pause"),
    Use("connectors/copy", "Remove", "Remove the connector", {"Type copy": "copy"}),
    Use("nodes", "Drain n1", "Drain"),
    Use("access/users", "Mode:", "Apply"),
    Use("access/users", "New user", "Add", {"Name": "ann", "Password": "long secret"}),
    Use("access/users", "Change the password of shop", "Change", {"Password": "long secret"}),
    Use("access/users", "Remove shop", "Remove the user", {"Type shop": "shop"}),
    Use("access/permissions", "New permission", "Grant", {"User": "shop"}),
    Use("access/permissions", "Remove shop", "Remove"),
    Use("access/tokens", "New token", "Create", {"Programs log in": "shop"}),
    Use("access/tokens", "Remove the token", "Remove"),
    Use("access/quotas", "New quota", "Set", {"Name": "shop", "Maximum": "1"}),
    Use("access/quotas", "Remove the quota", "Remove"),
]
CONNECTOR = {"state": "RUNNING", "type": "other", "use": "files-source", "tasks": [], "topics": [], "config": {}}
RESPONSE = {"secret": "s3cret", "changes": [], "topic": "old", "retried": 1, "failed": {}, "is_compatible": True}
WARNING = "The node has a doubt."
TWO_CLICKS = "button => { button.click(); button.click(); }"
"""Two clicks before the page can render anything."""


@pytest.mark.quick_cases(use=9)
@pytest.mark.parametrize("use", USES, ids=lambda use: f"{use.screen} {use.opener}")
def test_a_form_sends_once_keeps_its_text_and_shows_warnings(page: Page, servers: LocalCluster, use: Use) -> None:
    """The test responds in place of the node, so nothing changes, and no latency hides a second request."""
    changes: list[Route] = []

    def respond(route: Route) -> None:
        if route.request.method == "GET":
            return route.fulfill(json=CONNECTOR) if "/connectors/copy?" in route.request.url else route.continue_()
        changes.append(route)
        if len(changes) > 1:
            body = RESPONSE | {"warnings": [WARNING]}
            route.fulfill(json=[body] if use.action == "Send" else body)
        return None

    page.route(API, respond)
    page.goto(url(servers, use.screen))
    if use.opener:
        page.get_by_role("button", name=re.compile(f"^{use.opener}")).first.dblclick()
    form = page.get_by_role("dialog") if use.opener else page.locator("main form")
    fields = {form.get_by_label(re.compile(f"^{name}")).first: text for name, text in (use.fields or {}).items()}
    for field, text in fields.items():
        field.fill(text)
    action = button(form, use.action)
    expect(action).to_be_enabled()
    assert changes == []

    action.evaluate(TWO_CLICKS)
    wait_until(lambda: page.evaluate("1") and changes, "a request")  # Playwright delivers it only during a call
    expect(action).to_be_disabled()
    expect(form.locator("input:enabled, textarea:enabled, select:enabled")).to_have_count(0)
    changes[0].fulfill(status=503, json={"detail": "Try again."})
    expect(form.get_by_role("alert")).to_have_text("Try again.")
    assert len(changes) == 1
    for field, text in fields.items():
        expect(field).to_have_value(text)

    action.click()
    expect(form.get_by_role("status").last).to_be_visible()
    for each in form.locator("menu button").all():  # any of them may be where the second click of a double click lands
        each.dispatch_event("click", {"detail": 2})
    expect(form.get_by_role("status").last).to_contain_text("Compatible" if use.action == "Check" else WARNING)
    assert len(changes) == 2


def test_the_login_and_the_own_password_are_sent_once(page: Page, servers: LocalCluster) -> None:
    node = Node(page)
    page.goto(url(servers, "trash"))
    expect(page.get_by_role("heading", name="Trash")).to_be_visible()
    page.evaluate("dispatchEvent(new Event('login'))")
    page.get_by_label("User").fill("shop")
    page.get_by_label("Password").fill("long secret")
    button(page, "Log in").dblclick()
    button(page, "My password").click()
    assert len(node.changes) == 1
    for name in ("Old password", "New password"):
        page.get_by_label(name).fill("long secret")
    node.fail(only_changes=True)
    button(page, "Change").dblclick()
    expect(page.get_by_role("dialog").get_by_role("alert")).to_contain_text(Node.FAILURE)
    assert len(node.changes) == 2


def test_the_remaining_forms_act_once(page: Page, servers: LocalCluster) -> None:
    seen: list[str] = []
    page.on("request", lambda request: seen.append(f"{request.method} {request.url}"))
    page.on("download", lambda _: seen.append("saved"))
    page.goto(url(servers, "access/refused"))
    with page.expect_response(lambda response: response.request.method == "DELETE"):
        button(page, "Clear the list").dblclick()
    page.goto(url(servers, "access/permissions"))
    page.get_by_label("Principal").fill("shop")
    page.get_by_label("Resource", exact=True).fill("topic:orders")
    button(page, "Test").dblclick()
    expect(page.get_by_role("status")).to_contain_text("Yes.")
    page.goto(url(servers, "topics/orders"))
    button(page, "Download").click()
    with page.expect_download():
        button(page, "Save").dblclick()
    expect(page.get_by_role("dialog")).to_contain_text("Saved 50 records")
    assert [sum(part in each for each in seen) for part in ("DELETE ", "/acls/test", "saved")] == [1, 1, 1]


# --- Single forms, with the real node ---------------------------------------------------------------------------------


def produce(page: Page, servers: LocalCluster, topic: str) -> Locator:
    by_sdk(servers, lambda client: client.admin.create_topic(topic, partitions=1))
    page.goto(url(servers, f"topics/{topic}"))
    button(page, "Produce").click()
    page.get_by_label("Value (text)").fill("green tea")
    expect(button(page, "Send")).to_be_enabled()
    return page.get_by_role("dialog")


def stored(servers: LocalCluster, topic: str) -> list[tuple[object, object]]:
    def read(client: sync.Client) -> list[tuple[object, object]]:
        with client.consumer(topic, start="earliest") as consumer:
            return [(record.value, list(record.headers)) for record in consumer.read_to_end()]

    return by_sdk(servers, read)


def test_a_record_with_headers_is_sent_again_only_on_purpose(page: Page, servers: LocalCluster) -> None:
    dialog, node = produce(page, servers, "teas"), Node(page)
    button(dialog, "Add header").click()
    dialog.get_by_label("Name of header 1").fill("trace")
    dialog.get_by_label("Text of header 1").fill("a=é")
    page.keyboard.press("Enter")
    expect(dialog).to_contain_text("offset 0")
    page.keyboard.press("Enter")
    page.keyboard.press("Control+Enter")
    button(dialog, "Remove header 1").click()
    assert len(node.changes) == 1
    button(dialog, "Send").click()
    expect(dialog).to_contain_text("offset 1")
    button(dialog, "Send again").dblclick()
    expect(dialog).to_contain_text("offset 2")
    assert stored(servers, "teas") == [(b"green tea", [("trace", "a=é".encode())]), *[(b"green tea", [])] * 2]


def test_only_a_second_escape_discards_the_text(page: Page, servers: LocalCluster) -> None:
    dialog = produce(page, servers, "kept")
    value = dialog.get_by_label("Value (text)")
    value.hover()
    page.mouse.down()
    page.mouse.move(1, 1)  # a selection that ends beside the dialog
    page.mouse.up()
    dialog.click(position={"x": 5, "y": 5})
    page.mouse.click(1, 1)
    page.keyboard.press("Escape")
    expect(dialog).to_contain_text("Press Escape again")
    expect(value).to_have_value("green tea")
    page.keyboard.press("Escape")
    expect(dialog).to_have_count(0)


def test_a_deleted_topic_does_not_come_back(page: Page, servers: LocalCluster) -> None:
    dialog = produce(page, servers, "gone")
    by_sdk(servers, lambda client: client.admin.delete_topic("gone"))
    page.evaluate("document.dispatchEvent(new Event('visibilitychange'))")  # which repeats all reads at once
    expect(page.locator("main > .note")).to_contain_text("gone")
    button(dialog, "Send").click()
    expect(dialog.get_by_role("alert")).to_contain_text("gone")
    expect(dialog.get_by_label("Value (text)")).to_have_value("green tea")
    assert page.request.get("/v1/topics/gone").status == 404


def test_a_change_without_a_response_may_have_been_made(browser: Browser, servers: LocalCluster) -> None:
    with open_page(browser, []) as page:
        page.clock.install()
        dialog, node = produce(page, servers, "unsure"), Node(page)
        node.hang(only_changes=True)
        button(dialog, "Send").click()
        node.wait_for_request()
        page.clock.fast_forward(60_000)
        expect(dialog.get_by_role("alert")).to_contain_text("It may still have made the change.")
        expect(dialog.get_by_label("Value (text)")).to_have_value("green tea")


def test_a_second_enter_on_preview_resets_nothing(page: Page, servers: LocalCluster) -> None:
    node = Node(page)
    page.goto(url(servers, "groups/billing"))
    button(page, "Reset offsets").click()
    expect(button(page, "Apply")).to_be_disabled()
    button(page, "Preview").focus()
    for _ in range(2):
        with page.expect_response(lambda response: "/offsets" in response.url):
            page.keyboard.press("Enter")
        expect(button(page, "Apply")).to_be_enabled()
    assert [request.url.rpartition("?")[2] for request in node.changes] == ["dry_run=true"] * 2


def test_the_warnings_of_a_setting_and_of_a_grant_are_shown(page: Page, servers: LocalCluster) -> None:
    dialog = page.get_by_role("dialog")
    page.goto(url(servers, "topics/logs/settings"))
    page.get_by_role("button", name="Show all").click()
    button(page, "Change key.index").click()
    dialog.get_by_label("Value").fill("true")
    button(dialog, "Apply").click()
    expect(dialog.get_by_role("status")).to_contain_text("librdkafka")
    page.goto(url(servers, "access/permissions"))
    button(page, "New permission").click()
    for name, text in {"User": "biling", "Topics": "orders", "Groups": "billing"}.items():
        dialog.get_by_label(re.compile(f"^{name}")).fill(text)
    button(dialog, "Grant").click()
    expect(dialog.get_by_role("status")).to_contain_text(re.compile("Warning: .*biling"))


def test_a_queue_is_paused_and_chosen_dead_letters_are_retried(page: Page, servers: LocalCluster) -> None:
    def reject_again(client: sync.Client) -> object:
        with client.queue("mails", group="senders") as queue:
            job = queue.take()
            job.reject("no stamp")
            return job.value

    dialog = page.get_by_role("dialog")
    page.goto(url(servers, "groups/senders"))
    for action in ("Pause", "Resume"):
        button(page, f"{action} mails").click()
        button(dialog, action).click()
    expect(button(page, "Pause mails")).to_be_visible()
    page.get_by_label("Choose mails-0@1").check()
    button(page, "Retry chosen").click()
    button(dialog, "Retry").click()
    expect(dialog).to_contain_text("Retried: 1.")
    assert by_sdk(servers, reject_again) == b"1"
    button(dialog, "Close").click()
    expect(page.get_by_role("row", name="mails-0@1 no stamp")).to_be_visible()
    expect(page.get_by_role("row", name="no address")).to_have_count(2)
