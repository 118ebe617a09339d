"""Workers read and write the topics of Kafka Connect as it does."""

import json
from pathlib import Path
from typing import Any

import pytest

from ottla.client import sync
from ottla.client.testing import cluster
from ottla.connect.tasks.encoding import position_value, unit_key
from ottla.connect.tasks.supervisor import ConnectorStatus
from ottla.connect.workers.configs import Configs, TargetState, created, removed, restarted, targeted
from ottla.connect.workers.overview import encoded
from ottla.connect.workers.statuses import Status, Statuses, status_record, topic_record
from tests.connect.kafka_connect.story import ANSWERS, LINES
from tests.connect.workers.running import until_answered, workers

TOPICS: dict[str, list[list[str | None]]] = json.loads(ANSWERS.read_text())["topics"]
CONFIGS, OFFSETS, STATUS = TOPICS.values()


def written(records: dict[str, Any]) -> list[list[str | None]]:
    values = {key: encoded(value) for key, value in records.items()}
    return [[key, None if value is None else value.decode()] for key, value in values.items()]


def test_configs_have_kafkas_bytes() -> None:
    properties = {**LINES, "name": "lines"}
    ours = [
        *written(created("lines", properties)),
        *written(targeted("lines", TargetState.PAUSED)),
        *written(targeted("lines", TargetState.STOPPED)),
        *written(targeted("lines", TargetState.STARTED)),
        *written(restarted("lines", include_tasks=True, only_failed=False)),
        *written(removed("lines", properties))[:2],
    ]
    assert [each for each in ours if each not in CONFIGS] == []


def test_positions_have_kafkas_bytes() -> None:
    key = unit_key("lines", {"filename": "{directory}/in.txt"}).decode()
    assert [key, position_value(19).decode()] in OFFSETS


def test_states_have_kafkas_bytes() -> None:
    for key, value in STATUS:
        if value is None or not key:
            continue
        about = json.loads(value)
        if "topic" in about:
            reported = about["topic"]
            ours = topic_record(
                (reported["connector"], reported["task"]), reported["name"], reported["discoverTimestamp"]
            )
        else:
            status = Status(ConnectorStatus(about["state"]), about["worker_id"], about["version"], about["trace"])
            ours = status_record(key, status)
            about["generation"] = 0  # we have none
        assert written(dict([ours])) == [[key, json.dumps(about, separators=(",", ":"))]]


def test_kafkas_topics_are_understood() -> None:
    configs, statuses = Configs(), Statuses()
    for offset, (key, value) in enumerate(CONFIGS[:11]):
        configs.replay(key or "", value and json.loads(value), offset)
    for offset, (key, value) in enumerate(STATUS):
        statuses.replay(key or "", value and json.loads(value), offset)
    assert configs.connectors == {"lines": {**LINES, "name": "lines"}}
    assert configs.target("lines") is TargetState.PAUSED
    for offset, (key, value) in enumerate(CONFIGS[11:], 11):
        configs.replay(key or "", value and json.loads(value), offset)
    assert (configs.connectors, statuses.connectors, statuses.tasks) == ({}, {}, {})


@pytest.mark.slow
@pytest.mark.processes
def test_a_worker_continues_where_kafka_connect_has_stopped(tmp_path: Path) -> None:
    (tmp_path / "in.txt").write_text("one\ntwo\nthree\nfour\nfive\n")
    with cluster(num_partitions=1) as servers, sync.connect(servers.servers) as client:
        for topic, records, partitions in (("old-configs", CONFIGS[:3], 1), ("old-offsets", OFFSETS[:1], 25)):
            client.admin.create_topic(topic, partitions=partitions, config={"cleanup.policy": "compact"})
            with client.producer() as producer:
                for key, value in records:
                    assert key is not None
                    assert value is not None
                    here = [text.replace("{directory}", str(tmp_path)).encode() for text in (key, value)]
                    producer.send(topic, here[1], key=here[0])
        with workers(servers, tmp_path, 1, group="old=old-configs,old-offsets,old-status") as (worker,):
            until_answered(
                lambda: worker.ask("GET", "/connectors/lines/topics") == {"lines": {"topics": ["lines"]}}, worker.said
            )
            with client.consumer("lines") as consumer:
                assert next(iter(consumer)).value == b"five"
