"""`ottla quorum ls`: shows the voters of the metadata quorum."""

from typing import TYPE_CHECKING, Any

from ..cluster.status import idle_voters, spare_voters, voters_of
from ..cluster.upgrade import answers_of
from ..output import Output, counted, show_rows, talk
from ..sdk import describe_cluster, with_client

if TYPE_CHECKING:
    from ottla.client.admin import ClusterDescription

COLUMNS = ("node", "address", "role", "answers", "behind", "rack")


def list_voters(servers: str, output: Output) -> None:
    """Print a row for each voter, and how many may fail."""
    cluster = with_client(servers, describe_cluster)
    show_rows(rows_of(cluster), COLUMNS, output)
    spare, idle = max(0, spare_voters(cluster)), ", ".join(f"n{number}" for number in idle_voters(cluster))
    without = f" Without part in the quorum: {idle}." if idle else ""
    talk(f"{counted(len(voters_of(cluster)), 'voter')}, {spare or 'none'} may fail.{without}")


def rows_of(cluster: "ClusterDescription") -> list[dict[str, Any]]:
    """Return the voters as rows. ``behind`` is the number of changes that a node has not applied yet."""
    nodes = {int(node.endpoint.broker_id): node for node in cluster.nodes}
    details = dict(answers_of(cluster))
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
