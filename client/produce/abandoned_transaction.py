"""Aborts a transaction that its producer does not end."""

from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.transactions import ListedTransaction

from ..cluster.metadata import Cluster
from ..errors import error_for
from .transactional_id import TransactionalId

PATIENCE_S = 30.0


async def abort_abandoned(cluster: Cluster, known: ListedTransaction, *, validate_only: bool = False) -> None:
    """Abort an open transaction as a new producer with its id would, which fences the present one.

    Raises OttlaError if the transaction is not open, or if its end is already decided.
    """
    if known.state != "Ongoing":
        why = "is being committed" if known.state == "PrepareCommit" else "is not open"
        raise error_for(ErrorCode.INVALID_TXN_STATE, f"the transaction of {known.transactional_id} {why}")
    if not validate_only:
        await TransactionalId(cluster, known.transactional_id).begin(known.timeout_ms, patience_s=PATIENCE_S)
