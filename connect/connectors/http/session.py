"""HTTP client code that the HTTP connectors share: URLs, headers, redirects, errors and ``Retry-After``."""

import asyncio
import re
import time
from base64 import b64encode
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from datetime import UTC
from email.utils import parsedate_to_datetime
from urllib.parse import quote, unquote_to_bytes, urlsplit, urlunsplit

from aiohttp import ClientResponse, ClientSession, ClientTimeout
from yarl import URL

from ottla.client import ConfigError

from ...secrets import Secret

TEXT_MAX = 200
BUSY = frozenset({408, 425, 429, 502, 503, 504})
"""Statuses that do not depend on the request: the server would reject any other one, too."""
REDIRECTS = frozenset({301, 302, 303, 307, 308})
KEEP_METHOD = frozenset({307, 308})
REDIRECTS_MAX = 10
RETRY_AFTER_MAX_S = 86_400.0
HEADER = re.compile(r"([!#$%&'*+.^_`|~0-9A-Za-z-]+):([^\x00-\x08\x0a-\x1f\x7f]*)")
FRAMING = frozenset({"content-length", "transfer-encoding"})
HEADER_BYTES_MAX = 1 << 16
"""The longest header of a response. aiohttp's default of 8190 bytes is less than some cookies and links need."""
NOT_IN_URL = re.compile(r"%(?![0-9A-Fa-f]{2})|[^!$&'()*+,;=:@/?%A-Za-z0-9._~-]")
LINK_PARAMETER = re.compile(r"""\s*;\s*([^\s=;,]*)\s*(?:=\s*(?:"((?:[^"\\]|\\.)*)"|([^;,]*)))?""")
LINK_TARGET = re.compile(r"[\s,]*<([^>]*)>")


def check_url(url: str) -> None:
    """Raise ConfigError if a URL is not HTTP or HTTPS, or has ``{key}`` or ``{cursor}`` before its path."""
    parts = urlsplit(url)
    if parts.scheme not in ("http", "https") or not parts.hostname:
        raise ConfigError("url is not the address of a web server.", hint="It begins with https:// or http://.")
    if "{key}" in parts.netloc or "{cursor}" in parts.netloc:
        raise ConfigError("url lets data choose the server.", hint="Use {key} and {cursor} in the path or the query.")


def session(authorization: Secret, url: URL) -> ClientSession:
    """Return an HTTP session that sends ``authorization``, or else the credentials in ``url``, as a header.

    Request URLs must not contain credentials, since aiohttp refuses them together with that header.
    """
    return ClientSession(headers={"authorization": authorization.reveal()} if authorization.reveal() else _login(url))


def _login(url: URL) -> dict[str, str]:
    """Return the Basic authorization header for the credentials in a URL, if there are any.

    The percent-decoded bytes are sent unchanged, whereas aiohttp would encode them as Latin-1.
    """
    if url.raw_user is None and url.raw_password is None:
        return {}
    login = unquote_to_bytes(f"{url.raw_user or ''}:{url.raw_password or ''}")
    return {"authorization": f"Basic {b64encode(login).decode()}"}


def plain_session() -> ClientSession:
    """Return a client without default headers, for ``request``. It accepts response headers up to HEADER_BYTES_MAX."""
    return ClientSession(max_line_size=HEADER_BYTES_MAX, max_field_size=HEADER_BYTES_MAX)


def request_headers(authorization: Secret, lines: Sequence[str]) -> dict[str, str]:
    """Return the configured headers by lower-case name. Raises ConfigError, without revealing header values."""
    found: dict[str, str] = {}
    given = [f"Authorization: {authorization.reveal().strip()}"] if authorization.reveal() else []
    for line in (*given, *lines):
        if (match := HEADER.fullmatch(line.strip())) is None:
            raise ConfigError(
                "a header is not one line of the form NAME: VALUE.", hint='Write headers = ["X-Api-Key: ${env:KEY}"]'
            )
        name = match[1].lower()
        if name in found or name in FRAMING:
            raise ConfigError(f"the header {match[1]} is set already.")
        found[name] = match[2].strip()
    return found


def is_same_origin(one: URL, other: URL) -> bool:
    """Whether two URLs have the same scheme, host and port."""
    return (one.scheme, one.host, one.port) == (other.scheme, other.host, other.port)


def exact_url(text: str) -> URL:
    """Parse a URL, preserving its percent-encoding. Illegal characters are encoded, and the fragment is dropped.

    ``URL(text)`` would decode ``%3B`` in the path or ``%2F`` in the query, for example, which changes their meaning
    (RFC 3986, 2.2) and breaks signatures.
    """
    scheme, netloc, *rest, _ = urlsplit(text)
    path, query = (NOT_IN_URL.sub(lambda found: quote(found[0], errors="surrogateescape"), part) for part in rest)
    if netloc:
        netloc = urlsplit(str(URL(f"{scheme}://{netloc}" if scheme else f"//{netloc}"))).netloc
        if not {".", ".."}.isdisjoint(path.split("/")):
            path = URL("http://host/").join(URL.build(path=path, encoded=True)).raw_path
    return URL(urlunsplit((scheme, netloc, path, query, "")), encoded=True)


def next_link(base: URL, fields: Sequence[str]) -> str | None:
    """Return the ``rel="next"`` target in ``Link`` headers (RFC 8288), or None. Raises ValueError if malformed."""
    for text in fields:
        at = 0
        while target := LINK_TARGET.match(text, at):
            at, given = target.end(), dict[str, str]()
            while parameter := LINK_PARAMETER.match(text, at):
                at = parameter.end()
                given.setdefault(parameter[1].lower(), (parameter[2] or parameter[3] or "").strip())
            anchor = given.get("anchor")
            is_of_page = not anchor or ("#" not in anchor and resolved(base, anchor) == base)
            if is_of_page and "next" in given.get("rel", "").lower().split():
                return target[1].strip()
        if "next" in text[at:].lower():
            raise ValueError('the header Link is not of the form <URL>; rel="next"')
    return None


def resolved(base: URL, reference: str) -> URL | None:
    """Resolve a link against ``base``, keeping its percent-encoding. Returns None unless it is an HTTP(S) URL."""
    is_encoded = re.fullmatch(r"[!-~]*", reference) is not None
    try:
        url = base.join(URL(reference, encoded=True) if is_encoded else exact_url(reference)).with_fragment(None)
        return url if url.scheme in ("http", "https") and url.host and url.port else None
    except ValueError:
        return None


@asynccontextmanager
async def request(
    client: ClientSession, method: str, url: URL, origin: URL, headers: Mapping[str, str], body: bytes | None = None
) -> AsyncIterator[ClientResponse]:
    """Send a request, follow redirects, and yield the last response. ``headers`` are sent only to ``origin``.

    A GET follows redirects to any server. Other methods follow only 307 and 308, and only within the origin.
    """
    for left in range(REDIRECTS_MAX, -1, -1):
        sent = _login(url) | ({**_login(origin), **headers} if is_same_origin(url, origin) else {})
        async with client.request(
            method, url.with_user(None), data=body, headers=sent, allow_redirects=False, timeout=ClientTimeout(60)
        ) as response:
            location = response.headers.get("Location") if left and response.status in REDIRECTS else None
            target = resolved(response.url, location) if location else None
            if target is None or not (
                method == "GET" or (response.status in KEEP_METHOD and is_same_origin(target, origin))
            ):
                yield response
                return
        await asyncio.sleep(retry_after_s(response.headers))
        url = target


def retry_after_s(headers: Mapping[str, str]) -> float:
    """Return the delay that ``Retry-After`` requests, up to RETRY_AFTER_MAX_S, or 0 without a valid header.

    The header is a number of seconds or a date (RFC 9110, 10.2.3).
    """
    text = headers.get("Retry-After", "").strip()
    if re.fullmatch(r"[0-9]+(\.[0-9]+)?", text):
        return min(float(text), RETRY_AFTER_MAX_S)
    if (due_s := _time_s(text)) is None:
        return 0.0
    now_s = _time_s(headers.get("Date", "")) or time.time()  # the server's clock may differ
    return min(max(0.0, due_s - now_s), RETRY_AFTER_MAX_S)


def _time_s(text: str) -> float | None:
    try:
        found = parsedate_to_datetime(text)
    except ValueError, OverflowError:
        return None
    return found.replace(tzinfo=found.tzinfo or UTC).timestamp()


async def failed(response: ClientResponse) -> Exception:
    """Return the exception to raise for a failed response. Its message omits the query, which may have a secret."""
    text = " ".join((await response.text(errors="replace"))[:TEXT_MAX].split())
    if response.status in REDIRECTS and (target := resolved(response.url, response.headers.get("Location", ""))):
        text = f"the redirect to {target.origin()}{target.path} is not followed"
    kind = ConnectionError if response.status in BUSY else RuntimeError
    return kind(f"{response.url.host}{response.url.path} returned {response.status} {response.reason}: {text}")
