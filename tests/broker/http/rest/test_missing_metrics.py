"""Lists of topics and nodes say why the figures of a node are missing."""

import json
import urllib.request
from typing import Any

import pytest

from ottla.client.testing import LocalCluster, cluster
from tests.helpers.first_level import founding_at_the_first_level

pytestmark = pytest.mark.slow


def unanswered(servers: LocalCluster, path: str) -> Any:
    with urllib.request.urlopen(f"http://{next(iter(servers))}{path}") as response:
        return json.load(response)["unanswered"]


def test_a_node_that_was_not_asked_is_not_blamed() -> None:
    with founding_at_the_first_level(), cluster(nodes=2) as servers:
        for path in ("/v1/topics", "/v1/cluster"):
            (missing,) = unanswered(servers, path)
            assert missing["node"] == 2
            assert missing["problem"].startswith("it was not queried")
