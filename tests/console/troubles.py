"""Stands between a page and its node, and lets the node's API hang or fail."""

import re

from playwright.sync_api import Page, Request, Route

from tests.helpers.polling import wait_until

API = re.compile(r"^http://[^/]+/(v1/|subjects|config|compatibility)")


class Node:
    """The API as a page sees it. ``changes`` has each request that is no GET."""

    FAILURE = "The test lets this request fail."

    def __init__(self, page: Page) -> None:
        self._page = page
        self._trouble, self._path, self._only_changes = "", "", False
        self._held: list[Route] = []
        self.changes: list[Request] = []
        page.route(API, self._take)

    def hang(self, path: str = "", *, only_changes: bool = False) -> None:
        """Hold the requests whose address contains ``path``."""
        self._trouble, self._path, self._only_changes = "hang", path, only_changes

    def fail(self, path: str = "", *, only_changes: bool = False) -> None:
        """Respond to these requests with the status 503."""
        self._trouble, self._path, self._only_changes = "fail", path, only_changes

    def answer(self, *, loses_requests: bool = False) -> None:
        """Pass on all requests from now on, and those that are held unless they are lost."""
        held, self._held, self._trouble = self._held, [], ""
        for route in () if loses_requests else held:
            route.continue_()

    def wait_for_request(self) -> None:
        """Wait until a request is held. Playwright delivers requests only during its own calls."""
        wait_until(lambda: self._page.evaluate("1") and self._held, "a request")

    def _take(self, route: Route, request: Request) -> None:
        if is_change := request.method != "GET":
            self.changes.append(request)
        if not self._trouble or self._path not in request.url or (self._only_changes and not is_change):
            route.continue_()
        elif self._trouble == "hang":
            self._held.append(route)
        else:
            route.fulfill(status=503, json={"detail": self.FAILURE})
