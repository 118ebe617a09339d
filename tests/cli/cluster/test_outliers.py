"""Every diagnostic names a half-working node with its evidence, and gives no harmful advice."""

from dataclasses import replace

import msgspec
import pytest

from ottla.broker.http.rest.cluster import _node_problems
from ottla.cli.cluster import health
from ottla.cli.cluster.doctor import ERROR, WARNING, examine
from ottla.cli.cluster.status import describe_all
from ottla.protocol.health import Outlier

from .descriptions import three, topic


def naming(outlier: Outlier, by=(1, 2, 3)):
    cluster = three()
    nodes = [
        replace(each, details=msgspec.structs.replace(each.details, outliers=(outlier,) * (each.details.node_id in by)))
        for each in cluster.nodes
    ]
    return replace(cluster, nodes=tuple(nodes))


@pytest.mark.parametrize(("is_degraded", "by"), [(True, (1, 2, 3)), (False, (1, 2, 3)), (False, (3,))])
def test_all_interfaces_name_the_node(is_degraded, by):
    outlier = Outlier(3, "unreachable", "n1 cannot reach it", is_degraded=is_degraded)
    cluster, text = naming(outlier, by), f"{outlier.describe()} {outlier.remedy}"
    first, voters, starved = examine(cluster, (topic((1,)),), {})
    assert first == (WARNING if is_degraded else ERROR, outlier.describe(), outlier.remedy)
    assert voters.what == "None of the quorum's 3 voters may fail."
    assert starved.then.endswith("there. Repair n3: see the finding about it.")
    assert describe_all(cluster, ())["problems"] == [text]
    assert [f"{each.text} {each.hint}" for each in _node_problems(cluster)] == [text]

    accounts = {each.endpoint.host: msgspec.to_builtins(msgspec.structs.asdict(each.details)) for each in cluster.nodes}
    found = health.observe([("a", 1)], lambda host, _: accounts[host], lambda *_: True, lambda *_: None)
    assert (found["healthy"], found["problems"]) == (False, [text])
