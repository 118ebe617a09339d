"""`ottla user`: adds, changes, lists and removes users."""

import sys
from pathlib import Path
from shlex import quote
from typing import TYPE_CHECKING, Any

from ottla.client.errors import NotAuthorized, OttlaError, RequestFailed
from ottla.common.command_errors import NotFound, UsageProblem
from ottla.common.messages import counted, eprint
from ottla.common.text_files import NotText, read_text
from ottla.protocol.error_codes import ErrorCode

from ..options import ask, confirm
from ..output import Output, show_document, show_rows
from .acls import COLUMNS as ACL_COLUMNS, row_of
from .admin import with_admin

if TYPE_CHECKING:
    from ottla.client import AclEntry, Admin, UserDescription

COLUMNS = ("user", "super", "mechanisms")


def add(
    servers: str, name: str, password_file: Path | None, *, generate: bool, is_super: bool, exist_ok: bool = False
) -> None:
    """Add a user. Raises UsageProblem, OttlaError."""
    from ottla.client.administration.security_admin import names_without_user

    password = new_password(name, password_file, generate)
    what = "super user" if is_super else "user"

    async def add_user(admin: "Admin") -> bool:
        has_grants = name in await names_without_user(admin)
        await admin.add_user(name, password, is_super=is_super, check_length=True)
        return has_grants

    def report(has_grants: bool) -> None:
        report_change(f"Added {what} {name}.", password if generate else None)
        if has_grants:
            eprint(f"It gets the permissions that this name already had. To see them: ottla user show {quote(name)}")

    try:
        with_admin(servers, add_user, report)
    except RequestFailed as error:
        if not exist_ok or error.error is not ErrorCode.DUPLICATE_RESOURCE:
            raise
        if is_super:
            with_admin(servers, lambda admin: _require_super(admin, name), lambda _: None)
        eprint(f"The user {name} exists, and stays as it is, with its password.")


async def _require_super(admin: "Admin", name: str) -> None:
    if not any(user.name == name and user.is_super for user in await admin.list_users()):
        raise RequestFailed(ErrorCode.DUPLICATE_RESOURCE, f"the user {name} exists, but is no super user")


def change_password(
    servers: str,
    name: str,
    password_file: Path | None,
    *,
    generate: bool,
    secret_file: Path | None,
    old_password_file: Path | None = None,
    keep_old: bool = False,
    keep_tokens: bool = False,
) -> None:
    """Change a user's password, which needs a permission or the old password. Raises OttlaError."""
    if secret_file is not None and old_password_file is not None:
        raise UsageProblem("--secret-file and --old-password-file exclude each other")
    password = new_password(name, password_file, generate)

    async def change_user(admin: "Admin") -> None:
        if keep_old:
            await admin.add_password(name, password, check_length=True)
        else:
            await admin.change_user(name, password=password, check_length=True, keep_tokens=keep_tokens)

    def report(_: None) -> None:
        report_change(f"Changed the password of {name}.", password if generate else None)
        if keep_old:
            then = f"ottla user passwd {quote(name)} --drop-old"
            eprint(f"The old password and the tokens stay valid. When all programs have the new password: {then}")
        elif not keep_tokens:
            eprint(f"The tokens of {name} have ended, also those of ottla login.")

    def change(old: str | None) -> None:
        with_admin(servers, change_user, report, secret_file, login=None if old is None else (name, old))

    try:
        change(None if old_password_file is None else read_password(old_password_file))
    except NotAuthorized as error:
        if keep_old:
            error.hint = "A super user must give the second password, and end the first."
        if keep_old or error.facts.get("user") != name:
            raise
        if not sys.stdin.isatty():
            error.hint = "To change your own password, give the old one: --old-password-file FILE"
            raise
        change(ask(f"Old password of {name}", hide_input=True))


def drop_old_password(servers: str, name: str, secret_file: Path | None) -> None:
    """Invalidate the old password that ``change_password`` kept with ``keep_old``. Raises NotFound, OttlaError."""
    message = f"Only the newest password of {name} is valid now."
    with_admin(servers, lambda admin: admin.drop_old_password(name), lambda _: eprint(message), secret_file)


def report_change(message: str, generated: str | None) -> None:
    """Report a change, and print the password if the command has generated it."""
    if generated is not None:
        print(generated)
        message = f"{message} The password above is shown only now."
    eprint(message)


def new_password(name: str, file: Path | None, generate: bool) -> str:
    """Generate a password, read it from ``file``, or prompt for it. Raises OttlaError.

    There is no option for the password itself, because other users of the machine can see command lines.
    """
    if file is not None and generate:
        raise UsageProblem("--password-file and --generate exclude each other")
    if generate:
        from ottla.common.randomness import SystemRandomSource, new_id

        return new_id(SystemRandomSource())
    return _prompt_password(name) if file is None else read_password(file)


def read_password(file: Path) -> str:
    """Return the password in a file. Raises OttlaError."""
    try:
        lines = read_text(file.read_bytes()).splitlines()
    except OSError as error:
        raise NotFound(f"{file} cannot be read: {error.strerror}", hint="Name a file with the password.") from error
    except NotText as error:
        raise OttlaError(f"{file}: {error}", code="OTTLA-USAGE") from error
    if len(lines) != 1 or not lines[0]:
        raise UsageProblem(f"{file} must have one line with the password, not {counted(len(lines), 'line')}")
    return lines[0]


def _prompt_password(name: str) -> str:
    if not sys.stdin.isatty():
        raise UsageProblem("there is no terminal to ask for the password", hint="Use --password-file or --generate.")
    return ask(f"Password for {name}", hide_input=True, confirmation_prompt=True)


def list_users(servers: str, output: Output) -> None:
    """Print a row for each user."""
    with_admin(servers, lambda admin: admin.list_users(), lambda users: show_rows([*map(_row, users)], COLUMNS, output))


def show(servers: str, name: str, output: Output) -> None:
    """Print a user and the ACL entries that name it. Raises NotFound."""

    async def find(admin: "Admin") -> "tuple[UserDescription, tuple[AclEntry, ...]]":
        for user in await admin.list_users():
            if user.name == name:
                return user, await admin.list_acls(name)
        raise NotFound(f"there is no user {name}.", hint="List all users: ottla user ls")

    def show_user(found: "tuple[UserDescription, tuple[AclEntry, ...]]") -> None:
        user, entries = found
        rows = [row_of(entry) for entry in entries]
        if output is not Output.table:
            show_document({**_row(user), "acls": rows}, output)
            return
        show_rows([_row(user)], COLUMNS, output)
        if rows:
            print()
            show_rows(rows, ACL_COLUMNS, output)

    with_admin(servers, find, show_user)


def _row(user: "UserDescription") -> dict[str, Any]:
    return {"user": user.name, "super": user.is_super, "mechanisms": [mechanism for mechanism, _ in user.mechanisms]}


def remove(servers: str, name: str, *, yes: bool) -> None:
    """Remove a user. Raises NotFound."""
    confirm(f"Remove the user {name}, and end its permissions, tokens, certificates and connections?", yes)
    with_admin(servers, lambda admin: admin.remove_user(name), lambda _: eprint(f"Removed user {name}."))
