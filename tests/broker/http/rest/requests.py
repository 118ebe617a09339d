"""Requests to the REST API of a local cluster."""

import json
import urllib.request
from typing import Any
from urllib.error import HTTPError

import pytest

from ottla.client.testing import LocalCluster


def ask(servers: LocalCluster, path: str, method: str = "GET", body: object = None, node: int = 0) -> Any:
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(
        f"http://{list(servers)[node]}{path}", data=data, headers={"Content-Type": "application/json"}, method=method
    )
    with urllib.request.urlopen(request) as response:
        return json.load(response)


def refused(servers: LocalCluster, *asked: Any) -> tuple[int, str]:
    with pytest.raises(HTTPError) as error:
        ask(servers, *asked)
    return error.value.code, json.load(error.value)["detail"]
