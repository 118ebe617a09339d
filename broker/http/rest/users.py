"""Users and tokens. Passwords never come back, and a new token comes only once."""

from datetime import UTC, datetime

from ottla.client.administration.security_admin import id_of_token
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.errors import OttlaError
from ottla.raft.metadata.security.acl_decisions import CLUSTER

from ...security.access import is_private
from ..logins.entrance import TLS_REQUIRED, current_caller
from .access_answers import NewSecret, NewToken, NewUser, TokenList, TokenRow, UserChanges, UserList, UserRow
from .answers import Done
from .clusters import NoQuery
from .door import RestContext
from .lists import PartQuery, part_of


async def list_users(door: RestContext, query: PartQuery) -> UserList:
    """List the users that can log in."""
    rows = [
        UserRow(user=user.name, is_super=user.is_super, mechanisms=[mechanism for mechanism, _ in user.mechanisms])
        for user in await (await door.admin()).list_users()
    ]
    return UserList(*part_of(rows, query, lambda row: row.user, ("user",)))


async def add_user(door: RestContext, query: NoQuery, body: NewUser) -> Done:
    """Add a user."""
    _check_nobody_reads_this()
    await (await door.admin()).add_user(body.user, body.password, is_super=body.is_super, check_length=True)
    return Done(True)


async def change_user(door: RestContext, query: NoQuery, body: UserChanges, *, user: str) -> Done:
    """Change a user's password, or whether it is a super user."""
    if body.password is None and body.is_super is None:
        raise ValueError("name a password, or whether the user is a super user")
    if body.password is not None:
        _check_nobody_reads_this()
        _check_old_password(user)
    await (await door.admin()).change_user(user, password=body.password, is_super=body.is_super, check_length=True)
    return Done(True)


async def remove_user(door: RestContext, query: NoQuery, *, user: str) -> Done:
    """Remove a user. The ACL entries for this name remain."""
    await (await door.admin()).remove_user(user)
    return Done(True)


async def list_tokens(door: RestContext, query: PartQuery) -> TokenList:
    """List the tokens with which programs log in."""
    rows = [
        TokenRow(
            token=token.token_id,
            user=token.user,
            expires=datetime.fromtimestamp(token.expires_at_ms / 1000, UTC).strftime("%Y-%m-%dT%H:%M:%SZ"),
        )
        for token in await (await door.admin()).list_tokens()
    ]
    return TokenList(*part_of(rows, query, lambda row: f"{row.user} {row.token}", ("user", "expires")))


async def add_token(door: RestContext, query: NoQuery, body: NewToken) -> NewSecret:
    """Make a token, and return it. Nobody can find it out later."""
    _check_nobody_reads_this()
    secret = await (await door.admin()).add_token(body.user, expires_s=body.expires_s)
    return NewSecret(secret, id_of_token(secret))


async def remove_token(door: RestContext, query: NoQuery, *, token: str) -> Done:
    """Remove the token with this id."""
    await (await door.admin()).remove_token(token)
    return Done(True)


def _check_old_password(user: str) -> None:
    """Raise OttlaError if users change their own password without the old one. Other nodes cannot check this."""
    caller = current_caller()
    if caller.principal != f"User:{user}" or (caller.login is not None and caller.login.by_password):
        return
    if not caller.is_permitted("alter", "cluster", CLUSTER):
        raise OttlaError(
            "to change your own password, log in with the old one.",
            code=ErrorCode.CLUSTER_AUTHORIZATION_FAILED.stable_code,
            hint="Send it in place of the token: curl -u USER",
        )


def _check_nobody_reads_this() -> None:
    """Raise OttlaError if others could read the password or token in this request on its way."""
    caller = current_caller()
    if not is_private(caller.host, has_tls=caller.has_tls):
        raise OttlaError(
            "passwords and new tokens cross the network only with TLS.",
            code=TLS_REQUIRED,
            hint="Use https, or the commands: ottla user add, ottla user passwd, ottla token add",
        )
