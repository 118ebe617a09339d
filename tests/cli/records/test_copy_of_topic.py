"""The commands with which a refusal of more partitions says to copy the topic give each key one partition."""

import os
import re
import subprocess
import sys

import pytest

from ottla.client import OttlaError, sync
from ottla.client.produce.partitioner import partition_for_key
from ottla.client.testing import LocalCluster

from .commands import TIMEOUT_S, servers

__all__ = ["servers"]

pytestmark = pytest.mark.slow


def test_the_commands_of_the_refusal_copy_a_compacted_topic(servers: LocalCluster) -> None:
    values = [b'{"partition": 1, "n":12345678901234567890}', b"\xff\x00", b"", None]
    sent = [(key, value) for value in values for key in (b'"partition": 0, ', b"\xfe", b'{"a": 1}', b"ann", b"bob")]
    with sync.connect(servers) as client:
        client.admin.create_topic("users", partitions=2, config={"cleanup.policy": "compact"})
        with client.producer() as producer:
            for key, value in sent:
                producer.send("users", value, key=key)
        with pytest.raises(OttlaError, match="is compacted and has records") as refused:
            client.admin.grow_topic("users", 7)
        (commands,) = re.findall("`(.*)`", str(refused.value))
        script = f'ottla() {{ "{sys.executable}" -m ottla.cli.main "$@"; }}; set -o pipefail; {commands}'
        environment = os.environ | {"OTTLA_SERVERS": ",".join(servers)}
        subprocess.run(["bash", "-c", script], env=environment, check=True, timeout=TIMEOUT_S)
        assert client.admin.describe_topic("users-2").configs["cleanup.policy"] == "compact"
        with client.consumer("users-2") as consumer:
            copied = list(consumer.read_to_end())
    assert all(each.partition == partition_for_key(each.key, 7) for each in copied)
    found = [(each.key, each.value) for each in copied]
    assert sorted(found, key=lambda each: each[0]) == sorted(sent, key=lambda each: each[0])


def test_a_grown_topic_is_compacted_only_without_its_older_records(servers: LocalCluster) -> None:
    with sync.connect(servers) as client, client.producer() as producer:
        client.admin.create_topic("grown", partitions=1)
        producer.send("grown", b"old", key=b"ann")
        client.admin.grow_topic("grown", 2)
        with pytest.raises(OttlaError, match="from before it got more partitions"):
            client.admin.alter_topic_config("grown", {"cleanup.policy": "compact"})
        client.admin.delete_records("grown", {0: 1})
        client.admin.alter_topic_config("grown", {"cleanup.policy": "compact"})
        assert client.admin.describe_topic("grown").configs["cleanup.policy"] == "compact"
