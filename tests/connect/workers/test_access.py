"""Connectors from the network use only allowed files and addresses, and only callers with the secret may send them."""

from pathlib import Path
from types import SimpleNamespace

import pytest
from aiohttp import web
from aiohttp.test_utils import TestClient, TestServer

from ottla.client import ConfigError, OttlaError
from ottla.client.cluster.worker_authentication import is_loopback
from ottla.connect.workers.rest import plugins
from ottla.connect.workers.rest.access import check_allowed, read_secret
from ottla.connect.workers.rest.problems import problems
from ottla.connect.workers.rest.route_table import ROUTES

pytestmark = pytest.mark.slow

FILES = {"connector.class": "files-source", "topic": "t", "files": "data/*.log"}
ALLOWED = ["/srv/data", "env:PASSWORD", "shop:cleaned", "command:tap-shop --quiet"]


@pytest.mark.parametrize(
    "settings",
    [
        {},
        {"files": "/srv/data/a b.log,/srv/data/b.log"},
        {"url": "https://example.org/a/b?c=d"},
        {"url": "postgresql://me:${env:PASSWORD}@db/shop"},
        {"url": "${file:/srv/data/secrets:key}"},
        {"transforms": "shop:cleaned"},
        {"transforms": "daily", "transforms.daily.type": "org.apache.kafka.connect.transforms.TimestampRouter"},
        {"connector.class": "singer-tap", "command": "tap-shop --quiet"},
        {"connector.class": "dlt-source", "resource": "shop:cleaned"},
        {"connector.class": "dlt-sink", "destination": "duckdb"},
        {"connector.class": "org.apache.kafka.connect.file.FileStreamSourceConnector"},
    ],
)
def test_these_are_allowed(settings: dict[str, str], tmp_path: Path) -> None:
    check_allowed({**FILES, **settings}, ALLOWED, tmp_path)


@pytest.mark.parametrize(
    ("settings", "need"),
    [
        ({"files": "/etc/passwd"}, "/etc/passwd"),
        ({"files": "a.log,/etc/passwd"}, "/etc/passwd"),
        ({"files": '["/etc/passwd"]'}, "/etc/passwd"),
        ({"files": "../" * 50 + "etc/passwd"}, "/etc/passwd"),
        ({"files": "/srv/data/../../etc/passwd"}, "/etc/passwd"),
        ({"url": "file:///etc/passwd"}, "/etc/passwd"),
        ({"url": "file://localhost/etc/passwd"}, "/etc/passwd"),
        ({"url": "sqlite:///etc/passwd"}, "/etc/passwd"),
        ({"url": "postgresql://db/shop?passfile=/etc/passwd"}, "/etc/passwd"),
        ({"url": "host=db passfile=/etc/passwd"}, "/etc/passwd"),
        ({"url": "${env:OTHER}"}, "env:OTHER"),
        ({"url": "${urlencode:env:OTHER}"}, "env:OTHER"),
        ({"url": "${dir:/run/secrets:name}"}, "/run/secrets"),
        ({"url": "${dir:/srv/data:../other}"}, "/srv/other"),
        ({"url": "${dir:.:/srv/other}"}, "/srv/other"),
        ({"transforms": "os:system"}, "os:system"),
        ({"python": "bin/python"}, "bin/python"),
        ({"connector.class": "evil:Source"}, "evil:Source"),
        ({"connector.class": "singer-tap", "command": "tap-shop"}, "command:tap-shop"),
        ({"connector.class": "singer-target", "command": "sh -c true"}, "'command:sh -c true'"),
        ({"connector.class": "dlt-source", "resource": "shop:other"}, "shop:other"),
        ({"connector.class": "dlt-sink", "destination": "shop.sinks.lake"}, "shop.sinks:lake"),
    ],
)
def test_these_are_not_allowed(settings: dict[str, str], need: str, tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="may not be used from the network") as refused:
        check_allowed({**FILES, **settings}, ALLOWED, tmp_path)
    assert refused.value.hint == f"Start the workers with --allow {need}"


def test_a_port_for_the_network_needs_a_secret(tmp_path: Path) -> None:
    assert [is_loopback(host) for host in ("127.0.0.1", "::1", "localhost", "0.0.0.0", "::", "workers.example")] == [
        True,
        True,
        True,
        False,
        False,
        False,
    ]
    assert read_secret("127.0.0.1", None) is None
    with pytest.raises(OttlaError, match="anybody could run connectors"):
        read_secret("0.0.0.0", None)
    (tmp_path / "short").write_text("short")
    with pytest.raises(OttlaError, match="fewer than 16 bytes"):
        read_secret("0.0.0.0", str(tmp_path / "short"))
    (tmp_path / "key").write_text("0123456789abcdef\n")
    assert read_secret("0.0.0.0", str(tmp_path / "key")) == "0123456789abcdef"


@pytest.mark.parametrize(
    ("method", "path", "body", "status"),
    [
        ("GET", "planted:Source/config", None, 404),
        ("PUT", "planted:Source/config/validate", {}, 404),
        ("PUT", "files-source/config/validate", {**FILES, "name": "n", "transforms": "planted:clean"}, 400),
        ("PUT", "files-source/config/validate", {**FILES, "name": "n", "connector.class": "planted:Source"}, 400),
    ],
    ids=["settings", "class-in-path", "transform", "class-in-body"],
)
async def test_the_routes_of_plugins_import_only_allowed_code(method, path, body, status, monkeypatch) -> None:
    async def here(function, *arguments):
        return function(*arguments)

    monkeypatch.setattr(plugins, "separately", here)
    app = web.Application(middlewares=[problems])
    handlers = SimpleNamespace(plugins=plugins.PluginHandlers(ALLOWED))
    app.add_routes([web.route(*key, row.handler(handlers)) for key, row in ROUTES.items() if "plugin" in row.path])
    async with TestClient(TestServer(app)) as client:
        response = await client.request(method, f"/connector-plugins/{path}", json=body)
        assert response.status == status
        assert "may not be used from the network" in await response.text()
