"""The section ``[users]`` of a manifest. A password is read only to add its user: nodes cannot compare it."""

import os
from collections.abc import Collection, Mapping
from contextlib import suppress
from functools import partial
from typing import NamedTuple
from urllib.parse import quote

from ottla.client.administration.permissions import check_permission
from ottla.client.administration.requests import on_live_brokers
from ottla.client.administration.security_admin import describe_unknown_user
from ottla.client.client import Client
from ottla.client.consume.options import check_name
from ottla.client.errors import ConfigError, NotAuthorized
from ottla.common.command_errors import UsageProblem
from ottla.common.messages import eprint, visible
from ottla.protocol.security.requests import CLUSTER, USER_NAME_MAX, AclEntry
from ottla.raft.metadata.security.decisions import user_name_error

from ..security.users import read_password
from .document import Table, Tables
from .plan import Plan, difference


class User(NamedTuple):
    """A declared user, with the file or the environment variable that has its first password."""

    table: Table
    is_super: bool
    file: str | None
    variable: str | None


def read(table: Table) -> User:
    """Read a user's table."""
    table.allow_only(("super", "password_file", "password_env"))
    check_name("the name of the user", table.name, USER_NAME_MAX)
    if reason := user_name_error(table.name):
        raise UsageProblem(reason)
    user = User(table, bool(table.get("super", bool)), table.get("password_file", str), table.get("password_env", str))
    if bool(user.file) == bool(user.variable):
        raise UsageProblem("a user needs either password_file or password_env")
    return user


async def export(client: Client, prefixes: tuple[str, ...]) -> Tables:
    """Return the tables of users. Their password files are not written."""
    return [
        (("users", it.name), {"super": it.is_super or None, "password_file": f"{quote(it.name, safe='@')}.password"})
        for it in await client.admin.list_users()
        if it.name.startswith(prefixes)
    ]


def _password(user: User, length_min: int) -> str:
    if user.file:
        password = read_password(user.table.manifest.path.parent / user.file)
    elif not (password := os.environ.get(user.variable or "", "").rstrip("\r\n")):
        raise ConfigError(f"the environment variable {user.variable} is not set")
    if len(password) < length_min:
        raise ConfigError(f"a new password needs at least {length_min} characters (password.length.min)")
    return password


async def _length_min(client: Client) -> int:
    with suppress(NotAuthorized):
        configs = (await on_live_brokers(client.cluster, client.admin.broker_config)).values()
        return max((int(it.value) for each in configs for it in each if it.name == "password.length.min"), default=1)
    return 1


def _check_grants(grants: Mapping[AclEntry, Table], removed: Collection[str], staying: Collection[str]) -> None:
    """Refuse permissions for the users that are removed. The next run would grant them again, to any later user."""
    principals = {f"User:{name}" for name in removed}
    found = {entry.principal: table for entry, table in grants.items() if entry.permission == "allow"}
    for principal in sorted(found.keys() & principals):
        problem = f"the user {principal.removeprefix('User:')} is removed, but the file still grants it permissions"
        found[principal].refuse(ConfigError(problem, hint="Remove them from the file, too."))
    named = {each.removeprefix("User:") for each in found if each.startswith("User:")}
    for name in sorted(named - {*removed, *staying, "*", "ANONYMOUS"}):
        eprint(visible(f"Warning: {describe_unknown_user(name)}"))


async def plan(plan: Plan, declared: Mapping[str, User], grants: Mapping[AclEntry, Table]) -> None:
    """Add the changes of users. Super users are demoted or removed last, since one of them may be the caller."""
    admin = plan.client.admin
    before = {each.name: each.is_super for each in await admin.list_users()}
    after = {name: is_super for name, is_super in before.items() if not name.startswith(plan.prefixes)}
    after |= {name: user.is_super for name, user in declared.items()}
    _check_grants(grants, before.keys() - after.keys(), after.keys())
    if before == after:
        return
    length_min = await _length_min(plan.client)
    for name in sorted(before | after, key=lambda name: (before.get(name, False), name)):
        if name not in after:
            plan.add(plan.root, f"- user {name}", partial(admin.remove_user, name))
        elif name not in before:
            user, password = declared[name], ""
            with user.table.checking("password_file" if user.file else "password_env"):
                password = _password(user, length_min)
            add = partial(admin.add_user, name, password, is_super=user.is_super, check_length=True)
            plan.add(user.table, f"+ user {name}: {'super=true' * user.is_super}", add)
        elif before[name] != after[name]:
            text = f"~ user {name}: {difference({'super': before[name]}, {'super': after[name]})}"
            plan.add(declared[name].table, text, partial(admin.change_user, name, is_super=after[name]))
    await check_permission(plan.client.cluster, "alter", "cluster", CLUSTER)
    if any(before.values()) and not any(after.values()):
        raise ConfigError("no super user would remain", hint="Give one of them super = true.")
