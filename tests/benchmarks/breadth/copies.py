"""The work of the shapes for backups, mirrors and the remote store."""

import os
import signal
import time
from contextlib import nullcontext, suppress
from functools import cache, partial
from itertools import islice
from pathlib import Path
from typing import Any

import ottla.client as sdk
import ottla.client.sync as blocking

from .bench import OTTLA, PARTITIONS, Bench, Server, cpu_of, filled, forked, run
from .records import orders


def backup(b: Bench, n: int) -> None:
    topic = filled(b, n, "json")
    with b.meter(n):
        run(OTTLA, "backup", "create", next(b.names), "--topic", topic)


@cache
def _mirror(b: Bench) -> tuple[Server, Any, int]:
    """Return a second cluster, its client, and the process that copies the topics named ``mirrored-*`` to it."""
    copy = b.start_node()
    Path("mirror.toml").write_text(f'from = "{b.node.kafka}"\ntopics = ["mirrored-.*"]')
    command = ["sh", "-c", f'exec "$0" mirror run mirror.toml --servers {copy.http} >mirror.log 2>&1', OTTLA]
    pid = b.stack.enter_context(forked(os.execv, "/bin/sh", command))
    return copy, b.stack.enter_context(blocking.connect(copy.http)), pid


def mirror(b: Bench, n: int) -> None:
    """The mirror is the client, and both clusters count as the node."""
    copy, client, pid = _mirror(b)
    b.client.admin.create_topic(topic := f"mirrored-{next(b.names)}", PARTITIONS)
    for first, more in ((0, 1000), (1000, n)):
        os.kill(pid, signal.SIGSTOP)
        b.fill(topic, orders(more, first=first))
        both = Server((*b.node.pids, *copy.pids), "")
        with b.meter(n, both, client=partial(cpu_of, pid)) if first else nullcontext():
            os.kill(pid, signal.SIGCONT)
            done = 0
            while done < first + more:
                time.sleep(0.1)
                with suppress(sdk.OttlaError):  # the topic has not arrived yet
                    done = sum(it.end_offset or 0 for it in client.admin.describe_topic(topic).partitions)


@cache
def _uploaded(b: Bench, n: int) -> str:
    """Return a topic whose first ``n`` records are only in the remote store."""
    b.client.admin.create_topic(topic := next(b.names), 1, config={"segment.ms": 1000, "local.retention.ms": 1})
    b.fill(topic, orders(n))
    while (
        remote := b.client.admin.describe_topic(topic).partitions[0].remote
    ) is None or remote.local_start_offset < n:
        time.sleep(1)
        b.fill(topic, orders(1))  # which closes the segment
    return topic


def old_records(b: Bench, n: int, *, is_remote: bool) -> None:
    topic = _uploaded(b, n) if is_remote else filled(b, n, "json", 1)
    with b.meter(n), b.client.consumer(topic) as consumer:
        assert len(list(islice(consumer.read_to_end(), n))) == n
