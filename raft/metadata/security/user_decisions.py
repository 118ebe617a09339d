"""Decisions about users. Messages are results and so part of the replicated state."""

import re

from ..decision import Decision, DecisionContext, refuse
from ..results import Done, UserRefusal, UsersAltered
from .commands import AlterUsers, RemoveUser, UserChange
from .events import SecurityEvent, TokensChanged, UsersChanged
from .state import Credential, Security, User

USERS_MAX = 10_000
RESERVED_NAMES = frozenset({"*", "ANONYMOUS"})
"""In ACLs these names stand for everybody, and for clients that have not logged in."""
_CONTROL = re.compile(r"[\x00-\x1f\x7f]")
_KEY_BYTES = {"SCRAM-SHA-256": 32, "SCRAM-SHA-512": 64}


class _Illegal(Exception):
    """A change to a user is refused, with the name of Kafka's error and a sentence."""

    def __init__(self, code: str, message: str) -> None:
        super().__init__(message)
        self.code = code


def alter_users(context: DecisionContext, body: AlterUsers) -> Decision:
    """Decide each change by itself. A user whose last credential is removed does not exist any more."""
    users = dict(context.image.security.users)
    changed: dict[str, User | None] = {}
    failed: list[UserRefusal] = []
    for change in body.changes:
        try:
            user = _altered(users.get(change.name), change, context.index, len(users))
        except _Illegal as illegal:
            failed.append(UserRefusal(change.name, illegal.code, str(illegal)))
            continue
        changed[change.name] = user
        users.pop(change.name, None)
        if user is not None:
            users[change.name] = user
    events: list[SecurityEvent] = [UsersChanged(changed)] if changed else []
    events += _without_tokens(context.image.security, {name for name, user in changed.items() if user is None})
    return Decision(events, UsersAltered(tuple(failed)))


def _altered(user: User | None, change: UserChange, index: int, count: int) -> User | None:
    """Return the user after a change, or None if no credential is left. Raises _Illegal."""
    if user is None and change.known:
        raise _Illegal("RESOURCE_NOT_FOUND", f"there is no user {change.name}")
    if user is not None and change.known is False:
        raise _Illegal("DUPLICATE_RESOURCE", f"there already is a user {change.name}")
    if user is None and change.credentials:
        _check_new(change.name, count)
    credentials = {each.mechanism: each for each in (() if user is None else user.credentials)}
    for mechanism in change.without:
        if credentials.pop(mechanism, None) is None:
            raise _Illegal("RESOURCE_NOT_FOUND", f"user {change.name} has no password for {mechanism}")
    for credential in change.credentials:
        _check_keys(credential)
        credentials[credential.mechanism] = credential
    if not credentials:
        if user is None:
            raise _Illegal("UNACCEPTABLE_CREDENTIAL", f"user {change.name} needs a password")
        return None
    is_super = change.is_super if change.is_super is not None else user is not None and user.is_super
    return User(index, is_super, tuple(credentials[mechanism] for mechanism in sorted(credentials)))


def _check_new(name: str, count: int) -> None:
    if name in RESERVED_NAMES or _CONTROL.search(name):
        raise _Illegal("UNACCEPTABLE_CREDENTIAL", f"{name!a} cannot be the name of a user")
    if count >= USERS_MAX:
        raise _Illegal("POLICY_VIOLATION", f"there already are {USERS_MAX} users, and more are not allowed")


def _check_keys(credential: Credential) -> None:
    size = _KEY_BYTES[credential.mechanism]
    if len(credential.stored_key) != size or len(credential.server_key) != size:
        raise _Illegal("UNACCEPTABLE_CREDENTIAL", f"the keys of {credential.mechanism} have {size} bytes")


def remove_user(context: DecisionContext, body: RemoveUser) -> Decision:
    """Remove a user with all tokens."""
    if body.name not in context.image.security.users:
        return refuse("RESOURCE_NOT_FOUND", f"there is no user {body.name}")
    tokens = _without_tokens(context.image.security, {body.name})
    return Decision([UsersChanged({body.name: None}), *tokens], Done())


def _without_tokens(security: Security, removed: set[str]) -> list[SecurityEvent]:
    """Return the event that removes all tokens of these users, if they have any."""
    theirs = sorted(digest for digest, token in security.tokens.items() if token.user in removed)
    return [TokensChanged(dict.fromkeys(theirs))] if theirs else []
