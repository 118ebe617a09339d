"""The server's side of a login with SCRAM (RFC 5802, RFC 7677). No I/O.

client   | n,[a=AUTHZID], | n=NAME,r=NONCE |
server   | r=NONCE and more,s=SALT,i=ITERATIONS |
client   | c=the first part in base64,r=NONCE and more | ,p=PROOF |
server   | v=SIGNATURE |

As in Kafka, there is no channel binding, and names are compared as they are (no SASLprep). Clients with librdkafka
before 2.8, such as kcat, repeat their own part of the nonce in the last message.
"""

import hashlib
import hmac
import re
from base64 import b64decode, b64encode

from ottla.raft.metadata.image import Credential, Mechanism

from .accounts import HASHES, Accounts, Authentication, LoginFailed, SaslStep, check_authzid

_FIRST = re.compile(
    rb"(?P<header>[ny],(?:a=(?P<authzid>[^,]*))?,)(?P<bare>n=(?P<name>[^,]+),r=(?P<nonce>[^,]+)(?:,.*)?)"
)
_LAST = re.compile(rb"c=(?P<header>[^,]+),r=(?P<nonce>[^,]+)(?:,.*)?")
_BAD_ESCAPE = re.compile(r"=(?!2C|3D)")


class ScramExchange:
    """One login. ``nonce`` is the server's part of the nonce: it is random and has no comma."""

    def __init__(self, mechanism: Mechanism, accounts: Accounts, nonce: str) -> None:
        self._mechanism = mechanism
        self._hash = HASHES[mechanism]
        self._accounts = accounts
        self._more = nonce.encode()
        self.user = ""
        self._login: Authentication | None = None
        self._credential: Credential | None = None
        self._header = self._messages = b""
        self._nonces: tuple[bytes, ...] = ()

    def respond(self, message: bytes) -> SaslStep:
        """Return the response to the client's next message. Raises LoginFailed."""
        return self._first(message) if self._credential is None else self._last(message, self._credential)

    def _first(self, message: bytes) -> SaslStep:
        found = _FIRST.fullmatch(message)
        if found is None:
            raise LoginFailed("", "the first message of SCRAM is not valid")
        self.user = _name(found["name"])
        check_authzid(_name(found["authzid"] or b""), self.user)
        self._login = self._accounts.login(self.user)
        self._credential = credential = self._accounts.credential(self.user, self._mechanism)
        nonce = found["nonce"] + self._more
        self._header, self._nonces = found["header"], (nonce, found["nonce"] + nonce)
        response = b"r=%b,s=%b,i=%d" % (nonce, b64encode(credential.salt), credential.iterations)
        self._messages = found["bare"] + b"," + response
        return SaslStep(response)

    def _last(self, message: bytes, credential: Credential) -> SaslStep:
        without_proof, _, proof = message.rpartition(b",p=")  # a nonce may contain p= too, but no comma
        found = _LAST.fullmatch(without_proof)
        if found is None or _decoded(found["header"]) != self._header or found["nonce"] not in self._nonces:
            raise LoginFailed(self.user, "the last message of SCRAM is not valid")
        signed = self._messages + b"," + without_proof
        signature = hmac.digest(credential.stored_key, signed, self._hash)
        client_key = _xor(_decoded(proof), signature)
        matches = hmac.compare_digest(hashlib.new(self._hash, client_key).digest(), credential.stored_key)
        if not matches or self._login is None:
            raise LoginFailed(self.user, "wrong user or password")
        return SaslStep(b"v=" + b64encode(hmac.digest(credential.server_key, signed, self._hash)), self._login)


def _name(encoded: bytes) -> str:
    """Decode a name, in which =2C stands for a comma and =3D for an equals sign. Raises LoginFailed."""
    try:
        text = encoded.decode()
    except UnicodeDecodeError:
        raise LoginFailed("", "the user's name is not in UTF-8") from None
    if _BAD_ESCAPE.search(text):
        raise LoginFailed("", "the user's name has an equals sign that is not written as =3D")
    return text.replace("=2C", ",").replace("=3D", "=")


def _decoded(text: bytes) -> bytes:
    """Decode base64. Invalid text is empty, which fits nothing."""
    try:
        return b64decode(text, validate=True)
    except ValueError:
        return b""


def _xor(proof: bytes, signature: bytes) -> bytes:
    if len(proof) != len(signature):
        return b""
    return bytes(one ^ other for one, other in zip(proof, signature, strict=True))
