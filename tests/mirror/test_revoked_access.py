"""A standby gives no access that the primary had revoked before the last cut."""

import math

import pytest

from ottla.client import OttlaError
from ottla.mirror import process
from ottla.protocol.config_tables import RESERVED_USERS
from ottla.raft.metadata.security.decisions import reserved_list

from .sites import Sites, two_sites

pytestmark = pytest.mark.slow


async def begin(s: Sites) -> None:
    await s.a.admin.create_topic("orders", 1)
    for name in ("ann", "bob"):
        await s.a.admin.add_user(name, "first-password")
        await s.a.admin.grant(name, "read", "topic:orders")
    s.mirror()
    await s.b.next_cut()
    assert await access(s) == (["ann", "bob"], ["User:ann", "User:bob"])


async def access(s: Sites) -> tuple[list[str], list[str]]:
    users, entries = await s.b.admin.list_users(), await s.b.admin.list_acls()
    return sorted(each.name for each in users), sorted(each.principal for each in entries)


def test_a_failover_revives_nothing_that_was_revoked_before_its_cut(monkeypatch):
    async def story(s: Sites) -> None:
        await begin(s)
        monkeypatch.setattr(process, "SETTINGS_S", math.inf)
        await s.a.admin.remove_user("ann")
        await s.a.admin.revoke("bob")
        await s.b.next_cut()
        s.a.kill()
        await s.b.failover()
        assert await access(s) == (["bob"], [])

    two_sites(story)


def test_a_later_user_does_not_get_what_the_standby_has_granted_to_an_earlier_one():
    async def story(s: Sites) -> None:
        await begin(s)
        await s.b.admin.grant("ann", "read", "topic:reports")
        await s.a.admin.remove_user("ann")
        await s.a.admin.add_user("ann", "second-password")
        await s.a.admin.grant("ann", "read", "topic:orders")
        await s.b.next_cut()
        assert await access(s) == (["ann", "bob"], ["User:ann", "User:bob"])

    two_sites(story)


def test_a_standby_reserves_the_names_that_its_primary_has_reserved():
    async def story(s: Sites) -> None:
        for name in ("CN=gone, O=x", "soon"):
            await s.a.admin.grant(name, "read", "topic:orders")
        await s.a.admin.alter_broker_config(None, {RESERVED_USERS: reserved_list(["CN=gone, O=x"])})
        await s.a.admin.create_topic("orders", 1)
        s.mirror()
        await s.b.next_cut()
        s.a.kill()
        await s.b.failover()
        await s.b.admin.add_user("soon", "first-password")
        with pytest.raises(OttlaError, match="from before an upgrade"):
            await s.b.admin.add_user("CN=gone, O=x", "first-password")

    two_sites(story)
