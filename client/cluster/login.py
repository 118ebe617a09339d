"""Client authentication, with a token or with a password by SCRAM (RFC 5802), and the file of saved logins.

A password login takes two requests to a node, and returns a short-lived token. The password is never sent.
"""

import asyncio
import hashlib
import hmac
import inspect
import math
import os
from base64 import b64decode, b64encode
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

import aiohttp
import msgspec

from ottla.common.durable_files import make_directory, replace_file
from ottla.common.randomness import RandomSource
from ottla.common.reasons import ErrorInfo, Reason, reason_of
from ottla.common.text_files import NotText, read_text
from ottla.protocol.addresses import Address
from ottla.protocol.error_info import info_in_problem
from ottla.protocol.metadata import MetadataResponse
from ottla.protocol.security.refusals import CERTIFICATE_HINT

from ..errors import AuthenticationFailed, ConfigError, OttlaError
from .distance import MeasuringConnector
from .tls import tls_failure

LOGIN_PATH = "/v1/login"
LOGIN_S = 10.0
"""The timeout of a login request. It is long because a node delays its response to a wrong password."""
RENEWED_S = 300.0
"""After this time, a client with a password gets another token, before the old one expires."""
NONCE_BYTES = 18
HASH = "sha256"
ITERATIONS_MAX = 1_000_000


TokenFunction = Callable[[], str | Awaitable[str]]
"""Returns a token that is valid now."""


class Credentials(NamedTuple):
    """A user name and password, a token, or a function that returns a token. ``repr`` hides the secrets."""

    user: str = ""
    password: str = ""
    token: str = ""
    new_token: TokenFunction | None = None  # called for each connection
    new_password: Callable[[], str | None] | None = None  # called for each login; it may block, or raise ConfigError

    def __repr__(self) -> str:
        return f"Credentials({self.user!r}, [hidden])"


def credentials_of(
    user: str | None,
    password: str | None,
    token: str | TokenFunction | None,
    environment: Mapping[str, str] = os.environ,
) -> Credentials | None:
    """Return the credentials in these arguments, or else in the environment, or None. Raises ConfigError."""
    new_password = None
    if user is None and password is None and token is None:
        user = environment.get("OTTLA_USER") or None
        token = None if user else _token_in_file(environment)
        password = _read(environment, "OTTLA_PASSWORD_FILE") if user else None
        if user and not password:
            raise ConfigError(f"the password of {user} is missing.", hint="Name a file with it: OTTLA_PASSWORD_FILE")
        new_password = _password_in_file(environment)
    if token is not None:
        if user is not None or password is not None:
            raise ConfigError("a token replaces user and password.", hint="Give either a token, or both others.")
        return Credentials(token=_checked(token)) if isinstance(token, str) else Credentials(new_token=token)
    if user is None and password is None:
        return None
    if not user or not password:
        raise ConfigError("user and password belong together.", hint="Give both.")
    return Credentials(user, password, new_password=new_password)


def _checked(token: object) -> str:
    if not isinstance(token, str) or not token.isascii() or not token.isprintable() or not token or " " in token:
        raise ConfigError("the token is empty, or has characters that no token has.")
    return token


def _token_in_file(environment: Mapping[str, str]) -> TokenFunction | None:
    variables = dict(environment)
    if (token := _read(variables, "OTTLA_TOKEN_FILE")) is None:
        return None
    _checked(token)
    return lambda: _read(variables, "OTTLA_TOKEN_FILE") or ""


def _password_in_file(environment: Mapping[str, str]) -> Callable[[], str | None] | None:
    """Return a function that rereads OTTLA_PASSWORD_FILE, or None unless that is a regular file.

    A pipe, for example, can be read only once.
    """
    name = environment.get("OTTLA_PASSWORD_FILE", "")
    if not os.path.isfile(name):
        return None
    variables = {"OTTLA_PASSWORD_FILE": os.path.abspath(name)}  # the working directory may change
    return lambda: _read(variables, "OTTLA_PASSWORD_FILE")


def _read(environment: Mapping[str, str], variable: str) -> str | None:
    """Return the only line of the file named by an environment variable, or None if unset. Raises ConfigError."""
    name = environment.get(variable)
    if not name:
        return None
    try:
        lines = read_text(Path(name).read_bytes()).splitlines()
    except OSError as error:
        raise ConfigError(f"{variable}: {name} cannot be read: {error.strerror}.") from error
    except NotText as error:
        raise ConfigError(f"{variable}: {name}: {error}.") from error
    if len(lines) != 1 or not lines[0]:
        raise ConfigError(f"{variable}: {name} must have one line, not {len(lines)}.")
    return lines[0]


class LoginTimeout(OttlaError):
    """A retriable login failure: the node gave no usable response, or the user's token function failed."""

    code = "OTTLA-CONNECTION-LOST"
    retriable = True


class Login:
    """Logs one client in. The token of a password login is reused for RENEWED_S, or until a node refuses it."""

    def __init__(self, credentials: Credentials, scheme: str = "http") -> None:
        self._credentials = credentials
        self._scheme = scheme
        self._token = credentials.token
        self._renewed_at_s = math.inf
        self._turn = asyncio.Lock()
        # Gets the brokers with which a distant node confirms a login.
        self.on_metadata: Callable[[MetadataResponse], None] = lambda metadata: None

    def sibling(self, *, with_token: bool = False) -> "Login":
        """Return an independent login with the same credentials."""
        login = Login(self._credentials, self._scheme)
        if with_token:
            login._token, login._renewed_at_s = self._token, self._renewed_at_s
        return login

    @property
    def credentials(self) -> Credentials:
        return self._credentials

    @property
    def needs_handshake(self) -> bool:
        """Whether the next token takes a login with a password."""
        return not self._token and self._credentials.new_token is None

    async def token(self, session: aiohttp.ClientSession, address: Address, rng: RandomSource) -> str:
        """Return a token, logging in at ``address`` if necessary. Raises AuthenticationFailed or LoginTimeout."""
        async with self._turn:
            now_s = asyncio.get_running_loop().time()
            if self._credentials.new_token is not None:
                return await _called(self._credentials.new_token)
            if not self._token or now_s >= self._renewed_at_s:
                self._token = await self._log_in(_Node(session, self._scheme, address, self.on_metadata), rng)
                self._renewed_at_s = now_s + RENEWED_S
            return self._token

    async def _log_in(self, node: "_Node", rng: RandomSource) -> str:
        """Log in with the password file's current content, and if that fails with the old password. Returns a token.

        During a rotation, the file may be updated before the user's password is.
        """
        known = self._credentials
        newest = None
        if known.new_password is not None:
            with suppress(ConfigError):  # the file may be half written
                newest = await asyncio.to_thread(known.new_password)
        if newest and newest != known.password:
            with suppress(AuthenticationFailed):
                token = await _log_in(node, rng, known._replace(password=newest))
                self._credentials = known._replace(password=newest)
                return token
        return await _log_in(node, rng, known)

    def forget(self, token: str) -> bool:
        """Discard a token that a node refused. Returns whether a password login can obtain a new one."""
        if self._credentials.token or self._credentials.new_token is not None:
            return False
        if self._token == token:
            self._token = ""
        return True


async def _called(function: TokenFunction) -> str:
    """Get a token from the user's function, in a thread since it may block.

    Any failure raises the retriable LoginTimeout, so that the function is called again later.
    """
    try:
        token = await asyncio.to_thread(function)
        return _checked(await token if inspect.isawaitable(token) else token)
    except Exception as error:
        raise LoginTimeout(f"there is no token: {type(error).__name__}: {str(error).rstrip('.')}.") from error


def login_hint(info: ErrorInfo | None, otherwise: str) -> str:
    """Return the hint for a login that a node has refused for this reason."""
    return CERTIFICATE_HINT if reason_of(info) is Reason.CERTIFICATE_REQUIRED else otherwise


def cause_of(error: BaseException) -> BaseException:
    """Return the certificate error or OSError that an aiohttp connection error wraps, or else ``error`` itself."""
    if isinstance(error, aiohttp.ClientConnectorCertificateError):
        return error.certificate_error
    return error.os_error if isinstance(error, aiohttp.ClientConnectorError) else error


class _Node(NamedTuple):
    session: aiohttp.ClientSession
    scheme: str
    address: Address
    on_metadata: Callable[[MetadataResponse], None]


async def _log_in(node: _Node, rng: RandomSource, known: Credentials) -> str:
    scram = ScramClient(known.user, known.password, b64encode(rng.token_bytes(NONCE_BYTES)).decode())
    begun = await _request(node, {"first": scram.first})
    last = await asyncio.to_thread(scram.last, str(begun.get("first")))
    ended = await _request(node, {"first": scram.first, "made_ms": begun.get("made_ms"), "last": last})
    if not scram.is_proven(str(ended.get("last"))):
        raise AuthenticationFailed(f"{node.address} does not know this user, and may be no node of the cluster.")
    with suppress(msgspec.ValidationError):  # releases up to 0.4.0 send none
        node.on_metadata(msgspec.convert(ended.get("metadata"), MetadataResponse))
    return str(ended.get("token"))


class ScramClient:
    """The client's side of one SCRAM exchange. It begins with the message ``first``."""

    def __init__(self, user: str, password: str, nonce: str, hash_name: str = HASH) -> None:
        self.first = f"n,,n={user.replace('=', '=3D').replace(',', '=2C')},r={nonce}"
        self._password, self._nonce, self._hash = password, nonce, hash_name
        self._expected = b""

    def last(self, challenge: str) -> str:
        """Return SCRAM's client-final message for the server-first message ``challenge``.

        Hashing the password blocks for some milliseconds. Raises AuthenticationFailed if the challenge is invalid.
        """
        name = self._hash
        try:
            whole_nonce, salt, iterations = (each[2:] for each in challenge.split(","))
            count = int(iterations)
            if not whole_nonce.startswith(self._nonce) or not 0 < count <= ITERATIONS_MAX:
                raise ValueError(challenge)
            salted = hashlib.pbkdf2_hmac(name, self._password.encode(), b64decode(salt, validate=True), count)
        except ValueError:
            raise AuthenticationFailed("the node's answer to the login is not valid.") from None
        without_proof = f"c=biws,r={whole_nonce}"
        signed = f"{self.first.removeprefix('n,,')},{challenge},{without_proof}".encode()
        client_key = hmac.digest(salted, b"Client Key", name)
        signature = hmac.digest(hashlib.new(name, client_key).digest(), signed, name)
        self._expected = b"v=" + b64encode(hmac.digest(hmac.digest(salted, b"Server Key", name), signed, name))
        proof = bytes(one ^ other for one, other in zip(client_key, signature, strict=True))
        return f"{without_proof},p={b64encode(proof).decode()}"

    def is_proven(self, last: str) -> bool:
        """Return whether the server's final message proves that the server has the user's credentials."""
        return hmac.compare_digest(self._expected, last.encode())


async def _request(node: _Node, message: Mapping[str, Any]) -> dict[str, Any]:
    """POST one message of a login, and return the node's reply. Raises AuthenticationFailed or LoginTimeout."""
    session, scheme, address, _ = node
    url, timeout = f"{scheme}://{address}{LOGIN_PATH}", aiohttp.ClientTimeout(total=LOGIN_S)
    if isinstance(session.connector, MeasuringConnector) and session.connector.is_distant:
        url += "?metadata"
    try:
        async with session.post(url, json=message, timeout=timeout, allow_redirects=False) as response:
            status, reply = response.status, await response.json(content_type=None)
    except (aiohttp.ClientError, OSError, TimeoutError, ValueError) as error:
        failure = tls_failure(cause_of(error))
        info = None if failure is None else failure.info
        raise LoginTimeout(f"{address}: {failure or error or 'no answer in time'}.", info=info) from error
    reply = reply if isinstance(reply, dict) else {}
    if status == 200:
        return reply
    reason = str(reply.get("detail") or f"HTTP status {status}")
    info = ErrorInfo(Reason.NOT_READY) if reply.get("code") == "OTTLA-NOT-READY" else info_in_problem(reply)
    if status == 401:
        raise AuthenticationFailed(
            f"{reason}.", hint=login_hint(info, "Check the user's name and the password."), info=info
        )
    if status in (404, 405):
        raise AuthenticationFailed(f"{address} runs a release without users.", hint="Leave the user out.")
    raise LoginTimeout(f"{address}: {reason}.", info=info)


# --- saved logins -----------------------------------------------------------------------------------------------------
# The logins that `ottla login` keeps for this user of the machine: the CA of each cluster, and a token.

VARIABLE = "OTTLA_LOGINS"
"""The environment variable that overrides the path of the file with the logins."""


class SavedLogin(msgspec.Struct, frozen=True):
    """How to reach the nodes of one cluster. ``servers`` has their addresses as ``HOST:PORT``."""

    servers: tuple[str, ...]
    ca: str | None  # the certificate, as PEM; None: connections without TLS, on the same machine
    token: str

    def __repr__(self) -> str:
        return f"SavedLogin({self.servers!r}, [hidden])"


def logins_file(environment: Mapping[str, str] = os.environ) -> Path:
    """Return the path of the file in which ``ottla login`` saves its logins."""
    if named := environment.get(VARIABLE):
        return Path(named)
    return Path(environment.get("XDG_CONFIG_HOME") or Path.home() / ".config") / "ottla" / "logins.json"


def read_logins(path: Path) -> tuple[SavedLogin, ...]:
    """Return the logins saved in a file. Raises ConfigError if it is damaged, or accessible to other users."""
    try:
        mode, content = path.stat().st_mode, path.read_bytes()
    except OSError:
        return ()
    if mode & 0o077:
        raise ConfigError(f"{path} has tokens, and others can read it.", hint=f"Type: chmod 600 {path}")
    try:
        return msgspec.json.decode(content, type=tuple[SavedLogin, ...])
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise ConfigError(f"{path} is damaged: {error}.", hint="Remove it, and log in again: ottla login") from error


def saved_login(servers: Iterable[Address]) -> SavedLogin | None:
    """Return the first saved login that covers any of these servers, or None. Raises ConfigError."""
    path = logins_file()
    if not path.exists():
        return None
    named = {str(server) for server in servers}
    return next((login for login in read_logins(path) if named & set(login.servers)), None)


def save_login(login: SavedLogin) -> Path:
    """Save a login, replacing any for the same servers. Returns the path of the file, which is private."""
    path = logins_file()
    others = [each for each in read_logins(path) if not set(each.servers) & set(login.servers)]
    _write_logins(path, [login, *others])
    return path


def remove_logins(servers: Iterable[Address]) -> list[SavedLogin]:
    """Remove the logins for these servers, and return them. Raises ConfigError."""
    path, named = logins_file(), {str(server) for server in servers}
    logins = read_logins(path)
    if removed := [login for login in logins if named & set(login.servers)]:
        _write_logins(path, [login for login in logins if login not in removed])
    return removed


def forget_servers(servers: Iterable[Address], is_stale: Callable[[SavedLogin], bool]) -> list[str]:
    """Remove ``servers`` from each saved login for which ``is_stale`` is true, and return the removed addresses.

    A login stays valid for its other servers. Raises ConfigError, OSError.
    """
    path, named = logins_file(), {str(server) for server in servers}
    forgotten: list[str] = []
    logins = []
    for login in read_logins(path):
        gone = [server for server in login.servers if server in named and is_stale(login)]
        forgotten += gone
        if kept := tuple(server for server in login.servers if server not in gone):
            logins.append(msgspec.structs.replace(login, servers=kept))
    if forgotten:
        _write_logins(path, logins)
    return forgotten


def _write_logins(path: Path, logins: list[SavedLogin]) -> None:
    _write_privately(path, msgspec.json.format(msgspec.json.encode(logins)))


def _write_privately(path: Path, content: bytes) -> None:
    make_directory(path.parent, 0o700)
    replace_file(path, content + b"\n", 0o600)


# --- the current cluster ----------------------------------------------------------------------------------------------
# It has a file of its own, since it needs no login, and earlier releases rewrite the file of the logins.


def _current_file() -> Path:
    return Path(f"{logins_file()}.current")


def current_cluster() -> str | None:
    """Return the servers that `ottla use` has chosen, or None. Raises ConfigError if the choice cannot be read."""
    path = _current_file()
    if not os.path.exists(path):
        return None
    try:
        return path.read_text(encoding="utf-8-sig").strip() or None
    except (OSError, UnicodeDecodeError) as error:
        raise ConfigError(f"{path} cannot be read: {error}.", hint="Choose again: ottla use HOST:PORT") from error


def choose_cluster(servers: str | None) -> None:
    """Save the current cluster, or with None remove the choice. Raises ConfigError."""
    path = _current_file()
    try:
        if servers is None:
            path.unlink(missing_ok=True)
        else:
            _write_privately(path, servers.encode())
    except OSError as error:
        raise ConfigError(f"{path} cannot be changed: {error.strerror}.") from error
