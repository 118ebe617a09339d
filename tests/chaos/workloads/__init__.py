"""The workloads by name. Each has a Stage as its argument."""

from collections.abc import Callable

from ..stage import Stage, Workload
from .access import AccessWorkload
from .acks01 import Acks01Workload
from .compact import CompactWorkload
from .compact_txn import CompactTxnWorkload
from .copy import CopyWorkload
from .deletion import DeletionWorkload
from .flush import FlushWorkload
from .group import GroupWorkload
from .idem import IdemWorkload
from .jobs import JobsWorkload, OrderedJobsWorkload
from .keys import KeysWorkload
from .meta import MetaWorkload
from .queue import QueueWorkload
from .remake import RemakeFlushWorkload, RemakeWorkload
from .streams import StreamsWorkload
from .txn import TxnWorkload

WORKLOADS: dict[str, Callable[[Stage], Workload]] = {
    "queue": QueueWorkload,
    "idem": IdemWorkload,
    "acks01": Acks01Workload,
    "meta": MetaWorkload,
    "remake": RemakeWorkload,
    "remake-flush": RemakeFlushWorkload,
    "flush": FlushWorkload,
    "compact": CompactWorkload,
    "compact-txn": CompactTxnWorkload,
    "deletion": DeletionWorkload,
    "group": GroupWorkload,
    "txn": TxnWorkload,
    "copy": CopyWorkload,
    "streams": StreamsWorkload,
    "jobs": JobsWorkload,
    "ordered-jobs": OrderedJobsWorkload,
    "keys": KeysWorkload,
    "access": AccessWorkload,
}
