"""Connects to an object store. Nothing asks a cloud's metadata service unless the configuration says so."""

import json
import re
from typing import Any
from urllib.parse import urlsplit

from obstore.exceptions import BaseError
from obstore.store import ObjectStore, from_url

from ottla.client import ConfigError

from ...secrets import Secret

LOGINS: dict[str, list[tuple[str, ...]]] = {
    "s3": [("access_key_id", "secret_access_key")],
    "gs": [("service_account",), ("service_account_key",)],
    "az": [("account_key",), ("client_id", "client_secret", "tenant_id"), ("sas_key",), ("token",)],
}
"""By kind of URL: groups of credentials, of which one is needed. Without them the library asks the machine's cloud."""
ANONYMOUS = "skip_signature"
"""``true`` reads and writes what is open to everybody."""
EXAMPLES = {
    "s3": 'credentials = "access_key_id=${env:KEY_ID} secret_access_key=${env:KEY}"',
    "gs": 'credentials = "service_account_key=${env:KEY_JSON}"',
    "az": 'credentials = "account_key=${env:KEY}"',
}
PAIR = re.compile(r"([^\s=]+)=(\S*)\s*")


def connected(url: str, credentials: Secret, endpoint: str, region: str, *, is_cloud_login: bool) -> ObjectStore:
    """Return a store. Raises ConfigError."""
    kind = urlsplit(url).scheme
    if kind not in LOGINS:
        raise ConfigError(f"url begins with {kind or 'nothing'}.", hint=f"It begins with {', '.join(LOGINS)} and ://.")
    given = _parsed(credentials.reveal(), EXAMPLES[kind])
    is_complete = any(all(given.get(name) for name in names) for names in LOGINS[kind])
    if not is_cloud_login and not is_complete and given.get(ANONYMOUS) != "true":
        raise ConfigError(
            f"credentials need {', or '.join(' and '.join(names) for names in LOGINS[kind])}.",
            hint=f"Write {EXAMPLES[kind]}, or cloud_login = true on a machine of the cloud.",
        )
    if kind == "az":
        url, given["account_name"] = _container_and_account(url, given.get("account_name"))
    if endpoint:
        given["base_url" if kind == "gs" else "endpoint"] = endpoint
    if region and kind == "s3":
        given["region"] = region
    try:
        return from_url(
            url,
            client_options={"allow_http": endpoint.startswith("http://"), "timeout": "60s"},
            retry_config={"max_retries": 2},
            **given,
        )
    except (BaseError, TypeError, ValueError) as error:  # its message may have a value
        hint = f"Write {EXAMPLES[kind]}"
        raise ConfigError(f"the store refuses its settings: {type(error).__name__}.", hint=hint) from None


def _parsed(text: str, example: str) -> dict[str, Any]:
    """Return credentials by name. Spaces separate them, except within a value that is a JSON object."""
    given: dict[str, Any] = {}
    problem = ConfigError("credentials are no list of NAME=VALUE.", hint=f"Write {example}")
    while text := text.strip():
        if (pair := PAIR.match(text)) is None:
            raise problem
        begin, end = pair.span(2)
        if pair[2].startswith("{"):
            try:
                _, end = json.JSONDecoder().raw_decode(text, begin)
            except ValueError:
                raise problem from None
        name = pair[1].lower().removeprefix("aws_").removeprefix("google_").removeprefix("azure_storage_")
        given[name], text = text[begin:end], text[end:]
    return given


def _container_and_account(url: str, account: str | None) -> tuple[str, str]:
    """Return a URL that begins with the container, as the library needs it, and the account. Raises ConfigError."""
    first, _, rest = url.partition("://")[2].partition("/")
    if account and (account != first or not rest):
        return url, account
    if not rest:
        raise ConfigError("url names no container.", hint="Write az://account/container.")
    return f"az://{rest}", first
