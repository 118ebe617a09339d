"""A client of Kafka's protocol that sends single requests, with TLS and SASL. kio encodes and decodes them.

librdkafka is not used: it hides batches, lists neither share nor streams groups, and cannot run in the simulator.
"""

import asyncio
import math
import struct
from base64 import b64encode
from collections.abc import Mapping
from dataclasses import fields as fields_of, is_dataclass
from functools import cache
from io import BytesIO
from typing import Any, get_args

from kio.index import load_entity_schema, load_response_from_request
from kio.serial import entity_reader, entity_writer
from kio.serial.errors import SerialError
from kio.static.constants import EntityType

from ottla.client.cluster.login import NONCE_BYTES, ScramClient
from ottla.client.cluster.tls import tls_failure
from ottla.client.errors import AuthenticationFailed, ConfigError, OttlaError
from ottla.common.randomness import RandomSource
from ottla.protocol.addresses import Address
from ottla.wire.progress import TransferProgress, stall_timeout

from .settings import LoginSettings, MirrorSettings

CLIENT_ID = "ottla-mirror"
CONNECT_S = 5.0
TIMEOUT_S = 15.0
SILENCE_S = 10.0
"""A large response may take longer than the timeout, as long as a part of it arrives within this time."""
RESPONSE_BYTES_MAX = 256 << 20
PART_BYTES = 256 << 10
SESSION_SHARE = 0.8
"""A connection is replaced after this fraction of its SASL session's lifetime."""
_LENGTH = struct.Struct(">i")
_HASHES = {"SCRAM-SHA-256": "sha256", "SCRAM-SHA-512": "sha512"}


class SourceUnavailable(OttlaError):
    """A broker of the other cluster did not respond, or cannot serve a request at the moment."""

    code = "OTTLA-SOURCE-UNAVAILABLE"
    retriable = True


class SourceLoginFailed(OttlaError):
    """The source refuses the login. This is not an AuthenticationFailed, whose hints are about this cluster's login."""

    code = AuthenticationFailed.code

    def __init__(self, problem: str) -> None:
        super().__init__(problem, hint="Check [login] in the mirror's file.")


class NotSupported(OttlaError):
    """The other cluster does not support a request's API, or its version."""

    code = "OTTLA-UNSUPPORTED-VERSION"


def refusal(error: Any, what: str, message: str | None = None, hint: str = "") -> OttlaError:
    """Return the exception for one of kio's error codes. ``what`` is the thing that was requested."""
    name = error.name.upper()
    problem = f"the other cluster answered {name} for {what}{f': {message}' if message else ''}"
    code = f"OTTLA-{name.replace('_', '-')}"
    return OttlaError(f"{problem.rstrip('.')}.", code=code, hint=hint, retriable=error.retriable)


@cache
def _element_types(schema: Any) -> dict[str, Any]:
    """Map each field of a kio message class to the class of its structs, or to None if it has no structs."""

    def inner(annotation: Any) -> Any:
        if is_dataclass(annotation):
            return annotation
        return next(filter(None, map(inner, get_args(annotation))), None)

    return {field.name: inner(field.type) for field in fields_of(schema)}


def _entity(schema: Any, values: Mapping[str, Any]) -> Any:
    """Build a kio message from field values, in which an array of structs is a list of dicts."""
    types = _element_types(schema)
    return schema(
        **{
            name: value if types[name] is None or value is None else tuple(_entity(types[name], each) for each in value)
            for name, value in values.items()
        }
    )


class _Upload:
    """The progress of a request that has just been written. Kafka's protocol has no pongs that would report it."""

    def __init__(self, transport: asyncio.WriteTransport) -> None:
        self._transport = transport
        self._buffered = transport.get_write_buffer_size()
        self._kernel = TransferProgress(transport)
        self._kernel.sent_at_s()  # later calls compare with this state

    def moved_at_s(self) -> float:
        before, self._buffered = self._buffered, self._transport.get_write_buffer_size()
        return asyncio.get_running_loop().time() if self._buffered < before else self._kernel.sent_at_s()


class _Connection:
    """A connection with at most one request in flight. It opens on first use, and reopens after a failure."""

    def __init__(self, address: Address, settings: MirrorSettings, rng: RandomSource) -> None:
        self.address = address
        self.versions: dict[int, range] = {}  # by API key
        self._settings = settings
        self._rng = rng
        self._streams: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None
        self._expires_s = math.inf
        self._correlation_id = 0
        self._turn = asyncio.Lock()

    def close(self) -> None:
        if self._streams is not None:
            self._streams[1].transport.abort()
        self._streams = None

    async def request(self, request: Any, timeout_s: float, *, reports_loss: bool = False) -> Any:
        async with self._turn:
            try:
                # A broker closes idle connections, and those whose login has expired.
                is_ended = self._streams is None or self._streams[0].at_eof()
                if is_ended and reports_loss and self._streams is not None:
                    raise ConnectionAbortedError("the connection was closed")
                if is_ended or asyncio.get_running_loop().time() > self._expires_s:
                    self.close()
                    await self._open()
                if request.__version__ in self.versions.get(request.__api_key__, ()):
                    return await self._exchange(request, timeout_s)
            except (OSError, EOFError, ValueError, SerialError) as error:
                self.close()
                raise SourceUnavailable(f"{self.address}: {self._explained(error)}.") from error
            except BaseException:
                self.close()  # its response would be taken for that of the next request
                raise
        raise NotSupported(f"{self.address} does not know version {request.__version__} of {type(request).__name__}.")

    def _explained(self, error: Exception) -> str:
        if isinstance(error, TimeoutError):
            return "no response in time"
        if isinstance(error, EOFError | ConnectionResetError):
            missing = [f"[{name}]" for name in ("tls", "login") if getattr(self._settings, name) is None]
            cause = f" (this port may need {' or '.join(missing)} in the mirror's file)" if missing else ""
            return f"the connection was closed{cause}"
        return str(tls_failure(error) or (isinstance(error, OSError) and error.strerror) or error)

    async def _open(self) -> None:
        tls, self._expires_s = self._settings.tls, math.inf
        async with asyncio.timeout(CONNECT_S):
            context = None if tls is None else tls.context()
            self._streams = await asyncio.open_connection(*self.address, ssl=context, limit=4 * PART_BYTES)
        known = await self._exchange(_request("api_versions", 0, {}), CONNECT_S)
        self.versions = {each.api_key: range(each.min_version, each.max_version + 1) for each in known.api_keys}
        if self._settings.login is not None:
            await self._log_in(self._settings.login)

    async def _exchange(self, request: Any, timeout_s: float) -> Any:
        assert self._streams is not None
        reader, writer = self._streams
        self._correlation_id = (self._correlation_id + 1) % 2**31
        header = request.__header_schema__(
            request_api_key=request.__api_key__,
            request_api_version=request.__version__,
            correlation_id=self._correlation_id,
            client_id=CLIENT_ID,
        )
        buffer = BytesIO()
        for part in (header, request):
            entity_writer(type(part))(buffer, part)
        writer.write(_LENGTH.pack(buffer.tell()) + buffer.getvalue())
        async with stall_timeout(timeout_s, _Upload(writer.transport).moved_at_s):
            start = await reader.readexactly(_LENGTH.size)
        frame = await _read_frame(reader, start)
        schema: Any = load_response_from_request(request)
        received, size = entity_reader(schema.__header_schema__)(frame, 0)
        if received.correlation_id != self._correlation_id:
            raise ValueError("the response belongs to another request")
        return entity_reader(schema)(frame, size)[0]

    async def _log_in(self, login: LoginSettings) -> None:
        offered = await self._exchange(_request("sasl_handshake", 1, {"mechanism": login.mechanism}), CONNECT_S)
        if offered.error_code:
            others = f"only {', '.join(offered.mechanisms)}" if offered.mechanisms else "no login"
            raise SourceLoginFailed(f"{self.address} does not accept {login.mechanism}, but {others}.")
        secret = login.secret()
        if login.mechanism == "PLAIN":
            await self._authenticate(f"\0{login.user}\0{secret}")
        elif login.mechanism == "OAUTHBEARER":
            if problem := await self._authenticate(f"n,,\x01auth=Bearer {secret}\x01\x01"):
                raise SourceLoginFailed(f"{self.address} refused the token in {login.token_file}: {problem:.200}.")
        else:
            nonce = b64encode(self._rng.token_bytes(NONCE_BYTES)).decode()
            scram = ScramClient(login.user, secret, nonce, _HASHES[login.mechanism])
            last = await asyncio.to_thread(scram.last, await self._authenticate(scram.first))
            if not scram.is_proven(await self._authenticate(last)):
                raise SourceLoginFailed(f"{self.address} does not know the password of {login.user}.")

    async def _authenticate(self, message: str) -> str:
        response = await self._exchange(_request("sasl_authenticate", 1, {"auth_bytes": message.encode()}), TIMEOUT_S)
        if response.error_code:
            problem = (response.error_message or response.error_code.name).rstrip(".")
            raise SourceLoginFailed(f"{self.address} refused the login: {problem}.")
        if lifetime_s := response.session_lifetime.total_seconds():
            self._expires_s = asyncio.get_running_loop().time() + SESSION_SHARE * lifetime_s
        return str(response.auth_bytes.decode(errors="replace"))


async def _read_frame(reader: asyncio.StreamReader, start: bytes) -> bytes:
    if start == b"HTTP":
        raise ConfigError("the source's address is an HTTP port.", hint="Name its Kafka port, such as 9092.")
    if start.startswith(b"\x15\x03"):
        raise ConfigError("the source accepts only TLS.", hint="Add [tls] to the mirror's file.")
    (left,), parts = _LENGTH.unpack(start), []
    if not 0 <= left <= RESPONSE_BYTES_MAX:
        raise ValueError("it does not speak Kafka's protocol")
    while left:
        async with asyncio.timeout(SILENCE_S):
            parts.append(await reader.read(left))
        if not parts[-1]:
            raise EOFError
        left -= len(parts[-1])
    return b"".join(parts)


def _request(api: str, version: int, values: Mapping[str, Any]) -> Any:
    return _entity(load_entity_schema(api, version, EntityType.request), values)


class BrokerConnections:
    """The connections to the brokers of one cluster. The caller keeps ``brokers`` up to date from the metadata."""

    def __init__(self, settings: MirrorSettings, rng: RandomSource) -> None:
        self.brokers: dict[int, Address] = {}
        self._settings = settings
        self._rng = rng
        self._connections: dict[tuple[Address, str], _Connection] = {}
        self._responsive: Address | None = None  # the last broker that responded to a request for any

    def close(self) -> None:
        for connection in self._connections.values():
            connection.close()

    async def ask(
        self,
        broker: int,
        api: str,
        version: int,
        *,
        purpose: str = "",
        reports_loss: bool = False,
        timeout_s: float = TIMEOUT_S,
        **values: Any,
    ) -> Any:
        """Send a request to a broker, on a separate connection for each ``purpose``. Raises OttlaError.

        If the broker has closed that connection since the last request, it is reopened, or with ``reports_loss`` the
        request fails.
        """
        if (address := self.brokers.get(broker)) is None:
            raise SourceUnavailable(f"broker {broker} of the other cluster is not available.")
        request = _request(api, version, values)
        return await self._connection(address, purpose).request(request, timeout_s, reports_loss=reports_loss)

    async def ask_any(self, api: str, version: int, **values: Any) -> Any:
        """Send a request to one broker after another, and return the first response. Raises OttlaError."""
        request, problems = _request(api, version, values), []
        for address in dict.fromkeys(filter(None, (self._responsive, *self.brokers.values(), *self._settings.servers))):
            try:
                response = await self._connection(address, "").request(request, TIMEOUT_S)
            except SourceUnavailable as error:
                problems.append(str(error).rstrip("."))
            else:
                self._responsive = address
                return response
        raise SourceUnavailable(f"no broker of the other cluster responded ({'; '.join(problems)}).")

    def supports(self, api: str, version: int) -> bool:
        """Return whether the broker that has just responded to ``ask_any`` knows this version of a request."""
        assert self._responsive is not None
        schema: Any = load_entity_schema(api, version, EntityType.request)
        return version in self._connection(self._responsive, "").versions.get(schema.__api_key__, ())

    def try_another(self) -> None:
        """Let ``ask_any`` begin with another broker, since the last one may have outdated metadata."""
        if others := [address for address in self.brokers.values() if address != self._responsive]:
            self._responsive = others[self._rng.randbelow(len(others))]

    def _connection(self, address: Address, purpose: str) -> _Connection:
        if (address, purpose) not in self._connections:
            self._connections[address, purpose] = _Connection(address, self._settings, self._rng)
        return self._connections[address, purpose]
