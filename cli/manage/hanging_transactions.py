"""`ottla txn ls --hanging` and `ottla txn abort TOPIC:PARTITION`, for transactions that no coordinator knows."""

import re

from ottla.client.administration.transaction_documents import hanging_document
from ottla.client.errors import OttlaError
from ottla.protocol.error_codes import ErrorCode

from ..incomplete import check_complete, leaderless_partitions
from ..options import confirm
from ..output import Output, show_rows, talk
from ..problems import NotFound, UsageProblem
from ..sdk import with_client

HANGING_COLUMNS = ("topic", "partition", "producer", "epoch", "offset")
_PLACE = re.compile(r"(?P<topic>[^:]+):(?P<partition>[0-9]{1,9})", re.ASCII)


def list_hanging(servers: str, output: Output) -> None:
    """Print a row for each hanging transaction. If a node did not answer, OttlaError is raised last."""
    found = with_client(servers, lambda client: client.admin.list_hanging_transactions())
    show_rows([hanging_document(each) for each in found.transactions], HANGING_COLUMNS, output)
    check_complete(found.unanswered, leaderless=with_client(servers, leaderless_partitions))


def abort_hanging(servers: str, place: str, producer: int, *, dry_run: bool, yes: bool, output: Output) -> None:
    """Abort a hanging transaction, or with ``dry_run`` only show it. Raises UsageProblem, NotFound, OttlaError."""
    parsed = _PLACE.fullmatch(place)
    if parsed is None:
        raise UsageProblem(f"{place!r} is not TOPIC:PARTITION", hint="Without --producer, give a transactional id.")
    topic, partition = parsed["topic"], int(parsed["partition"])
    if not dry_run:
        confirm(f"Abort the transaction of producer {producer} in {topic}-{partition}?", yes)
    try:
        found = with_client(
            servers,
            lambda client: client.admin.abort_hanging_transaction(topic, partition, producer, validate_only=dry_run),
        )
    except OttlaError as error:
        if error.code == ErrorCode.UNKNOWN_PRODUCER_ID.stable_code:
            raise NotFound(str(error.args[0]), hint="List all: ottla txn ls --hanging") from error
        raise
    if dry_run:
        show_rows([hanging_document(found)], HANGING_COLUMNS, output)
    else:
        talk(f"Aborted the transaction of producer {producer} in {topic}-{partition}.")
