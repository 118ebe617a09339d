"""This version continues the standby and the failover of a release. mirrors.py describes the recordings."""

import pytest

from ottla.client import Avro, sync

from .mirrors import AFTER_PROMOTION, BILLED, COPIED, NOT_COPIED, Item, bill, mirroring, numbers_in, send_orders
from .releases import with_recording
from .workspace import opened

pytestmark = [
    pytest.mark.slow,
    pytest.mark.processes,
    pytest.mark.quick_cases(commit=1),
    pytest.mark.parametrize("commit", with_recording("standby")),
]

NEW, LAST = range(30, 34), range(40, 44)


def orders(node):
    return [(each.partition, each.offset, each.timestamp_ms, each.key, each.value) for each in node.records("orders")]


def wait_for_copy(workspace, source, destination):
    expected = orders(source)
    workspace.wait_until(lambda: orders(destination), f"the copy is {expected}", lambda found: found == expected)


def removed(node):
    """Return the numbers that a promotion or a failback has moved out of their topics."""
    return numbers_in(each for topic in node.topics() if topic.startswith("removed.") for each in node.records(topic))


def assert_clients_continue(node, numbers):
    """``numbers`` are the orders that the cluster must have."""
    send_orders(node, LAST)
    assert numbers_in(node.records("orders")) == [*numbers, *LAST]
    assert bill(node) == [*numbers[len(BILLED) :], *LAST]
    assert [record.value for record in node.records("items", value=Avro(Item))] == [Item("tea")]
    with node.client.queue("jobs", group="workers") as queue:
        assert numbers_in([queue.take(), queue.take()]) == [1, 3]


def test_a_standby_continues_through_an_upgrade_and_is_promoted(commit):
    with opened(commit, "standby") as workspace, workspace.node(0) as primary, workspace.node(1) as standby:
        assert numbers_in(standby.records("orders")) == list(COPIED)
        workspace.ottla(primary, "user rm bob -y")  # a mirror removes only the users that it remembers having created
        with mirroring(workspace, primary, standby):
            wait_for_copy(workspace, primary, standby)
            workspace.finalize(standby)
            send_orders(primary, NEW)
            workspace.finalize(primary)
            wait_for_copy(workspace, primary, standby)
            workspace.ottla(standby, "mirror promote -y")
        users = workspace.ottla(standby, "user ls")
        assert ("ann" in users, "bob" in users) == (True, False)
        assert removed(standby) == []
        assert_clients_continue(standby, [*COPIED, *NOT_COPIED, *NEW])


def test_a_standby_is_promoted_at_the_recorded_cut_without_its_primary(commit):
    with opened(commit, "standby") as workspace, workspace.node(1) as standby:
        workspace.ottla(standby, "mirror promote --force -y")
        assert removed(standby) == []
        assert_clients_continue(standby, COPIED)


def test_a_promoted_cluster_fails_back_and_is_the_standby_again(commit):
    with opened(commit, "promoted") as workspace, workspace.node(0) as primary, workspace.node(1) as promoted:
        workspace.finalize(promoted)
        send_orders(promoted, NEW)
        with mirroring(workspace, promoted, primary):
            # A reader of the topic would see its truncation, so it begins when that is over.
            workspace.wait_until(lambda: primary.end_offsets("orders") == promoted.end_offsets("orders"), "equal ends")
            assert orders(primary) == orders(promoted)
            workspace.ottla(primary, "mirror promote -y")
        with sync.connect(primary.http) as client:  # no running client moves to a provisional primary
            restored = primary._replace(client=client)
            assert removed(restored) == list(NOT_COPIED)
            assert_clients_continue(restored, [*COPIED, *AFTER_PROMOTION, *NEW])
            with mirroring(workspace, restored, promoted):
                workspace.ottla(promoted, "mirror resync --promoted -y")
                wait_for_copy(workspace, restored, promoted)
        assert removed(promoted) == []


@pytest.mark.parametrize("first", [0, 1])
def test_an_upgraded_standby_has_the_old_drill_and_then_a_switch(commit, first):
    with opened(commit, "standby") as workspace, workspace.node(0) as primary, workspace.node(1) as standby:
        with mirroring(workspace, primary, standby):
            workspace.finalize((primary, standby)[first])
            wait_for_copy(workspace, primary, standby)
            workspace.finalize((standby, primary)[first])
            workspace.ottla(standby, "mirror promote --force -y")
            send_orders(primary, NEW)
            workspace.ottla(standby, "mirror resync --promoted -y")
            workspace.ottla(standby, "mirror switch -y")
        assert_clients_continue(standby, [*COPIED, *NOT_COPIED, *NEW])


def test_a_failover_confirms_the_promotion_of_a_release(commit):
    with opened(commit, "promoted") as workspace, workspace.node(0) as primary, workspace.node(1) as promoted:
        workspace.finalize(promoted)
        workspace.ottla(promoted, "mirror failover -y")
        with mirroring(workspace, primary, promoted):
            workspace.finalize(primary)
            workspace.wait_until(lambda: "standby, term 1" in workspace.ottla(primary, "status"), "the standby")
        with sync.connect(primary.http) as client:  # the earlier client has followed the failover
            standby = primary._replace(client=client)
            assert (orders(standby), removed(standby)) == (orders(promoted), list(NOT_COPIED))
