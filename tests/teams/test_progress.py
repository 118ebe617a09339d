"""A team sees the progress of its own groups in its own topics, and nothing of the other team."""

import pytest

from ottla.client.errors import NotAuthorized

from .shared_cluster import shared

__all__ = ["shared"]
pytestmark = pytest.mark.slow


def test_progress_has_only_what_the_user_may_describe(shared):
    with shared.connect("admin") as admin, admin.producer() as producer:
        for topic in ("a.orders", "b.orders"):
            producer.send(topic, b"tea")
        for group in ("a.billing", "b.billing"):
            admin.admin.set_offsets(group, "earliest", topics=["a.orders", "b.orders"])
    with shared.connect("a") as client:
        listed = client.admin.list_progress()
        assert [(each.group, each.topic, each.lag) for each in listed.progress] == [("a.billing", "a.orders", 1)]
        assert listed.has_all_groups
        assert client.admin.list_progress("b.orders").progress == ()
        assert [each.topic for each in client.admin.describe_group("a.billing").partitions] == ["a.orders"]
        with pytest.raises(NotAuthorized):
            client.admin.describe_group("b.billing")
    assert "b." not in shared.command("a", "group ls -o json")[1]
