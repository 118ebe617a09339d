"""Bugs that only an operator's procedures and mistakes show (tests/simulation/operator). Release 0.2.0 had them."""

from dataclasses import replace
from typing import Any

from ottla.broker.server import readiness
from ottla.cli.manage import nodes
from ottla.log.partition import partition_log, recovery
from ottla.log.segment.segment_names import TXN_INDEX_SUFFIX
from ottla.raft.controller import balance_planner
from ottla.raft.membership import bootstrap
from ottla.raft.membership.quorum_role import QuorumRole

from .base import Bug, put

ENTRIES_SEARCHED = 20
"""About so many of the operator's large changes fit into one response with entries of the quorum's log."""
_recover, _watch, _check_voters = partition_log.recover, QuorumRole.watch, QuorumRole._check_voters


def _recover_from_first_segment(*arguments: Any, **options: Any) -> Any:
    return replace(_recover(*arguments, **options), missing_from=None)


async def _watch_one_response(role: QuorumRole, find_voters: Any) -> None:
    async def find_nearby() -> Any:
        newest = await find_voters()
        return newest if newest is not None and newest.index <= role.position.entry.index + ENTRIES_SEARCHED else None

    await _watch(role, find_nearby)


def _follow_any_record(role: QuorumRole) -> None:
    _check_voters(role)
    if not role.takes_part and role._node_id in role.position.voters.voters:
        role.wanted(takes_part=True)


OPERATIONS = {
    "settled_without_replicas": Bug(
        put(readiness.Readiness, "_replicas_of_predecessor", lambda *_: iter(())),
        "A successor is not settled until it has its predecessor's replicas",
        "docs/reference/http.md",
    ),
    "settled_with_single_internal_replica": Bug(
        put(readiness, "awaiting_replicas", lambda *_: iter(())),
        "The new nodes of a grown cluster are not settled until the internal topics have more replicas",
        "docs/internals/http.md",
    ),
    "founder_begins_second_cluster": Bug(
        put(bootstrap, "is_second_cluster", lambda *_: False),
        "A founder that restarts on an empty directory does not serve as a second cluster",
        "docs/troubleshooting.md",
    ),
    "only_copy_moves_to_successor": Bug(
        put(balance_planner, "unproven_brokers", lambda _: frozenset()),
        "The only replica of a partition does not move to a node whose empty directory may be a mount point",
        "docs/internals/placement.md",
    ),
    "log_starts_at_first_segment": Bug(
        put(partition_log, "recover", _recover_from_first_segment),
        "A first segment above the stored log start offset is damage",
        "docs/internals/durability.md",
    ),
    "missing_txn_index_means_no_aborts": Bug(
        put(recovery, "TXN_CRC_SUFFIX", TXN_INDEX_SUFFIX),
        "A missing transaction index is rebuilt",
        "docs/internals/durability.md",
    ),
    "removal_searched_in_one_response": Bug(
        put(QuorumRole, "watch", _watch_one_response),
        "A replaced voter returns, however much metadata it has missed",
        "docs/reference/cluster.md",
    ),
    "decommission_leaves_vote": Bug(
        put(nodes, "VOTE_WAIT_S", 0),
        "`ottla node decommission` ends when the quorum has replaced the node's vote",
        "docs/guides/operations.md",
    ),
    "learner_at_old_voter_record": Bug(
        put(QuorumRole, "_check_voters", _follow_any_record),
        "A node that knows of its removal from the quorum stays an observer while it catches up",
        "docs/internals/raft.md",
    ),
}
