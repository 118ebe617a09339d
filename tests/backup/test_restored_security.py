"""`ottla backup restore`: which ACLs and quotas are added to a cluster that has users or topics."""

import pytest

from ottla.backup.restored_security import _acls_to_add, _quotas_to_add, _without_left_permissions
from ottla.raft.metadata.image import AclEntry, Security, User

ALL_READ = AclEntry("topic", "*", "literal", "User:*", "*", "read", "allow")
ANN_DENIED = AclEntry("topic", "pay", "literal", "User:ann", "*", "read", "deny")
ROLE_DENIED = AclEntry("topic", "pa", "prefixed", "Role:guest", "*", "write", "deny")
BOB_PAY = AclEntry("topic", "pay", "literal", "User:bob", "*", "all", "allow")
BOB_TEA = AclEntry("topic", "tea", "literal", "User:bob", "*", "write", "allow")
STORED = Security(acls=frozenset({ALL_READ, ANN_DENIED, ROLE_DENIED, BOB_PAY, BOB_TEA}))
ANN = {"ann": User(1, False, ())}


@pytest.mark.parametrize(
    ("present", "topics", "added", "named"),
    [
        (Security(), [], [ROLE_DENIED, ANN_DENIED, ALL_READ, BOB_PAY, BOB_TEA], []),
        (Security(), ["mine"], [ROLE_DENIED, ANN_DENIED, BOB_PAY, BOB_TEA], ["allow User:* read topic:*"]),
        (Security(), ["paper"], [ANN_DENIED, BOB_TEA], ["deny Role:guest write topic:pa*", "User:bob all topic:pay"]),
        (Security(users=ANN), [], [BOB_TEA], ["User:* read", "Role:guest write", "User:bob all topic:pay"]),
        (Security(users=ANN, acls=frozenset({ROLE_DENIED})), [], [BOB_PAY, BOB_TEA], ["User:* read"]),
    ],
)
def test_access_never_widens(present, topics, added, named, capsys) -> None:
    assert _acls_to_add(STORED, present, topics) == added
    messages = capsys.readouterr().err
    assert all(each in messages for each in named)
    assert bool(messages) == bool(named)


def test_the_default_quota_does_not_apply_to_existing_users(capsys) -> None:
    stored = {(("user", name),): {"producer_byte_rate": 1.0} for name in ("", "ann", "bob")}
    assert _quotas_to_add(stored, {}, {}) == _quotas_to_add(stored, {}, {"admin": User(1, True, ())}) == list(stored)
    assert _quotas_to_add(stored, {}, ANN) == [(("user", "bob"),)]
    assert "existing users: user *." in capsys.readouterr().err


def test_an_old_backup_gives_a_name_without_a_user_no_permissions(capsys) -> None:
    assert _without_left_permissions(STORED).acls == {ALL_READ, ANN_DENIED, ROLE_DENIED}
    assert "allow User:bob all topic:pay" in capsys.readouterr().err
    with_bob = Security(users={"bob": User(1, False, ())}, acls=STORED.acls)
    assert _without_left_permissions(with_bob) == with_bob
