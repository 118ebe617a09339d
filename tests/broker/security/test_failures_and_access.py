"""Failed logins are answered late, and permissions count only in mode on."""

import asyncio
from typing import Any

import msgspec
import pytest

from ottla.broker.security import access as access_module, plain as failures_module
from ottla.broker.security.access import AccessControl
from ottla.broker.security.plain import FORGOTTEN_S, FailedLogins, TooManyLogins
from ottla.raft.metadata.image import AclEntry, Mode, Security

from .accounts import user

READ = AclEntry("topic", "orders", "literal", "User:a", "*", "read", "allow")


def test_each_failure_is_delayed_longer_than_the_one_before() -> None:
    now_s = [0.0]
    failed = FailedLogins(lambda: now_s[0])
    assert [failed.next_delay_s("h", "a") for _ in range(6)] == [0.1, 0.2, 0.4, 0.8, 1.6, 2.0]
    assert failed.next_delay_s("h", "b") == failed.next_delay_s("g", "a") == 0.1, (
        "nobody waits for the faults of others"
    )
    now_s[0] = FORGOTTEN_S + 1
    assert failed.next_delay_s("h", "a") == 0.1
    failed.next_delay_s("h", "a")
    failed.succeeded("h", "a")
    assert failed.next_delay_s("h", "a") == 0.1


async def test_an_address_with_many_failures_that_wait_is_busy(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(failures_module, "DELAYED_MAX", 2)
    failed = FailedLogins(lambda: 0.0)

    async def fail(host: str) -> None:
        with failed.attempt(host):
            await failed.wait(host, "a")

    waiting = [asyncio.create_task(fail("h")) for _ in range(2)]
    await asyncio.sleep(0)
    with pytest.raises(TooManyLogins):
        await fail("h")
    await fail("g")
    await asyncio.gather(*waiting)
    await fail("h")


@pytest.mark.parametrize(("mode", "allowed"), [("open", True), ("trial", True), ("on", False)])
def test_only_in_mode_on_are_permissions_needed(mode: Mode, allowed: bool) -> None:
    access = AccessControl(lambda: Security(mode=mode, acls=frozenset({READ})))
    assert access.may("User:a", "h", "read", "topic", "orders")
    assert access.may("User:a", "h", "write", "topic", "orders") is allowed
    assert access.is_on is not allowed


def test_a_decision_counts_until_the_metadata_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    decisions: list[Any] = []

    class Counting(access_module.Authorizer):
        def decide(self, *asked: Any) -> Any:
            decisions.append(asked)
            return super().decide(*asked)

    monkeypatch.setattr(access_module, "Authorizer", Counting)
    state = [Security(mode="on", acls=frozenset({READ}))]
    access = AccessControl(lambda: state[0])
    for _ in range(3):
        assert access.may("User:a", "h", "read", "topic", "orders")
    assert len(decisions) == 1
    state[0] = msgspec.structs.replace(state[0], acls=frozenset())
    assert not access.may("User:a", "h", "read", "topic", "orders")
    state[0] = msgspec.structs.replace(state[0], users={"a": user("secret", is_super=True)})
    assert access.may("User:a", "h", "read", "topic", "orders")
