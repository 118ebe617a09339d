"""Tests of the handler. They need no cluster, and wait for no retry."""

import asyncio
import time
from email.utils import formatdate

import aiohttp
import pytest
from aiohttp import test_utils, web
from delivery import Courier, Status, Tenant, Webhook, retry_after_s

from ottla.client import testing


async def attempt(response: web.Response, *, is_last: bool = False) -> tuple[testing.Outcome, list[str]]:
    """Deliver a job to an endpoint that gives this response. Return the outcome and the reported states."""
    states = []

    async def respond(request: web.BaseRequest) -> web.Response:
        return response

    async def report(tenant: str, status: Status) -> None:
        states.append(status.state)

    async with test_utils.RawTestServer(respond) as endpoint, aiohttp.ClientSession() as session:
        courier = Courier({"ann": Tenant(str(endpoint.make_url("/")), "secret", "password")}, session, report)
        job = testing.job(Webhook("1", "{}"), key="ann", last_attempt=is_last)
        return await testing.attempt(courier.deliver, job), states


def test_retry_after_postpones_the_whole_tenant() -> None:
    """The tenant's other jobs wait too, and keep their attempts."""
    outcome, states = asyncio.run(attempt(web.Response(status=429, headers={"Retry-After": "120"})))
    assert (outcome.state, outcome.delay_s, outcome.whole_key, states) == ("retry", 120, True, ["retrying"])


@pytest.mark.parametrize(
    ("status", "is_last", "state", "shown"),
    [
        (204, False, "done", "delivered"),
        (500, False, "retry", "retrying"),
        (502, False, "retry", "retrying"),
        (504, False, "retry", "retrying"),
        (500, True, "dead", "failed"),
        (410, False, "dead", "failed"),
        (307, False, "dead", "failed"),
    ],
)
def test_the_status_decides_the_outcome(status: int, is_last: bool, state: str, shown: str) -> None:
    """One webhook can cause each of these responses, so none postpones the tenant."""
    outcome, states = asyncio.run(attempt(web.Response(status=status), is_last=is_last))
    assert (outcome.state, outcome.whole_key, states) == (state, False, [shown])


def test_retry_after_is_bounded() -> None:
    """The header comes from the tenant, so it may have any content."""
    headers = ["90", "-5", "9" * 400, formatdate(time.time() + 86_400, usegmt=True), formatdate(0), "soon", ""]
    assert [retry_after_s(each) for each in headers] == [90, 1, 3600, 3600, 1, None, None]
