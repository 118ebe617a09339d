"""`ottla upgrade status`: shows which release each node runs, and what is missing to finish an upgrade."""

from collections.abc import Collection
from typing import TYPE_CHECKING, Any

from ottla.broker.diagnosis.membership import response_of, responses_of
from ottla.common.messages import show_duration

from ..output import Output, show_document, show_table
from ..sdk import describe_cluster, with_client

if TYPE_CHECKING:
    from ottla.client.admin import ClusterDescription, NodeDescription

COLUMNS = ("node", "release", "levels", "sealed", "problem")


def show_upgrade(servers: str, output: Output) -> None:
    """Print the state of an upgrade."""
    document = describe_upgrade(with_client(servers, describe_cluster))
    if output is not Output.table:
        show_document(document, output)
        return
    print(f"level    {document['level']}{' (nodes still seal their directories)' if document['sealing'] else ''}")
    if document["mixed_for_s"] is not None:
        print(
            f"mixed    nodes run different releases, for at least {show_duration(document['mixed_for_s'], 'seconds')}"
        )
    print()
    show_table(document["nodes"], COLUMNS, ("problem",))
    print()
    if document["next_level"] is None:
        print("There is nothing to finish: no node knows a higher level.")
    elif not document["missing"]:
        print(f"All nodes know level {document['next_level']}. To finish the upgrade: ottla upgrade finalize")
    for sentence in document["missing"]:
        print(f"missing  {sentence}")


def describe_upgrade(cluster: "ClusterDescription") -> dict[str, Any]:
    """Return the state of an upgrade as a document for JSON and YAML."""
    level, target = level_of(cluster), next_level(cluster)
    return {
        "level": level,
        "next_level": target,
        "sealing": not is_usable(cluster, level),
        "mixed_for_s": mixed_for_s(cluster),
        "missing": [] if target is None else hindrances(cluster, target),
        "nodes": [_row(node) for node in cluster.nodes],
    }


def level_of(cluster: "ClusterDescription") -> int:
    """Return the cluster's feature level: the highest that any node reports, since nodes may lag behind."""
    return max((details.cluster_level for _, details in responses_of(cluster)), default=1)


def is_usable(cluster: "ClusterDescription", level: int) -> bool:
    """Return whether every node that responds accepts the features of this level."""
    return all(details.open_level >= level for _, details in responses_of(cluster))


def next_level(cluster: "ClusterDescription") -> int | None:
    """Return the feature level to which the cluster can be raised, or None if no node knows a higher one."""
    level = level_of(cluster)
    return level + 1 if any(details.levels[1] > level for _, details in responses_of(cluster)) else None


def superseded_nodes(cluster: "ClusterDescription") -> list[int]:
    """Return the replaced nodes that have no replicas left. `ottla upgrade finalize` removes them."""
    return [int(each.node) for each in (cluster.balance.replaced if cluster.balance else ()) if not each.replicas]


def hindrances(cluster: "ClusterDescription", level: int, without: Collection[int] = ()) -> list[str]:
    """Return a sentence for each node, apart from ``without``, that prevents raising the feature level to ``level``."""
    found, without = [], {*without, *superseded_nodes(cluster)}
    for node in cluster.nodes:
        number, details = int(node.endpoint.broker_id), response_of(node)
        if number in without:
            continue
        if details is None:
            found.append(f"n{number} does not answer. Start it, or if it is gone for good, add: --without {number}")
        elif details.levels[1] < level:
            found.append(f"n{number} runs a release that does not know level {level}. Install the new one there.")
    return found


def mixed_for_s(cluster: "ClusterDescription") -> float | None:
    """Return a lower bound of the seconds for which old and new releases have run together.

    It is the longest uptime of an upgraded node. Returns None if all nodes support the same feature levels.
    """
    responses = [details for _, details in responses_of(cluster)]
    newest = max((details.levels for details in responses), default=None)
    if all(details.levels == newest for details in responses):
        return None
    return max(details.uptime_s for details in responses if details.levels == newest)


def _row(node: "NodeDescription") -> dict[str, Any]:
    details = response_of(node)
    return {
        "node": node.endpoint.broker_id,
        "release": details and details.version,
        "levels": details and "-".join(map(str, dict.fromkeys(details.levels))),
        "sealed": details and details.sealed,
        "problem": node.problem if details is None else None,
    }
