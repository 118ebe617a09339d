"""Gives each command that connects to a cluster the options for logins (such as --user) and for TLS (such as --ca).

They have the effect of the environment variables that the SDK reads.
"""

import functools
import inspect
import os
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated, Any, get_args

import typer

from ottla.client.errors import ConfigError
from ottla.common.command_errors import UsageProblem

from .target import acting_on

OPTIONS: Mapping[str, tuple[str, Any]] = {
    "login_user": (
        "OTTLA_USER",
        Annotated[str | None, typer.Option("--user", metavar="NAME", description="Log in as this user.")],
    ),
    "login_password_file": (
        "OTTLA_PASSWORD_FILE",
        Annotated[
            Path | None, typer.Option("--password-file", metavar="FILE", description="File with the user's password.")
        ],
    ),
    "login_token_file": (
        "OTTLA_TOKEN_FILE",
        Annotated[
            Path | None, typer.Option("--token-file", metavar="FILE", description="Log in with the token in this file.")
        ],
    ),
    "login_ca": (
        "OTTLA_CA",
        Annotated[
            str | None,
            typer.Option(
                "--ca", metavar="FILE", description="Use TLS. The file has the certificate of the cluster's CA."
            ),
        ],
    ),
    "login_cert": (
        "OTTLA_CERT",
        Annotated[Path | None, typer.Option("--cert", metavar="FILE", description="File with a client certificate.")],
    ),
    "login_cert_key": (
        "OTTLA_CERT_KEY",
        Annotated[
            Path | None,
            typer.Option("--cert-key", metavar="FILE", description="File with its key, if it is in another one."),
        ],
    ),
}
"""By parameter name: the environment variable with the same meaning, and the annotation for typer."""
TOKEN_FILE, USER, PASSWORD_FILE = "OTTLA_TOKEN_FILE", "OTTLA_USER", "OTTLA_PASSWORD_FILE"


def add_login_options(app: typer.Typer) -> None:
    """Add the login options to every command that has --servers, including subcommands."""
    for command in app.registered_commands:
        if command.callback is not None and "servers" in inspect.signature(command.callback).parameters:
            command.callback = _with_login(command.callback)
    own = app.registered_callback
    if own is not None and own.callback is not None and "servers" in inspect.signature(own.callback).parameters:
        own.callback = _with_login(own.callback)
    for group in app.registered_groups:
        if group.typer_instance is not None:
            add_login_options(group.typer_instance)


def _with_login(command: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a command so that it accepts the login options, and runs with them set as environment variables."""
    signature = inspect.signature(command)
    own = {text for parameter in signature.parameters.values() for text in _options_of(parameter.annotation)}
    added = {name: variable for name, (variable, _) in OPTIONS.items()}
    if own & {"--password-file", "--user"}:  # they are for the user that the command changes
        added = {name: variable for name, variable in added.items() if variable not in (USER, PASSWORD_FILE)}

    @functools.wraps(command)
    def run(**given: Any) -> Any:
        options = {variable: given.pop(name, None) for name, variable in added.items()}
        chosen = {variable for variable, value in options.items() if value is not None}
        with _in_environment(options), acting_on(given["servers"]):
            if PASSWORD_FILE in chosen and not os.environ.get(USER):
                raise UsageProblem("--password-file has no user", hint="Name the user, too: --user NAME")
            try:
                return command(**given)
            except ConfigError as error:
                _name_options(
                    error, {variable for variable in added.values() if variable in chosen or variable not in os.environ}
                )
                raise

    parameters = [
        *signature.parameters.values(),
        *(
            inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, default=None, annotation=OPTIONS[name][1])
            for name in added
        ),
    ]
    run.__signature__ = signature.replace(parameters=parameters)  # type: ignore[attr-defined]
    run.__annotations__ = {parameter.name: parameter.annotation for parameter in parameters}
    return run


def _name_options(error: ConfigError, variables: Iterable[str]) -> None:
    """Reword an error to name command-line options instead of these variables, such as --ca for OTTLA_CA."""
    for variable in sorted(variables, key=len, reverse=True):  # OTTLA_CERT_KEY before OTTLA_CERT
        option = "--" + variable.removeprefix("OTTLA_").lower().replace("_", "-")
        error.args = tuple(str(each).replace(variable, option) for each in error.args)
        error.hint = error.hint and error.hint.replace(variable, option)


def _options_of(annotation: Any) -> Iterator[str]:
    """Yield the flags, such as ``--user``, in a parameter's annotation. Typer stores the first one as ``default``."""
    for part in get_args(annotation)[1:]:
        yield from (str(getattr(part, "default", "")), *(getattr(part, "param_decls", None) or ()))


@contextmanager
def _in_environment(chosen: Mapping[str, object]) -> Iterator[None]:
    """Set the environment variables in ``chosen`` during the block. Values of None are skipped.

    A token file without a user also unsets OTTLA_USER, so that the token is used.
    """
    before = {variable: os.environ.get(variable) for variable, _ in OPTIONS.values()}
    if chosen.get(TOKEN_FILE) is not None and chosen.get(USER) is None:
        os.environ.pop(USER, None)
    os.environ.update({variable: str(value) for variable, value in chosen.items() if value is not None})
    try:
        yield
    finally:
        for variable, value in before.items():
            if value is None:
                os.environ.pop(variable, None)
            else:
                os.environ[variable] = value
