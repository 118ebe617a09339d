"""`ottla dev --secure`: a development cluster in mode on, with a super user and a CA."""

import os
import shutil
from pathlib import Path
from shlex import quote

from ottla.log.environment.chance import SystemRandomSource, new_id

from .dev_state import DevState

SECRET, PASSWORD, CA = "cluster.key", "admin.password", "ca.pem"
FILES = (SECRET, PASSWORD, CA)
ADMIN = "admin"


def write_secret(directory: Path) -> None:
    """Make the cluster's secret, unless there is one."""
    if not (directory / SECRET).exists():
        _write(directory / SECRET, SystemRandomSource().token_bytes(32).hex())


def _write(path: Path, text: str) -> None:
    """Write a file that only its owner can read."""
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "w") as file:
        file.write(text + "\n")


def secure_cluster(directory: Path, state: DevState) -> None:
    """Make the super user and set mode on, unless that was done before. Then log in for the rest of this process."""
    if not (directory / PASSWORD).exists():
        password = new_id(SystemRandomSource())
        _set_up(directory, state, password)
        _write(directory / PASSWORD, password)
        shutil.copyfile(directory / "n1" / "tls" / CA, directory / CA)
    os.environ.update({"OTTLA_USER": ADMIN, "OTTLA_PASSWORD_FILE": str(directory / PASSWORD)})


def _set_up(directory: Path, state: DevState, password: str) -> None:
    """Log in with the cluster's secret, which is possible in every mode."""
    from ottla.client import sync
    from ottla.protocol.security.scram import SECRET_OWNER, password_of_secret

    owner = password_of_secret((directory / SECRET).read_bytes())
    with sync.connect([node.address for node in state.nodes], user=SECRET_OWNER, password=owner) as client:
        if ADMIN in [user.name for user in client.admin.list_users()]:
            client.admin.change_user(ADMIN, password=password, is_super=True)
        else:
            client.admin.add_user(ADMIN, password, is_super=True)
        client.admin.set_security_mode("on")


def login_options(directory: Path) -> str:
    """Return the options with which a command logs in."""
    return f" --user {ADMIN} --password-file {quote(str(directory / PASSWORD))}"
