"""Delivers one webhook to its tenant's endpoint, and decides what the response means for the job."""

import base64
import hmac
import time
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from email.utils import mktime_tz, parsedate_tz

import aiohttp
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

import ottla.client as ottla

TIMEOUT = aiohttp.ClientTimeout(total=10)
RETRY_AFTER_S_MAX = 3600


@dataclass
class Tenant:
    """A customer. ``secret`` signs its webhooks, and ``password`` is its login to this service."""

    url: str
    secret: str
    password: str


@dataclass
class Webhook:
    """A job. Its ``id`` is the same in each attempt, so that the endpoint can ignore a repeated delivery."""

    id: str
    body: str


@dataclass
class Status:
    """The result of an attempt. ``state`` is "delivered", "retrying" or "failed"."""

    id: str
    state: str
    attempt: int
    detail: str


@dataclass
class Courier:
    """Posts webhooks. ``report`` gets the tenant's name and the status after each attempt."""

    tenants: Mapping[str, Tenant]
    session: aiohttp.ClientSession
    report: Callable[[str, Status], Awaitable[object]]

    async def deliver(self, job: ottla.Job[str, Webhook]) -> None:
        """Handle a job, and report its outcome."""
        if job.key is None or job.key not in self.tenants or job.value is None:
            raise ottla.Reject("the job has no known tenant, or no webhook")
        try:
            await self.post(self.tenants[job.key], job.value)
        except (ottla.Retry, ottla.Reject) as failure:
            state = "failed" if job.last_attempt or isinstance(failure, ottla.Reject) else "retrying"
            await self.report(job.key, Status(job.value.id, state, job.attempt, str(failure)))
            raise
        await self.report(job.key, Status(job.value.id, "delivered", job.attempt, ""))

    async def post(self, tenant: Tenant, webhook: Webhook) -> None:
        """Send one request. Raises Retry or Reject unless the endpoint accepts it."""
        headers = signed_headers(tenant, webhook)
        TraceContextTextMapPropagator().inject(headers)
        try:
            async with self.session.post(
                tenant.url, data=webhook.body.encode(), headers=headers, timeout=TIMEOUT, allow_redirects=False
            ) as response:
                status, delay_s = response.status, retry_after_s(response.headers.get("Retry-After", ""))
        except (aiohttp.ClientError, TimeoutError) as error:
            is_down = isinstance(error, aiohttp.ClientConnectorError)  # before it has seen this webhook
            raise ottla.Retry(f"no response: {type(error).__name__}", whole_key=is_down) from error
        if status in (429, 503):  # the endpoint asks for a pause
            raise ottla.Retry(f"status {status}", delay_s=delay_s, whole_key=True)
        if status == 408 or status >= 500:
            raise ottla.Retry(f"status {status}", delay_s=delay_s)
        if status >= 300:
            raise ottla.Reject(f"status {status}")


def signed_headers(tenant: Tenant, webhook: Webhook) -> dict[str, str]:
    """Return the headers with which an endpoint can check that a webhook is authentic and recent."""
    now = str(int(time.time()))
    signature = hmac.digest(tenant.secret.encode(), f"{webhook.id}.{now}.{webhook.body}".encode(), "sha256")
    return {
        "Content-Type": "application/json",
        "Webhook-Id": webhook.id,
        "Webhook-Timestamp": now,
        "Webhook-Signature": f"v1,{base64.b64encode(signature).decode()}",
    }


def retry_after_s(header: str) -> float | None:
    """Return the delay of a Retry-After header, which has seconds or a date, or None if it has neither."""
    try:
        date = parsedate_tz(header)
        seconds = mktime_tz(date) - time.time() if date else int(header)
    except ValueError, OverflowError:
        return None
    return min(max(seconds, 1), RETRY_AFTER_S_MAX)
