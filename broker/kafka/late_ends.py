"""Recognises requests to end a transaction that arrive late, when the client's next transaction is already open.

Clients of the protocol before KIP-890 use one producer epoch for many transactions. If the answer to an EndTxn does not
come, such a client closes the connection and asks again over a new one. The first request may still arrive afterwards,
and would end the next transaction. But that one was begun over a newer connection.
"""

from .caller import KafkaClient

IDS_MAX = 100_000


class EndTxnFence:
    """Remembers for each transactional id the newest connection over which partitions were added."""

    def __init__(self) -> None:
        self._newest: dict[str, int] = {}

    def added(self, transactional_id: str, caller: KafkaClient) -> None:
        """Note that a client added partitions to its transaction."""
        newest = max(caller.number, self._newest.pop(transactional_id, 0))
        self._newest[transactional_id] = newest
        if len(self._newest) > IDS_MAX:
            del self._newest[next(iter(self._newest))]

    def is_late(self, transactional_id: str, caller: KafkaClient) -> bool:
        """Return whether a request to end the transaction came over an older connection."""
        return caller.number < self._newest.get(transactional_id, 0)
