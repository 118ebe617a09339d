"""A remote caller's sinks cannot write the modules, settings and secrets of a worker."""

import sys

import pytest

from ottla.client import ConfigError
from ottla.connect.workers.rest.sink_paths import check_sink_paths


@pytest.fixture
def check(tmp_path, monkeypatch):
    for file in ("worker/filters.py", "worker/shop/rules.py", "data/keys/db", "data/linked/a", "data/real/lines.py"):
        (tmp_path / file).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / file).touch()
    here, data = tmp_path / "worker", tmp_path / "data"
    (data / "linked/t-0.jsonl").symlink_to(here / "filters.py")
    (here / "lines.py").symlink_to(data / "real/lines.py")
    monkeypatch.setattr(sys, "path", [*sys.path, str(data / "python/lib")])
    monkeypatch.setenv("TARGET", str(here))
    allowed = [*map(str, (here, data, here / "out", here / "shop", here / ".dlt")), "filters:keep"]
    others = [{"url": "${dir:../data/keys:db}"}, {"command": "tap", "config": "../data/tap.json"}]
    return lambda use, settings: check_sink_paths(
        {"connector.class": use, "topics": "t", **settings}, others, allowed, here, ["../data/secret"]
    )


@pytest.mark.parametrize(
    ("use", "settings"),
    [
        *(("FileStreamSink", {"file": file}) for file in ("marker.py", "new/a", "out/a.py", "${env:TARGET}/a")),
        *(("FileStreamSink", {"file": file}) for file in (".dlt/secrets.toml", "${file:../data/a:b}")),
        *(("sqlite-sink", {"file": f"../data/{it}"}) for it in ("secret", "tap.json", "keys/new", "real/lines.py")),
        *(("files-sink", {"directory": it}) for it in (".", "..", "shop", "../data/python", "../data/linked")),
        ("files-sink", {"directory": "out", "suffix": "py"}),
        ("files-sink", {"directory": "out", "suffix": "/../../a"}),
        ("iceberg-sink", {"warehouse": "lake"}),
        ("iceberg-sink", {"warehouse": "out", "catalog": "sqlite:///filters.py?a=b"}),
        ("singer-target", {"command": "target", "config": '{"to": "./"}'}),
        ("own:Sink", {"output.dir": "new"}),
        ("own:Sink", {"to": "marker.py"}),
    ],
)
def test_these_are_refused(check, use, settings):
    with pytest.raises(ConfigError, match="from the network"):
        check(use, settings)


@pytest.mark.parametrize(
    ("use", "settings"),
    [
        ("FileStreamSink", {"file": "../data/a.txt"}),
        ("files-sink", {"directory": "out/a"}),
        ("iceberg-sink", {"warehouse": "s3://lake", "catalog": "postgresql://me:${file:a:b}@db/lake"}),
        ("iceberg-sink", {"warehouse": "lake", "catalog": "https://catalog.example"}),
        ("postgres-sink", {"url": "postgresql://db/shop", "table": "shop"}),
        ("singer-target", {"command": "target", "config": "target.json"}),
        ("own:Sink", {"table": "orders", "type": "text/plain", "directory": "out"}),
    ],
)
def test_these_are_allowed(check, use, settings):
    check(use, settings)
