"""A planned promotion is refused for what still uses its own topics in the source, and for nothing else."""

from ottla.mirror.promotion import _obstacles
from ottla.protocol.mirror_state import Check, Cut, PartitionCut
from tests.mirror.states import running

COPIED = Cut(0, True, dict.fromkeys(("shop", "payroll"), (PartitionCut(0, 2),)))


def obstacles(topic, **in_use):
    return _obstacles(running(cut=COPIED, check=Check("request", **in_use)), [topic], topic, is_last=False)


def test_a_producer_prevents_only_the_promotion_of_its_topic():
    [obstacle] = obstacles("payroll", written=("payroll",))
    assert "still gets records in payroll." in obstacle
    assert obstacles("shop", written=("payroll",)) == []


def test_a_group_prevents_only_the_promotion_of_its_topics():
    [obstacle] = obstacles("shop", active={"shippers": ("shop",)})
    assert "still in use in the source: shippers." in obstacle
    assert obstacles("payroll", active={"shippers": ("shop",)}) == []
