"""Records a primary, the cluster 0, and its standby, the cluster 1. The values of ``orders`` are numbers.

At the last cut, both have the orders COPIED. The group ``billing`` has read those of BILLED, and the queue ``workers``
has finished the jobs 0 and 2 of four. The mirror was then killed, and the primary took the orders NOT_COPIED. In the
recording ``promoted``, the primary was stopped next, and the standby was promoted by force and took AFTER_PROMOTION.
"""

import json
import time
from contextlib import suppress
from dataclasses import dataclass

from ottla.client import Avro

BILLED, COPIED, NOT_COPIED, AFTER_PROMOTION = range(4), range(10), range(10, 14), range(20, 26)


@dataclass
class Item:
    name: str


def send_orders(node, numbers):
    """Abort a transaction and commit one, so that the offsets have gaps."""
    with suppress(InterruptedError), node.client.transaction("shop") as transaction:
        transaction.send("orders", b"-1", partition=0)
        transaction.flush()
        raise InterruptedError
    with node.client.transaction("shop") as transaction:
        for number in numbers:
            transaction.send("orders", b"%d" % number, key=b"%d" % number, partition=number % 2)


def numbers_in(records):
    return sorted(int(record.value) for record in records)


def bill(node):
    """Let the group read to the end, and return the orders that it got."""
    last_offsets, records = {record.partition: record.offset for record in node.records("orders")}, []
    with node.client.consumer("orders", group="billing", start="earliest") as consumer:
        for record in consumer:
            records.append(record)
            if record.offset == last_offsets[record.partition]:
                del last_offsets[record.partition]
            if not last_offsets:
                break
        consumer.commit()
    return numbers_in(records)


def mirroring(workspace, source, destination, **options):
    return workspace.running("mirror", f"mirror run --from {source.kafka} --servers {destination.http}", **options)


def wait_for_cut(workspace, destination):
    """Wait for a complete cut that begins after this call."""
    began_s = time.monotonic()

    def is_cut():
        elapsed_s = time.monotonic() - began_s
        reports = json.loads(workspace.ottla(destination, "mirror show -o json"))
        return any(each["groups"] and each["lag_s"] is not None and each["lag_s"] < elapsed_s for each in reports)

    workspace.wait_until(is_cut, "the mirror has taken a cut")


def record_standby(workspace):
    with workspace.node(0) as primary, workspace.node(1) as standby:
        primary.create("orders", partitions=2)
        primary.create("jobs", "items")
        send_orders(primary, BILLED)
        assert bill(primary) == list(BILLED)
        send_orders(primary, COPIED[len(BILLED) :])
        with primary.client.producer(value=Avro(Item)) as producer:
            producer.send("items", Item("tea"))
        with primary.client.producer() as producer:
            for number in range(4):
                producer.send("jobs", b"%d" % number)
        with primary.client.queue("jobs", group="workers") as queue:
            jobs = [queue.take() for _ in range(3)]
            jobs[0].ack()
            jobs[2].ack()
        for user in ("ann", "bob"):
            workspace.ottla(primary, f"user add {user} --generate")
        with mirroring(workspace, primary, standby, killed=True):
            workspace.wait_until(lambda: standby.records("orders"), "the copy has begun")
            wait_for_cut(workspace, standby)
            workspace.wait_until(lambda: "bob" in workspace.ottla(standby, "user ls"), "the users are copied")
        send_orders(primary, NOT_COPIED)


def record_promoted(workspace):
    record_standby(workspace)
    with workspace.node(1) as standby:
        workspace.ottla(standby, "mirror promote --force -y")
        send_orders(standby, AFTER_PROMOTION)
