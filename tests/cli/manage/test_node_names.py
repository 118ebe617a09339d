"""Commands find a node by the name of its host or pod."""

import pytest

from ottla.cli.manage.nodes import nodes_at_host

pytestmark = pytest.mark.slow

ADDRESSES = {
    1: ("ottla-1.ottla-nodes.shop.svc", 7080),
    2: ("ottla-10.ottla-nodes.shop.svc", 7080),
    3: ("ottla-1.ottla-nodes.shop.svc", 7080),  # the successor of n1
    4: ("db.east", 7080),
    5: ("db.west", 7080),
    6: ("localhost", 7080),
    7: ("localhost", 7081),
}


@pytest.mark.parametrize(
    ("name", "nodes"),
    [("ottla-1", [1, 3]), ("ottla-10", [2]), ("db.west", [5]), ("ottla", []), ("db", []), ("localhost", [])],
)
def test_a_name_selects_the_nodes_of_one_address(name: str, nodes: list[int]) -> None:
    assert nodes_at_host(name, ADDRESSES) == nodes
