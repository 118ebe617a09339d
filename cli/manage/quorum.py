"""`ottla quorum ls` and `ottla quorum recover`: show the voters of the metadata quorum, and recover a lost majority."""

import asyncio
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

import typer

from ottla.broker.diagnosis.membership import idle_voters, responses_of, spare_voters, voters_of
from ottla.client.errors import ConnectFailed, OttlaError
from ottla.common.command_errors import NotFound
from ottla.common.messages import counted, eprint

from ..options import ask
from ..output import Output, show_rows
from ..problems import EXIT_FAILED
from ..sdk import describe_cluster, read_secret, run_async, with_client

if TYPE_CHECKING:
    import aiohttp

    from ottla.client.admin import ClusterDescription
    from ottla.raft.membership.unsafe_recovery import Survivor


COLUMNS = ("node", "address", "role", "answers", "behind", "rack")


def list_voters(servers: str, output: Output) -> None:
    """Print a row for each voter, and how many may fail."""
    cluster = with_client(servers, describe_cluster)
    show_rows(rows_of(cluster), COLUMNS, output)
    spare, idle = max(0, spare_voters(cluster)), ", ".join(f"n{number}" for number in idle_voters(cluster))
    without = f" Inactive voters: {idle}." if idle else ""
    eprint(f"{counted(len(voters_of(cluster)), 'voter')}, {spare or 'none'} may fail.{without}")


def rows_of(cluster: "ClusterDescription") -> list[dict[str, Any]]:
    """Return the voters as rows. ``behind`` is the number of changes that a node has not applied yet."""
    nodes = {int(node.endpoint.broker_id): node for node in cluster.nodes}
    details = dict(responses_of(cluster))
    newest = max((each.commit_index for each in details.values()), default=0)
    return [
        {
            "node": number,
            "address": address,
            "role": "leader" if number == cluster.quorum_leader else "voter",
            "answers": number in details,
            "behind": newest - details[number].applied_index if number in details else None,
            "rack": nodes[number].endpoint.rack if number in nodes else None,
        }
        for number, address in sorted(voters_of(cluster).items())
    ]


# --- Unsafe recovery --------------------------------------------------------------------------------------------------
# `ottla quorum recover`: shows what is left of a quorum that lost its majority, and begins a new one.

SURVIVOR_COLUMNS = ("node", "address", "role", "term", "entry", "leader", "problem")
LEAD_WAIT_S = 60.0
POLL_S = 0.2

Survivors = Mapping[str, "Survivor | str"]
"""By address: a node's state, or why it has none: it did not respond, or is in a second cluster."""


def recover(servers: str, output: Output, chosen: int | None, cluster_id: str | None, secret_file: Path | None) -> None:
    """Show the state of the surviving nodes. With ``chosen``, make that node the only voter of a new quorum."""
    secret = None if secret_file is None else read_secret(secret_file)
    found = run_async(_probe_survivors(servers, secret))
    survivors = newest_generation(found)
    if not survivors:
        failed = ConnectFailed([(address, str(reason)) for address, reason in found.items()])
        failed.hint = (
            "Start the nodes that are left. A cluster with a secret needs --secret-file FILE. "
            "The port of http.external.listen does not serve this command."
        )
        raise failed
    if chosen is None:
        show_rows(survivor_rows(found), SURVIVOR_COLUMNS, output)
        eprint(advice(survivors))
        return
    node = next((each for each in survivors.values() if each.node_id == chosen), None)
    if node is None:
        raise NotFound(f"n{chosen} does not answer", hint="List the nodes that do: ottla quorum recover")
    _confirm(node, survivors, cluster_id)
    address = next(address for address, each in survivors.items() if each is node)
    run_async(_begin(address, node, secret))


def without_second_clusters(found: Survivors) -> Survivors:
    """Return ``found``, with an error message in place of the state of each node of a foreign cluster.

    Such a node runs at a member's address, but has founded a cluster of its own.
    """
    responses = {address: each for address, each in found.items() if not isinstance(each, str)}
    originals = {
        responses[member].cluster_id: each.cluster_id
        for each in responses.values()
        for member in each.members
        if member in responses and responses[member].cluster_id != each.cluster_id
    }
    problems = {
        address: f"it is in a second cluster, {each.cluster_id}, not in {originals[each.cluster_id]}"
        for address, each in responses.items()
        if each.cluster_id in originals
    }
    return {**found, **problems}


def newest_generation(found: Survivors) -> "dict[str, Survivor]":
    """Return, by address, the responding nodes of the newest quorum generation (each recovery begins one)."""
    responses = {address: each for address, each in found.items() if not isinstance(each, str)}
    newest = max((each.generation.number for each in responses.values()), default=0)
    by_id = {each.node_id: address for address, each in responses.items() if each.generation.number == newest}
    return {address: responses[address] for _, address in sorted(by_id.items())}


def best_of(survivors: "Mapping[str, Survivor]") -> "Survivor":
    """Return the node with the newest metadata. Ties go to a voter, and then to the lowest id."""
    return max(survivors.values(), key=lambda each: (each.term, each.index, each.is_voter, -each.node_id))


def survivor_rows(found: Survivors) -> list[dict[str, Any]]:
    """Return a table row for each queried address: the Raft state of its node, or the reason why there is none."""
    return [
        {
            "node": None if isinstance(each, str) else each.node_id,
            "address": address,
            "role": None if isinstance(each, str) else "voter" if each.is_voter else "observer",
            "term": None if isinstance(each, str) else each.term,
            "entry": None if isinstance(each, str) else each.index,
            "leader": None if isinstance(each, str) else each.leader_id,
            "problem": each if isinstance(each, str) else None,
        }
        for address, each in found.items()
    ]


def advice(survivors: "Mapping[str, Survivor]") -> str:
    """Return a message that says whether the quorum must be recovered, and from which node."""
    led = next((each for each in survivors.values() if each.leader_id is not None), None)
    if led is not None:
        return f"n{led.leader_id} leads the quorum. There is nothing to recover."
    best = best_of(survivors)
    voters = best.voters
    responding = {each.node_id for each in survivors.values() if each.is_voter}
    silent = [f"n{number} ({address})" for number, address in sorted(voters.items()) if number not in responding]
    if 2 * len(silent) < len(voters):
        return "A majority of the voters answers. They elect a leader automatically: ottla health -w"
    return (
        f"Missing of {counted(len(voters), 'voter')}: {', '.join(silent)}.\n"
        "If their disks still exist, mount them and start these nodes instead: then nothing is lost.\n"
        f"Otherwise n{best.node_id} has the newest metadata, up to entry {best.index}: "
        f"ottla quorum recover --from {best.node_id}\n"
        "What only the missing nodes have is lost then: later changes of topics, users and settings, and records that "
        "no other replica has."
    )


def _confirm(node: "Survivor", survivors: "Mapping[str, Survivor]", cluster_id: str | None) -> None:
    """Ask the operator for the cluster's id, unless ``cluster_id`` is given. Raises typer.Exit if it is wrong."""
    best = best_of(survivors)
    if (best.term, best.index) > (node.term, node.index):
        eprint(f"n{best.node_id} has newer metadata, up to entry {best.index}; n{node.node_id} ends at {node.index}.")
    if cluster_id is None:
        eprint(
            f"n{node.node_id} becomes the only voter of a new quorum. What only the missing nodes have is lost then, "
            f"even if they return. The cluster's id is {node.cluster_id}"
        )
        try:
            cluster_id = ask("Type it to continue")
        except (EOFError, typer.Abort) as error:
            if isinstance(error.__context__, KeyboardInterrupt):
                raise
            cluster_id = ""
    if cluster_id.strip() != node.cluster_id:
        eprint("Nothing changed, because this is not the cluster's id.")
        raise typer.Exit(EXIT_FAILED)


async def _probe_survivors(servers: str, secret: bytes | None) -> Survivors:
    """Query the quorum state of ``servers``, and recursively of all cluster members that they report."""
    import aiohttp

    from ottla.client.cluster.connect_options import parse_servers

    found: dict[str, Survivor | str] = {}
    left = [str(address) for address in parse_servers(servers)]
    async with aiohttp.ClientSession() as session:
        while left:
            responses = await asyncio.gather(*(_probe_node(session, address, secret) for address in left))
            found.update(zip(left, responses, strict=True))
            known = [member for each in responses if not isinstance(each, str) for member in each.members]
            left = [member for member in dict.fromkeys(known) if member not in found]
    return without_second_clusters(found)


async def _probe_node(session: "aiohttp.ClientSession", address: str, secret: bytes | None) -> "Survivor | str":
    from ottla.common.randomness import SystemRandomSource
    from ottla.raft.membership.bootstrap import url_of
    from ottla.raft.membership.unsafe_recovery import SurvivorUnreachable, query_survivor

    try:
        return await query_survivor(session, url_of(address), secret, SystemRandomSource())
    except SurvivorUnreachable as problem:
        return str(problem)


async def _begin(address: str, node: "Survivor", secret: bytes | None) -> None:
    """Have a surviving node start a new quorum, and wait until it is the leader."""
    import aiohttp

    from ottla.common.randomness import SystemRandomSource
    from ottla.raft.membership.bootstrap import url_of
    from ottla.raft.membership.unsafe_recovery import (
        BeginRecovery,
        RecoveryRefused,
        SurvivorUnreachable,
        query_survivor,
    )

    request = BeginRecovery(node.challenge, node.cluster_id)
    async with aiohttp.ClientSession() as session:
        try:
            begun = await query_survivor(session, url_of(address), secret, SystemRandomSource(), request)
        except RecoveryRefused as refused:
            raise OttlaError(f"n{node.node_id} refused: {refused}.", code="OTTLA-RECOVERY-REFUSED") from refused
        except SurvivorUnreachable as problem:
            hint = "Check whether it started a new quorum: ottla quorum recover"
            raise OttlaError(f"n{node.node_id}: {problem}.", code="OTTLA-RECOVERY-UNKNOWN", hint=hint) from problem
        for _ in range(round(LEAD_WAIT_S / POLL_S)):
            now = await _probe_node(session, address, secret)
            if not isinstance(now, str) and now.generation == begun.generation and now.leader_id == node.node_id:
                break
            await asyncio.sleep(POLL_S)
        else:
            raise OttlaError(f"n{node.node_id} does not lead yet.", code="OTTLA-NOT-READY", hint="See its log.")
    eprint(
        f"n{node.node_id} leads a new quorum. Partitions get their leaders within 30 s: ottla partition ls\n"
        f"Now add nodes, which become voters automatically: ottla start --join {address} ...\n"
        "Then remove each lost node: ottla node decommission N"
    )
