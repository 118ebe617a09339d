"""The workloads by name. Each has a Stage as its argument."""

from collections.abc import Callable

from ..stage import Stage, Workload
from .access import AccessWorkload
from .acks01 import Acks01Workload
from .compact import CompactWorkload
from .compact_txn import CompactTxnWorkload
from .connect import ConnectWorkload
from .copy import CopyWorkload
from .deletion import DeletionWorkload
from .group import GroupWorkload
from .idem import IdemWorkload
from .jobs import JobsWorkload, OrderedJobsWorkload
from .keys import KeysWorkload
from .meta import MetaWorkload
from .mirror import MirrorWorkload
from .queue import QueueWorkload
from .remake import RemakeWorkload
from .streams import StreamsWorkload
from .txn import TxnWorkload

WORKLOADS: dict[str, Callable[[Stage], Workload]] = {
    "queue": QueueWorkload,
    "idem": IdemWorkload,
    "acks01": Acks01Workload,
    "meta": MetaWorkload,
    "remake": RemakeWorkload,
    "compact": CompactWorkload,
    "compact-txn": CompactTxnWorkload,
    "deletion": DeletionWorkload,
    "group": GroupWorkload,
    "txn": TxnWorkload,
    "copy": CopyWorkload,
    "streams": StreamsWorkload,
    "connect": ConnectWorkload,
    "mirror": MirrorWorkload,
    "jobs": JobsWorkload,
    "ordered-jobs": OrderedJobsWorkload,
    "keys": KeysWorkload,
    "access": AccessWorkload,
}
