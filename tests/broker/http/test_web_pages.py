"""A node serves its console, and refuses requests that web pages of other sites make a browser send."""

import hashlib
import json
import re
import urllib.request
from collections.abc import Iterator
from importlib.resources import files
from urllib.error import HTTPError

import pytest

from ottla.client.testing import LocalCluster, cluster

BROWSER = {"User-Agent": "Mozilla/5.0 (X11; Linux x86_64)"}


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster() as running:
        yield running


def ask(servers: LocalCluster, path: str, body: object = None, **headers: str) -> tuple[int, dict[str, str], bytes]:
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(f"http://{next(iter(servers))}{path}", data=data, headers={**BROWSER, **named})
    try:
        with urllib.request.urlopen(request) as response:
            return response.status, dict(response.headers), response.read()
    except HTTPError as error:
        with error:
            return error.code, dict(error.headers), error.read()


@pytest.mark.parametrize(
    "headers",
    [
        {"Sec_Fetch_Site": "cross-site"},
        {"Sec_Fetch_Site": "same-site"},  # another port of the same machine
        {"Origin": "https://elsewhere.example"},
        {"Origin": "null"},
    ],
)
def test_pages_of_others_change_nothing(servers: LocalCluster, headers: dict[str, str]) -> None:
    status, _, body = ask(servers, "/v1/topics", {"topic": "theirs"}, **headers)
    assert (status, json.loads(body)["code"]) == (403, "OTTLA-FOREIGN-PAGE")
    assert b"theirs" not in ask(servers, "/v1/topics")[2]


def test_the_own_page_and_programs_can_change_things(servers: LocalCluster) -> None:
    own = f"http://{next(iter(servers))}"
    assert ask(servers, "/v1/topics", {"topic": "a"}, Sec_Fetch_Site="same-origin", Origin=own)[0] == 200
    assert ask(servers, "/v1/topics", {"topic": "b"}, Origin=own)[0] == 200
    assert ask(servers, "/v1/topics", {"topic": "c"}, User_Agent="curl/8")[0] == 200


def test_a_browser_cannot_reach_an_open_node_by_a_name_of_anybody(servers: LocalCluster) -> None:
    status, _, body = ask(servers, "/v1/topics", Host="elsewhere.example:9092")
    assert (status, json.loads(body)["code"]) == (421, "OTTLA-UNKNOWN-HOST")
    for name in ("localhost:9092", "node-1", "[::1]:9092", "10.0.0.7", "ottla.prod.svc", "node1.lan:80"):
        assert ask(servers, "/v1/topics", Host=name)[0] == 200, name
    assert ask(servers, "/v1/topics", Host="elsewhere.example", User_Agent="curl/8")[0] == 200


def test_files_of_the_console_can_be_kept_for_ever(servers: LocalCluster) -> None:
    status, headers, page = ask(servers, "/")
    assert (status, headers["Cache-Control"]) == (200, "no-cache")
    assert "default-src 'none'" in headers["Content-Security-Policy"]
    assert ask(servers, "/", If_None_Match=headers["ETag"])[0] == 304
    for path in re.findall(r'(?:src|href)="([^"]+)"', page.decode()):
        status, headers, whole = ask(servers, f"/{path}")
        assert (status, "immutable" in headers["Cache-Control"]) == (200, True)
        _, headers, small = ask(servers, f"/{path}", Accept_Encoding="gzip")
        assert headers["Content-Encoding"] == "gzip"
        assert len(small) < len(whole) or len(whole) < 300
    assert ask(servers, "/console/0123456789abcdef/app.js")[0] == 404  # of another release
    assert ask(servers, f"/{path.rpartition('/')[0]}/../../../setup.cfg")[0] == 404


def test_the_libraries_are_those_that_were_published() -> None:
    vendor = files("ottla.broker.http.console") / "vendor"
    named = dict(re.findall(r"^\| (\S+) .*?([0-9a-f]{64})", (vendor / "README.md").read_text(), re.MULTILINE))
    found = {each.name: hashlib.sha256(each.read_bytes()).hexdigest() for each in vendor.iterdir()}
    del found["README.md"]
    assert found == named
