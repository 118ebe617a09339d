"""What Connect needs of transactions beyond the public API."""

from typing import Any

from ottla.log.model import TopicId

from ..client import Client
from ..produce.transactional_id import TransactionalId
from ..transaction import Transaction

__all__ = ["acknowledged_ends", "fencing_transaction", "suppress_refusal_warnings"]


async def acknowledged_ends(transaction: Transaction[Any, Any]) -> dict[TopicId, dict[int, int]]:
    """Flush an open transaction, and return the offset after its last record, by topic id and partition."""
    await transaction.flush()
    ends: dict[TopicId, dict[int, int]] = {}
    for (topic_id, partition), end in transaction._running()[0].ends.items():
        ends.setdefault(topic_id, {})[partition] = end
    return ends


def fencing_transaction(client: Client, transactional_id: str) -> Transaction[bytes, bytes]:
    """Return a transaction that fences all other users of its id, including those of the same client."""
    transaction: Transaction[bytes, bytes] = client.transaction(transactional_id)
    transaction._id = TransactionalId(client.cluster, transactional_id)
    return transaction


def suppress_refusal_warnings(transaction: Transaction[Any, Any]) -> None:
    """Turn off the warning about repeated aborts of an open transaction's id, for a caller that reports them itself."""
    transaction._id.logs_refusals = False
