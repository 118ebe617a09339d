"""Decisions about users, ACLs, tokens, quotas and the security mode.

Error messages are stored in the results of commands, so they are part of the replicated state. They quote names with
ASCII escapes, because Python releases differ in which other characters they escape.
"""

import re
from collections.abc import Collection, Iterable, Mapping
from itertools import islice
from urllib.parse import quote, unquote

from msgspec.structs import replace

from ottla.protocol.config_rules import elements
from ottla.protocol.config_tables import RESERVED_USERS

from ..decision import Decision, DecisionContext, refuse
from ..feature_levels import REVOCATION_LEVEL
from ..image import (
    ALL_BROKERS,
    QUOTAS_MAX,
    AclEntry,
    Credential,
    MetadataImage,
    OldPassword,
    QuotaEntity,
    Security,
    Token,
    User,
    selected,
    validation_error,
)
from ..results import AclsDeleted, Done, QuotaRefusal, QuotasAltered, UserRefusal, UsersAltered
from .commands import (
    AT_ONCE,
    AddToken,
    AlterQuotas,
    AlterUsers,
    AlterUsers2,
    CreateAcls,
    DeleteAcls,
    RemoveTokens,
    RemoveUser,
    RemoveUser2,
    RotatePassword,
    SecurityCommand,
    SetMode,
    UserChange,
    UserChange2,
)
from .events import AclsChanged, ModeChanged, QuotasChanged, SecurityEvent, TokensChanged, UsersChanged

# --- ACLs -------------------------------------------------------------------------------------------------------------

ACLS_MAX = 10_000
CLUSTER = "kafka-cluster"
"""The only name of the cluster as a resource."""


def create_acls(context: DecisionContext, body: CreateAcls) -> Decision:
    """Add ACL entries. If one is invalid, or the total would exceed ACLS_MAX, none is added."""
    for entry in body.entries:
        if (reason := acl_entry_error(entry)) is not None:
            return refuse("INVALID_REQUEST", reason)
    acls = context.image.security.acls
    added = sorted({entry for entry in body.entries if entry not in acls})
    if len(acls) + len(added) > ACLS_MAX:
        return refuse("POLICY_VIOLATION", f"the ACLs have {len(acls)} entries, and at most {ACLS_MAX} are allowed")
    return Decision([AclsChanged(added=tuple(added))] if added else [], Done())


def acl_entry_error(entry: AclEntry) -> str | None:
    """Return why this entry cannot be added, or None."""
    kind, colon, name = entry.principal.partition(":")
    if not (kind and colon and name):
        return f"the principal {entry.principal!a} has no type: write it as User:NAME"
    if entry.resource_type == "cluster" and entry.name != CLUSTER:
        return f"the only name of the cluster is {CLUSTER}, not {entry.name!a}"
    return None


def delete_acls(context: DecisionContext, body: DeleteAcls) -> Decision:
    """Remove up to AT_ONCE of the ACL entries that match the filters.

    Entries that allow are removed before those that deny, so that a partial deletion grants no access.
    """
    acls = context.image.security.acls
    found = {entry for wanted in body.filters for entry in selected(acls, wanted)}
    ordered = sorted(found, key=lambda entry: (entry.permission, entry))
    removed = tuple(islice(ordered, AT_ONCE))
    return Decision([AclsChanged(removed=removed)] if removed else [], AclsDeleted(removed, len(found) > len(removed)))


# --- security mode ----------------------------------------------------------------------------------------------------


def set_mode(context: DecisionContext, body: SetMode) -> Decision:
    """Set the security mode. ``on`` and ``on-tls`` need a super user, or no user could manage the cluster."""
    security = context.image.security
    if body.mode in ("on", "on-tls") and not any(user.is_super for user in security.users.values()):
        return refuse("INVALID_REQUEST", "there is no super user, who could manage the cluster in mode on")
    return Decision([] if body.mode == security.mode else [ModeChanged(body.mode)], Done())


# --- quotas -----------------------------------------------------------------------------------------------------------


def alter_quotas(context: DecisionContext, body: AlterQuotas) -> Decision:
    """Apply each entity's quota change separately. A refusal of one does not affect the others."""
    quotas = dict(context.image.quotas)
    changed: dict[QuotaEntity, dict[str, float]] = {}
    failed: list[QuotaRefusal] = []
    for number, change in enumerate(body.changes):
        if (reason := validation_error(change)) is not None:
            failed.append(QuotaRefusal(number, "INVALID_REQUEST", reason))
            continue
        before = quotas.get(change.entity, {})
        merged = {**before, **change.limits}
        limits = {name: limit for name, limit in merged.items() if limit is not None}
        if limits and not before and len(quotas) >= QUOTAS_MAX:
            reason = f"there already are quotas for {QUOTAS_MAX} entities, and more are not allowed"
            failed.append(QuotaRefusal(number, "POLICY_VIOLATION", reason))
        elif limits != before:
            changed[change.entity] = quotas[change.entity] = limits
            if not limits:
                del quotas[change.entity]
    events = [QuotasChanged(tuple(sorted(changed.items(), key=lambda each: each[0])))] if changed else []
    return Decision(events, QuotasAltered(tuple(failed)))


# --- tokens -----------------------------------------------------------------------------------------------------------

TOKENS_MAX = 10_000


def add_token(context: DecisionContext, body: AddToken, now_ms: int) -> Decision:
    """Add a token, and remove expired ones. ``now_ms`` is the proposer's time, so that all nodes remove the same."""
    security = context.image.security
    if body.user not in security.users:
        return refuse("RESOURCE_NOT_FOUND", f"there is no user {body.user}")
    if body.expires_at_ms <= now_ms:
        return refuse("INVALID_REQUEST", "the token would have expired already")
    expired = sorted(digest for digest, token in security.tokens.items() if token.expires_at_ms <= now_ms)
    if body.digest not in security.tokens and len(security.tokens) - len(expired) >= TOKENS_MAX:
        return refuse("POLICY_VIOLATION", f"there already are {TOKENS_MAX} tokens, and more are not allowed")
    added = {body.digest: Token(body.user, body.expires_at_ms)}
    return Decision([TokensChanged({**dict.fromkeys(expired), **added})], Done())


def remove_tokens(context: DecisionContext, body: RemoveTokens) -> Decision:
    """Remove tokens. Unknown ones are no error."""
    known = [digest for digest in body.digests if digest in context.image.security.tokens]
    return Decision([TokensChanged(dict.fromkeys(known))] if known else [], Done())


# --- users ------------------------------------------------------------------------------------------------------------

USERS_MAX = 10_000
RESERVED_NAMES = frozenset({"*", "ANONYMOUS"})
"""In ACLs these names stand for everybody, and for clients that have not logged in."""
_CONTROL = re.compile(r"[\x00-\x1f\x7f]")
_HALF_RESET = "the old password of {} would stay valid for {}; set both mechanisms at once, or delete that one first"
_KEY_BYTES = {"SCRAM-SHA-256": 32, "SCRAM-SHA-512": 64}


class _Illegal(Exception):
    """A change to a user is refused. ``code`` is the name of Kafka's error."""

    def __init__(self, code: str, message: str) -> None:
        super().__init__(message)
        self.code = code


def alter_users(context: DecisionContext, body: AlterUsers, now_ms: int) -> Decision:
    """Add or change users, each independently of the others. Removing a user's last credential deletes the user."""
    users = dict(context.image.security.users)
    changed: dict[str, User | None] = {}
    failed: list[UserRefusal] = []
    reset: set[str] = set()
    reserved = _reserved(context.image)
    for change in body.changes:
        try:
            user = _altered(before := users.get(change.name), change, context.index, len(users))
            _refuse_reserved(change, reserved)
            if isinstance(change, UserChange2):
                _keep_super_user(users, change.name, user)
                # The index alone could be that of a user who was copied from another cluster.
                user = _identified(user, before, change, now_ms * 1000 + context.index % 1000)
                if before is not None and user is not None:
                    if (is_reset := _is_reset(before, change)) and (old := {*user.credentials} - {*change.credentials}):
                        raise _Illegal("UNACCEPTABLE_CREDENTIAL", _HALF_RESET.format(change.name, old.pop().mechanism))
                    if user.user_id != before.user_id or (is_reset and not change.keeps_tokens):
                        reset.add(change.name)
            elif user is not None and before is not None:  # from a node that has not applied the new level yet
                user = replace(user, user_id=before.user_id)
        except _Illegal as illegal:
            failed.append(UserRefusal(change.name, illegal.code, str(illegal)))
            continue
        changed[change.name] = user
        users.pop(change.name, None)
        if user is not None:
            users[change.name] = user
    events: list[SecurityEvent] = [UsersChanged(changed)] if changed else []
    removed = {name for name, user in changed.items() if user is None}
    events += _without_tokens(context.image.security, removed | reset)
    if isinstance(body, AlterUsers2):
        return Decision([*events, *_without_grants(context, removed)], UsersAltered(tuple(failed)))
    return Decision(events, UsersAltered(tuple(failed)))


def names_to_reserve(security: Security) -> str:
    """Return the value of RESERVED_USERS for a cluster that is being upgraded.

    Earlier releases kept the permissions of removed users. They cannot be deleted, because an identity provider or
    another CA may issue logins with these names. Later, they would look like permissions that were granted in advance.
    """
    return reserved_list(_permitted_without_user(security))


def reserved_list(names: Iterable[str]) -> str:
    """Format names as a value of RESERVED_USERS."""
    return ",".join(quote(name, safe="@") for name in sorted(names))


def names_with_old_permissions(image: MetadataImage) -> set[str]:
    """Return the names that a cluster must reserve if it gets the ACLs of ``image``."""
    return _reserved(image) if image.open_level >= REVOCATION_LEVEL else _permitted_without_user(image.security)


def _permitted_without_user(security: Security) -> set[str]:
    principals = {each.principal for each in security.acls if each.permission == "allow"}
    names = {each.removeprefix("User:") for each in principals if each.startswith("User:")}
    return names - security.users.keys() - RESERVED_NAMES


def _reserved(image: MetadataImage) -> set[str]:
    """Return the reserved names that still have permissions, and no user."""
    listed = elements(image.broker_configs.get(ALL_BROKERS, {}).get(RESERVED_USERS, ""))
    return _permitted_without_user(image.security).intersection(map(unquote, listed)) if listed else set()


def _refuse_reserved(change: UserChange, reserved: Collection[str]) -> None:
    is_copied = isinstance(change, UserChange2) and change.user_id is not None  # with the permissions of its source
    if change.name in reserved and not is_copied:
        raise _Illegal(
            "POLICY_VIOLATION",
            f"the name {change.name!a} has permissions from before an upgrade, perhaps those of a removed user. First "
            f"run: ottla acl revoke {change.name!a}. If the new user should have them, remove the name from the "
            f"cluster's setting {RESERVED_USERS} instead",
        )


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
    old = None if user is None or change.credentials or change.without else user.old
    kept = tuple(credentials[mechanism] for mechanism in sorted(credentials))
    return User(index, is_super, kept, old)


def _identified(user: User | None, before: User | None, change: UserChange2, unused_id: int) -> User | None:
    own_id = unused_id if before is None else before.user_id
    return user and replace(user, user_id=own_id if change.user_id is None else change.user_id)


def _is_reset(before: User, change: UserChange) -> bool:
    """Return whether the change replaces a password. Adding a second mechanism does not."""
    return any(new.mechanism == old.mechanism for new in change.credentials for old in before.credentials)


def _keep_super_user(users: Mapping[str, User], name: str, after: User | None) -> None:
    """Raise _Illegal if ``name`` is the only super user, and would not be one ``after`` a change."""
    is_demoted = name in users and users[name].is_super and (after is None or not after.is_super)
    if is_demoted and not any(user.is_super for other, user in users.items() if other != name):
        raise _Illegal("POLICY_VIOLATION", f"{name} is the only super user; add another one first")


def rotate_password(context: DecisionContext, body: RotatePassword) -> Decision:
    """Add a second password, or drop the older of two. Sessions whose password stays valid continue."""
    user = context.image.security.users.get(body.name)
    if user is None:
        return refuse("RESOURCE_NOT_FOUND", f"there is no user {body.name}")
    try:
        rotated = _rotated(user, body, context.index)
    except _Illegal as illegal:
        return refuse(illegal.code, str(illegal))
    return Decision([] if rotated == user else [UsersChanged({body.name: rotated})], Done())


def _rotated(user: User, body: RotatePassword, index: int) -> User:
    credentials = tuple(sorted(body.credentials, key=lambda each: each.mechanism))
    if not credentials:
        return replace(user, old=None)
    if credentials == user.credentials:
        return user
    if user.old is not None:
        raise _Illegal("INVALID_REQUEST", f"user {body.name} has two passwords already; drop the old one first")
    new, present = ([(c.mechanism, c.salt, c.iterations) for c in each] for each in (credentials, user.credentials))
    if new != present:
        raise _Illegal("UNACCEPTABLE_CREDENTIAL", f"the password of {body.name} has changed meanwhile; try again")
    for credential in credentials:
        _check_keys(credential)
    return replace(user, version=index, credentials=credentials, old=OldPassword(user.version, user.credentials))


def user_name_error(name: str) -> str | None:
    """Return why no user can have this name, or None."""
    return f"{name!a} cannot be the name of a user" if name in RESERVED_NAMES or _CONTROL.search(name) else None


def _check_new(name: str, count: int) -> None:
    if reason := user_name_error(name):
        raise _Illegal("UNACCEPTABLE_CREDENTIAL", reason)
    if count >= USERS_MAX:
        raise _Illegal("POLICY_VIOLATION", f"there already are {USERS_MAX} users, and more are not allowed")


def _check_keys(credential: Credential) -> None:
    size = _KEY_BYTES[credential.mechanism]
    if len(credential.stored_key) != size or len(credential.server_key) != size:
        raise _Illegal("UNACCEPTABLE_CREDENTIAL", f"the keys of {credential.mechanism} have {size} bytes")


def remove_user(context: DecisionContext, body: RemoveUser) -> Decision:
    """Remove a user and all of the user's tokens. Version 2 also removes what was granted to it."""
    security = context.image.security
    if body.name not in security.users:
        return refuse("RESOURCE_NOT_FOUND", f"there is no user {body.name}")
    events = [UsersChanged({body.name: None}), *_without_tokens(security, {body.name})]
    if not isinstance(body, RemoveUser2):
        return Decision([*events], Done())
    try:
        _keep_super_user(security.users, body.name, None)
    except _Illegal as illegal:
        return refuse(illegal.code, str(illegal))
    return Decision([*events, *_without_grants(context, {body.name})], Done())


def _without_grants(context: DecisionContext, removed: Collection[str]) -> list[AclsChanged | QuotasChanged]:
    """Remove the permissions and quotas of users. Denials stay, since another issuer's login may have the name."""
    if not removed:
        return []
    principals, events = {f"User:{name}" for name in removed}, list[AclsChanged | QuotasChanged]()
    acls = context.image.security.acls
    if entries := sorted(each for each in acls if each.principal in principals and each.permission == "allow"):
        events.append(AclsChanged(removed=tuple(entries)))
    if entities := sorted(each for each in context.image.quotas if dict(each).get("user") in removed):
        events.append(QuotasChanged(tuple((each, {}) for each in entities)))
    return events


def _without_tokens(security: Security, removed: set[str]) -> list[SecurityEvent]:
    theirs = sorted(digest for digest, token in security.tokens.items() if token.user in removed)
    return [TokensChanged(dict.fromkeys(theirs))] if theirs else []


# --- dispatch ---------------------------------------------------------------------------------------------------------


def decide_security(context: DecisionContext, body: SecurityCommand, now_ms: int) -> Decision:
    """Decide a command on users, ACLs, tokens, quotas or the security mode. ``now_ms`` is when it was proposed."""
    match body:
        case AlterUsers():
            return alter_users(context, body, now_ms)
        case RotatePassword():
            return rotate_password(context, body)
        case RemoveUser():
            return remove_user(context, body)
        case CreateAcls():
            return create_acls(context, body)
        case DeleteAcls():
            return delete_acls(context, body)
        case AddToken():
            return add_token(context, body, now_ms)
        case RemoveTokens():
            return remove_tokens(context, body)
        case SetMode():
            return set_mode(context, body)
        case AlterQuotas():
            return alter_quotas(context, body)
