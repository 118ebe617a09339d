"""The screen Access in a real browser: users, permissions, tokens, quotas, and the way to mode on."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from ottla.cli.cluster.dev_nodes import write_secret
from ottla.client.testing import LocalCluster, cluster

playwright = pytest.importorskip("playwright.sync_api", reason="playwright is not installed")
from playwright.sync_api import Browser, Locator, Page, expect  # noqa: E402

from tests.broker.kafka_client import connected  # noqa: E402

from .browser import CHROMIUM, open_page  # noqa: E402
from .looks import check_looks  # noqa: E402
from .pages import browser, by_sdk  # noqa: E402, F401

pytestmark = [pytest.mark.real_system, pytest.mark.skipif(CHROMIUM is None, reason="Chromium is not installed")]

MARKUP = '<img src=x onerror="document.title=1">'
TABS = ("users", "permissions", "tokens", "quotas", "refused")
SCREENS = (*(f"access/{tab}" for tab in TABS), "clients", "clients/metrics")


@pytest.fixture
def servers(tmp_path: Path) -> Iterator[LocalCluster]:
    write_secret(tmp_path)
    with cluster(kafka=True, secret_file=str(next(tmp_path.iterdir()))) as running:
        yield running


@pytest.fixture
def page(browser: Browser) -> Iterator[Page]:  # noqa: F811
    opened = open_page(browser, [])  # Chromium writes each refused request on its console
    yield opened
    opened.close()


def url(servers: LocalCluster, tab: str) -> str:
    return f"http://{next(iter(servers))}/#/access/{tab}"


def submit(page: Page, action: str, **fields: str) -> None:
    """Fill the dialog that is open, and send it. Underscores in the names of fields stand for spaces."""
    dialog = page.get_by_role("dialog")
    for name, value in fields.items():
        field = dialog.get_by_label(name.replace("_", " "))
        if field.evaluate("element => element.tagName") == "SELECT":
            field.select_option(value)
        else:
            field.fill(value)
    dialog.get_by_role("button", name=action, exact=True).click()


def row(page: Page, text: str) -> Locator:
    return page.get_by_role("row").filter(has_text=text)


@pytest.mark.nightly
def test_a_user_gets_a_permission_a_token_and_a_quota(page: Page, servers: LocalCluster) -> None:
    page.goto(url(servers, "users"))
    expect(page.get_by_text("No users yet")).to_be_visible()
    for name in ("shop", MARKUP):
        page.get_by_role("button", name="New user").click()
        submit(page, "Add", Name=name, Password="long secret")
        expect(row(page, name)).to_be_visible()
    expect(page.locator("img")).to_have_count(0)
    check_looks(page, "access/users")

    page.get_by_role("link", name="Permissions", exact=True).click()
    page.get_by_label("Principal").fill("shop")
    page.get_by_label("Resource", exact=True).fill("topic:orders")
    page.get_by_role("button", name="Test").click()
    expect(page.get_by_role("status")).to_contain_text("No. Nothing allows it.")
    page.get_by_role("button", name="Grant it").click()
    expect(page.get_by_role("dialog")).to_contain_text("ottla acl grant shop read topic:orders")
    submit(page, "Grant")
    expect(row(page, "topic:orders")).to_contain_text("shopread")
    check_looks(page, "access/permissions")
    page.get_by_role("button", name="Test").click()
    expect(page.get_by_role("status")).to_contain_text("Yes. shop may read: topic:orders.")
    row(page, "topic:orders").get_by_role("button", name="Remove").click()
    submit(page, "Remove")
    expect(page.get_by_text("No permissions yet")).to_be_visible()

    page.get_by_role("link", name="Tokens", exact=True).click()
    page.get_by_role("button", name="New token").click()
    submit(page, "Create", Programs_log_in_as="shop")
    expect(page.get_by_role("dialog").locator("pre")).to_have_text(re.compile(r"^[\w-]{43}$"))
    page.get_by_role("button", name="Close").click()
    expect(row(page, "shop")).to_be_visible()
    check_looks(page, "access/tokens")

    page.get_by_role("link", name="Quotas", exact=True).click()
    page.get_by_role("button", name="New quota").click()
    submit(page, "Set", Name="shop", Maximum="10")
    expect(row(page, "user shop")).to_contain_text("produce 10.0 MB/s")
    check_looks(page, "access/quotas")


def test_the_clients_are_listed_and_found(page: Page, servers: LocalCluster) -> None:
    with connected(servers, 1, MARKUP, "librdkafka", "2.16.0"):
        page.goto(f"http://{next(iter(servers))}/#/clients")
        expect(row(page, MARKUP)).to_contain_text("librdkafka/2.16.0")
        expect(page.locator("img")).to_have_count(0)
        page.get_by_label("Filter").fill("librd")
        expect(page.get_by_text("1 connection.")).to_be_visible()
        expect(row(page, MARKUP)).to_contain_text("0 B/s")  # a rate needs two readings


@pytest.mark.quick_cases(look=1)
@pytest.mark.parametrize("look", ["light", "dark", "phone"])
def test_every_screen_is_accessible(browser: Browser, servers: LocalCluster, look: str) -> None:  # noqa: F811
    from axe_playwright_python.sync_playwright import Axe

    size = {"width": 390, "height": 800} if look == "phone" else {"width": 1200, "height": 800}
    messages: list[str] = []
    context = browser.new_context(
        viewport=size, color_scheme="dark" if look == "dark" else "light", bypass_csp=True, reduced_motion="reduce"
    )
    page = open_page(context, messages)
    for screen in SCREENS:
        page.goto(f"http://{next(iter(servers))}/#/{screen}")
        name = "Client metrics" if screen == "clients/metrics" else screen.rpartition("/")[2].capitalize()
        expect(page.get_by_role("link", name=name, exact=True)).to_have_attribute("aria-current", "page")
        expect(page.get_by_text("Loading")).to_have_count(0)
        found = Axe().run(page).response["violations"]
        assert [(each["id"], [node["html"] for node in each["nodes"]][:3]) for each in found] == [], screen
        assert page.evaluate("document.documentElement.scrollWidth <= innerWidth"), f"{screen} is too wide"
    context.close()
    assert messages == []


def test_the_way_to_mode_on_is_shown(page: Page, servers: LocalCluster) -> None:
    by_sdk(servers, lambda client: client.admin.add_user("shop", "long secret"))
    page.goto(url(servers, "users"))
    page.get_by_role("button", name="New user").click()
    submit(page, "Add", Name="root", Password="long secret", Permissions="super")
    expect(row(page, "root")).to_contain_text("everything")
    page.get_by_role("link", name="Refused").click()
    page.get_by_role("button", name="Change the mode").click()
    submit(page, "Apply", Mode="trial")
    expect(row(page, "ANONYMOUS").first).to_contain_text("ottla user add")  # the console itself
    page.get_by_role("button", name="Log in").click()
    page.get_by_label("User").fill("root")
    page.get_by_label("Password").fill("wrong")
    page.get_by_role("button", name="Log in").click()
    expect(page.get_by_role("alert")).to_contain_text("wrong")
    page.get_by_label("Password").fill("long secret")
    page.get_by_role("button", name="Log in").click()
    page.get_by_role("button", name="Clear the list").click()
    expect(page.get_by_text("Mode on would refuse none")).to_be_visible()
    page.get_by_role("button", name="Mode: trial").click()
    page.get_by_role("dialog").get_by_label("Mode").select_option("on")
    page.get_by_role("dialog").get_by_label("without TLS").check()
    submit(page, "Apply")
    expect(page.get_by_role("button", name="Mode: on")).to_be_visible()

    page.get_by_role("button", name="Log out").click()
    page.get_by_label("User").fill("shop")
    page.get_by_label("Password").fill("long secret")
    page.get_by_role("button", name="Log in").click()
    expect(page.get_by_role("alert")).to_contain_text("User:shop may not describe cluster")
    expect(page.get_by_text("ottla acl grant NAME describe cluster")).to_be_visible()
