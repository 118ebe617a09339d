"""Runs Apache Kafka's command line tools."""

import os
import subprocess

from ottla.client.testing import LocalCluster

from .registry import TOOLS

CLASSES = {
    "kafka-acls": "org.apache.kafka.tools.AclCommand",
    "kafka-topics": "org.apache.kafka.tools.TopicCommand",
    "kafka-configs": "org.apache.kafka.tools.ConfigCommand",
    "kafka-console-share-consumer": "org.apache.kafka.tools.consumer.ConsoleShareConsumer",
    "kafka-consumer-groups": "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand",
    "kafka-reassign-partitions": "org.apache.kafka.tools.reassign.ReassignPartitionsCommand",
    "kafka-share-groups": "org.apache.kafka.tools.consumer.group.ShareGroupCommand",
    "kafka-streams-groups": "org.apache.kafka.tools.streams.StreamsGroupCommand",
    "kafka-transactions": "org.apache.kafka.tools.TransactionsCommand",
}


def run_tool(servers: LocalCluster, name: str, *arguments: str, succeeds: bool = True) -> str:
    """Run a command, which must succeed or fail as expected, and return what it prints."""
    java = ("java", "-Xmx256m", "-XX:TieredStopAtLevel=1", "-cp", f"{TOOLS}{os.sep}*", CLASSES[name])
    where = ("--bootstrap-server", ",".join(servers.kafka_servers))
    done = subprocess.run((*java, *where, *arguments), capture_output=True, text=True, timeout=120)
    assert (done.returncode == 0) is succeeds, done.stdout + done.stderr
    return done.stdout if succeeds else done.stdout + done.stderr
