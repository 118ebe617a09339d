"""Bugs in the checks of users and permissions."""

from typing import Any

from ottla.broker.network.sdk_handshake import SdkAcceptor
from ottla.broker.security.access import AccessControl
from ottla.broker.security.accounts import Accounts

from .base import Bug, put, together


def _remembers_for_ever(self: AccessControl, *asked: Any, real: Any = AccessControl.allows) -> bool:
    decided = vars(self).setdefault("decided_for_ever", {})  # the real cache is cleared by the next new question
    if asked not in decided:
        decided[asked] = real(self, *asked)
    return bool(decided[asked])


SECURITY: dict[str, Bug] = {
    "permission_is_remembered": Bug(
        put(AccessControl, "allows", _remembers_for_ever),
        "a decision counts until users or ACLs change",
        "Kafka's Authorizer.acls",
    ),
    "removed_user_stays": Bug(
        together(
            put(Accounts, "is_valid", lambda self, login: True),
            put(SdkAcceptor, "security_changed", lambda self: None),
        ),
        "a login ends when its user is removed",
        "Kafka, whose connections go on until they log in again",
    ),
}
