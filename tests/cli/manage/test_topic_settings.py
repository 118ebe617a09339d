"""`ottla topic show -a` lists every setting that a topic has in Kafka, and all interfaces take its spellings."""

import json
from pathlib import Path
from urllib.request import Request, urlopen

import pytest

from ottla.cli.main import run
from ottla.client import sync
from ottla.client.testing import LocalCluster

from ...compatibility.topic_configs import kafka_topic_configs

pytestmark = pytest.mark.slow


def test_all_settings_are_listed_with_their_meaning(
    ottla_cluster: LocalCluster, capsys: pytest.CaptureFixture[str]
) -> None:
    servers = ("--servers", ",".join(ottla_cluster))
    expected = kafka_topic_configs()
    pairs = [word for name, default in expected.items() for word in ("-c", f"{name}={default}")]
    assert run(["topic", "create", "t", *pairs, *servers]) == 0, capsys.readouterr().err
    capsys.readouterr()
    assert run(["topic", "show", "t", *servers]) == 0
    assert "\nNAME " not in capsys.readouterr().out
    assert run(["topic", "show", "t", "-a", *servers]) == 0
    listed = [line.split() for line in capsys.readouterr().out.split("\nNAME ", 1)[1].splitlines()[1:]]
    assert {words[0]: "" if words[1] == "topic" else words[1] for words in listed if "topic" in words[1:3]} == expected
    (about,) = [" ".join(words[3:]) for words in listed if words[0] == "preallocate"]
    assert about.startswith("no effect")


def test_kafkas_spellings_pass_the_commands_http_and_a_backup(ottla_cluster: LocalCluster, tmp_path: Path) -> None:
    servers = ("--servers", ",".join(ottla_cluster))
    typed = ("cleanup.policy=", "retention.ms= +1000000", "min.cleanable.dirty.ratio=.01", "preallocate=TRUE")
    assert run(["topic", "create", "t", *(f"--config={pair}" for pair in typed), *servers]) == 0
    assert run(["topic", "set", "t", "remote.copy.lag.ms=1m", "retention.bytes=-5", *servers]) == 0
    body = json.dumps({"topic": "u", "configs": {"min.cleanable.dirty.ratio": "1e-2", "cleanup.policy": ""}})
    url = f"http://{ottla_cluster.servers[0]}/v1/topics"
    urlopen(Request(url, body.encode(), {"content-type": "application/json"}), timeout=30).close()
    assert run(["backup", "create", str(tmp_path / "b"), *servers]) == 0
    assert run(["backup", "restore", str(tmp_path / "b"), "--topic", "t", "--as", "old.", *servers]) == 0
    with sync.connect(ottla_cluster.servers) as client:
        configs = {topic.name: topic.configs for topic in client.admin.list_topics(current=True)}
    assert configs["u"] == {"min.cleanable.dirty.ratio": "0.01", "cleanup.policy": ""}
    assert configs["t"] == configs["u"] | {
        "retention.ms": "1000000",
        "preallocate": "true",
        "remote.copy.lag.ms": "60000",
        "retention.bytes": "-5",
    }
    assert configs["old.t"].items() >= configs["t"].items()


def test_create_says_when_records_are_deleted(ottla_cluster: LocalCluster, capsys: pytest.CaptureFixture[str]) -> None:
    def message(name: str, *configs: str) -> str:
        pairs = (f"--config={each}" for each in configs)
        assert run(["topic", "create", name, *pairs, "--servers", ",".join(ottla_cluster)]) == 0
        return capsys.readouterr().err.partition(" each. ")[2].strip()

    assert message("a") == "Records are kept for ever."
    assert run(["config", "set", "log.retention.ms=7d", "-y", "--servers", ",".join(ottla_cluster)]) == 0
    assert (
        message("b", "retention.bytes=1GiB")
        == "A record is deleted after 7 days, or when its partition exceeds 1.0 GiB."
    )
    assert message("c", "cleanup.policy=compact") == "A record is deleted when a newer one has the same key."
    assert message("d", "retention.groups=workers") == "A record is deleted when workers has finished it."
