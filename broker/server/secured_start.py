"""Founds a cluster in security mode ``on``, if one of its founders has the setting ``admin.password.file``.

The founders agree on the mode while they form the cluster, and every member stores it in its identity. The metadata of
such a cluster begin in mode ``on`` with TLS and without users. So the cluster is never in mode ``open``, whichever node
is first and whenever one restarts. A founder with the password adds the super user before it registers.

The setting has no effect on an existing cluster. Generated installations always have it, also on nodes with a new disk
that join an open cluster. So a missing password is an error only once it is certain that the node is a founder.
"""

from pathlib import Path

import msgspec
import structlog

from ottla.common.errors import ConfigError, OttlaError
from ottla.common.randomness import RandomSource
from ottla.common.scheduling import RunBlocking
from ottla.common.text_files import NotText, read_text
from ottla.log.environment.storage import Storage
from ottla.protocol.addresses import Address
from ottla.protocol.security.scram import MECHANISMS, SALT_BYTES, credential_for
from ottla.raft.membership.identity import DirectoryIdentity, LockedDirectory
from ottla.raft.metadata.image import NO_SECURITY, Credential, Security
from ottla.raft.metadata.results import UsersAltered
from ottla.raft.metadata.security.commands import ADMIN, AlterUsers, UserChange

from ..security.plain import matches
from ..security.remembered_mode import RememberedMode
from ..settings import Settings, is_loopback
from ..tls.contexts import CA_SECRET_BYTES_MIN
from .components import Components
from .startup import FILE_NAME as RUN_FILE, NodeStopped, check_secrets_are_hidden

log = structlog.get_logger(__name__)

CREATE_HINT = "Create one: (umask 077; head -c 18 /dev/urandom | base64 > admin.password)"


class SecuredStart:
    """The startup steps for founding a cluster in security mode ``on``. Call the methods in the order of the class."""

    def __init__(
        self, settings: Settings, directory: LockedDirectory, secret: bytes | None, mode: RememberedMode
    ) -> None:
        self._settings = settings
        self._directory = directory
        self._mode = mode
        self._is_first_run = not directory.storage.exists(directory.path / RUN_FILE)
        self._password: str | None = None
        self._problem: OttlaError | None = None
        self.is_wanted = settings.admin_password_file is not None
        if self.is_wanted and self._is_first_run:
            try:
                _check_secret(settings, secret or b"")
                self._password = _read_password(settings, directory.storage)
            except OttlaError as error:
                self._problem = error
                log.warning("security.cannot_found", problem=str(error), hint="The node can only join a cluster.")
        if self._is_founding or (self.is_wanted and directory.identity.state == "forming"):
            mode.presumed = "on-tls"

    @property
    def _is_founding(self) -> bool:
        identity = self._directory.identity
        return self._is_first_run and identity.founded_secured and identity.is_voter

    def check_founder(self, is_secured: bool) -> None:
        """Raise OttlaError if the secret or the admin password is unfit, or the cluster would be open unasked."""
        if self._problem is not None:
            raise self._problem
        if not is_secured and (listeners := unprotected_listeners(self._settings, NO_SECURITY)):
            raise ConfigError(
                f"this node would found an open cluster, in which every client that reaches {listeners[0]} may do "
                "everything.",
                code="OTTLA-INSECURE",
                hint=f"Add --admin-password-file FILE. {CREATE_HINT}. If it is meant to be open, add --insecure.",
            )

    async def formed(self, run_blocking: RunBlocking, *, requires_login: bool) -> None:
        """Store the security mode of the cluster that this node has formed or joined. Raises OttlaError."""
        if self._is_founding:
            self.check_founder(is_secured=True)
        if self._is_first_run and (self._is_founding or requires_login):
            self._mode.presumed = "on-tls" if self._is_founding else "on"
            await run_blocking(self._mode.follow)
        else:
            self._mode.presumed = None

    async def add_admin(self, components: Components, rng: RandomSource, run_blocking: RunBlocking) -> None:
        """Create a new cluster's super user, or log that ``admin.password.file`` has no effect. Raises NodeStopped."""
        if not self.is_wanted:
            return
        security, password = components.machine.image.security, self._password
        if password is None or not self._is_founding:
            _log_no_effect(security, self._directory.identity)
            return
        if not security.users:
            salts = [rng.token_bytes(SALT_BYTES) for _ in MECHANISMS]
            credentials = await run_blocking(lambda: _credentials(password, salts))
            result, index = await components.channel.register(
                AlterUsers((UserChange(ADMIN, known=False, is_super=True, credentials=credentials),))
            )
            if not isinstance(result, UsersAltered):
                raise NodeStopped(f"the quorum refused the user {ADMIN}: {result}", code="OTTLA-REGISTRATION-REFUSED")
            await components.wait_applied(index)
        admin = components.machine.image.security.users.get(ADMIN)
        if admin is not None and await run_blocking(lambda: matches(admin.credentials[0], password.encode())):
            log.info("security.founded", mode="on", user=ADMIN)
        else:
            hint = f"Another founder was first, and {ADMIN} has the password in its file."
            log.warning("security.admin_password_differs", file=self._settings.admin_password_file, hint=hint)


def _log_no_effect(security: Security, identity: DirectoryIdentity) -> None:
    mode = security.shown_mode
    if security.is_on:
        hint = f"admin.password.file only founds a cluster. To change the password: ottla user passwd {ADMIN}"
        log.info("security.admin_password_unused", mode=mode, hint=hint)
    else:
        hint = "admin.password.file only founds a cluster. This one still serves everybody. To secure it: ottla secure"
        log.warning("security.admin_password_unused", mode=mode, cluster=identity.cluster_id, hint=hint)


def _check_secret(settings: Settings, secret: bytes) -> None:
    check_secrets_are_hidden(settings, is_on=True)
    if settings.tls_cert is None and len(secret) < CA_SECRET_BYTES_MIN:
        raise ConfigError(
            f"secret.file {settings.secret_file} has {len(secret)} bytes; TLS needs {CA_SECRET_BYTES_MIN}.",
            code="OTTLA-SECRET-TOO-SHORT",
            hint="Create one: head -c 32 /dev/urandom | base64 > cluster.key",
        )


def _read_password(settings: Settings, storage: Storage) -> str:
    name = f"admin.password.file {settings.admin_password_file}"
    try:
        lines = read_text(storage.read_bytes(Path(settings.admin_password_file or ""))).splitlines()
    except OSError as error:
        raise ConfigError(f"{name}: {error.strerror}.", hint=CREATE_HINT) from error
    except NotText as error:
        raise ConfigError(f"{name}: {error}.", hint=CREATE_HINT) from error
    if not any(lines):
        raise ConfigError(f"{name} is missing or empty.", hint=CREATE_HINT)
    if len(lines) != 1 or len(lines[0]) < settings.password_length_min:
        wanted = f"one line of at least {settings.password_length_min} characters"
        raise ConfigError(f"{name} must have {wanted}.", hint=CREATE_HINT)
    return lines[0]


def _credentials(password: str, salts: list[bytes]) -> tuple[Credential, ...]:
    derived = (credential_for(mechanism, password, salt) for mechanism, salt in zip(MECHANISMS, salts, strict=True))
    return tuple(Credential(*msgspec.structs.astuple(each)) for each in derived)


def is_as_founded(security: Security) -> bool:
    """Whether security is still as a secured start left it: TLS required, no ACLs or tokens, no user but admin."""
    return security.needs_tls and security.users.keys() <= {ADMIN} and not security.acls and not security.tokens


def unprotected_listeners(settings: Settings, security: Security) -> tuple[str, ...]:
    """Return the non-loopback addresses that accept clients without a login. Empty if ``insecure`` is set."""
    if security.is_on or settings.insecure:
        return ()
    return tuple(str(Address(*address)) for address in settings.listening.values() if not is_loopback(address[0]))
