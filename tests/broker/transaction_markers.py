"""Waits for the markers of transactions. A commit is answered once it is decided, before they are written."""

from ottla.client import sync
from tests.helpers.polling import wait_until

WAIT_S = 45
"""Less than the transaction timeout of Kafka's clients, which would also end a transaction whose abort was lost."""


def wait_for_markers(client: sync.Client, topic: str) -> None:
    """Wait until no transaction is open in the topic, so that a reader of committed records gets to its end."""
    with client.consumer(topic) as stable, client.consumer(topic, isolation="read_uncommitted") as everything:
        wait_until(lambda: everything.end_offsets() == stable.end_offsets(), "transactions end", timeout_s=WAIT_S)
