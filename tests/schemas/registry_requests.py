"""Requests to a schema registry in memory."""

import json
import urllib.request
from collections.abc import Iterable
from typing import Any
from urllib.error import HTTPError

ORDER = {"type": "record", "name": "Order", "namespace": "shop", "fields": [{"name": "number", "type": "long"}]}


def ask(servers: Iterable[str], method: str, path: str, body: object = None, node: int = 0) -> Any:
    """Return the answer, or the code of the error."""
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(f"http://{list(servers)[node]}{path}", data=data, method=method)
    try:
        with urllib.request.urlopen(request) as response:
            return json.load(response)
    except HTTPError as error:
        with error:
            return json.load(error).get("error_code", error.code)


def schema(*more: object, **changes: object) -> dict[str, str]:
    return {"schema": json.dumps(ORDER | {"fields": [*ORDER["fields"], *more]} | changes)}


def add(servers: Iterable[str], subject: str, body: object, node: int = 0) -> Any:
    return ask(servers, "POST", f"/subjects/{subject}/versions", body, node)
