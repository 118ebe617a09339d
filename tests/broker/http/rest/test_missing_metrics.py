"""Lists of topics and nodes say why the figures of a node are missing."""

import json
import urllib.request
from typing import Any

import pytest

from ottla.client.testing import LocalCluster

pytestmark = pytest.mark.slow


def unanswered(servers: LocalCluster, path: str) -> Any:
    with urllib.request.urlopen(f"http://{next(iter(servers))}{path}") as response:
        return json.load(response)["unanswered"]
