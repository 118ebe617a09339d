"""The diagnosis names a half-working node with its evidence, and gives no harmful advice."""

from dataclasses import replace

import msgspec
import pytest

from ottla.broker.diagnosis.advice import outlier_remedy
from ottla.broker.diagnosis.findings import ERROR, WARNING
from ottla.protocol.health import Outlier
from tests.helpers.diagnosis import examine

from .descriptions import three, topic


def naming(outlier: Outlier, by=(1, 2, 3)):
    cluster = three()
    nodes = [
        replace(each, details=msgspec.structs.replace(each.details, outliers=(outlier,) * (each.details.node_id in by)))
        for each in cluster.nodes
    ]
    return replace(cluster, nodes=tuple(nodes))


@pytest.mark.parametrize(("is_degraded", "by"), [(True, (1, 2, 3)), (False, (1, 2, 3)), (False, (3,))])
def test_the_node_is_one_problem(is_degraded, by):
    outlier = Outlier(3, "unreachable", "n1 cannot reach it", is_degraded=is_degraded)
    (found,) = examine(naming(outlier, by), (topic((1, 2)),))
    assert (found.severity, found.subject) == (WARNING if is_degraded else ERROR, "node:3")
    assert (found.text.startswith(outlier.describe()), found.remedy) == (True, outlier_remedy(outlier))
    assert found.facts["effects"] == ("OTTLA-VOTERS", "OTTLA-BEHIND")


def test_writes_that_fail_name_the_node_to_repair():
    _, starved = examine(naming(Outlier(3, "unreachable", "n1 cannot reach it")), (topic((1,)),))
    assert starved.remedy.endswith("there. Repair n3, or lower min.insync.replicas.")


def test_a_node_that_reaches_nobody_does_not_blame_the_others():
    cluster = naming(Outlier(1, "cpu", "it gets little CPU"))
    silent = replace(cluster.nodes[2], details=None, problem="it did not answer in time")
    (found,) = examine(replace(cluster, nodes=(*cluster.nodes[:2], silent)))
    assert (found.code, found.subject) == ("OTTLA-NODE-OUTLIER", "node:1")
