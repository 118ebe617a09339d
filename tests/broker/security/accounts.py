"""Users for tests, and the client's side of SCRAM."""

import asyncio
import hashlib
import hmac
import threading
from base64 import b64decode, b64encode

import msgspec

from ottla.broker.security.accounts import Accounts
from ottla.protocol.security.scram import credential_for
from ottla.raft.metadata.image import Credential, Mechanism, Security, Token, User

KEY = b"k" * 32
HASHES = {"SCRAM-SHA-256": "sha256", "SCRAM-SHA-512": "sha512"}


def user(password: str, *mechanisms: Mechanism, version: int = 1, is_super: bool = False) -> User:
    made = [credential_for(each, password, b"salt-of-16-bytes", 4096) for each in mechanisms or ("SCRAM-SHA-256",)]
    return User(version, is_super, tuple(Credential(*msgspec.structs.astuple(each)) for each in made))


class Cluster:
    """The users and tokens of a cluster, which a test can change."""

    def __init__(self, tokens: dict[bytes, Token] | None = None, **users: User) -> None:
        self.security = Security(users=users, tokens=tokens or {})
        self.accounts = Accounts(lambda: self.security, KEY)

    def change(self, **users: User) -> None:
        self.security = msgspec.structs.replace(self.security, users={**self.security.users, **users})


class ScramClient:
    """A client, whose ``respond`` returns its last message after the server's first one.

    With ``repeats``, its own part of the nonce is there twice, as in librdkafka before 2.8.
    """

    repeats = False

    def __init__(self, name: str, password: str, mechanism: str = "SCRAM-SHA-256", nonce: str = "abc") -> None:
        self._password, self._hash, self._nonce = password, HASHES[mechanism], nonce
        self._bare = f"n={name.replace('=', '=3D').replace(',', '=2C')},r={nonce}"
        self.first = f"n,,{self._bare}".encode()

    def respond(self, challenge: bytes) -> bytes:
        nonce, salt, iterations = (each.partition("=")[2] for each in challenge.decode().split(","))
        assert nonce.startswith(self._nonce)
        salted = hashlib.pbkdf2_hmac(self._hash, self._password.encode(), b64decode(salt), int(iterations))
        without_proof = f"c=biws,r={self._nonce if self.repeats else ''}{nonce}"
        signed = f"{self._bare},{challenge.decode()},{without_proof}".encode()
        client_key = hmac.digest(salted, b"Client Key", self._hash)
        signature = hmac.digest(hashlib.new(self._hash, client_key).digest(), signed, self._hash)
        proof = bytes(one ^ other for one, other in zip(client_key, signature, strict=True))
        self.expected = b"v=" + b64encode(
            hmac.digest(hmac.digest(salted, b"Server Key", self._hash), signed, self._hash)
        )
        return f"{without_proof},p={b64encode(proof).decode()}".encode()


async def checked_at_once(hashing, checks):
    """Return the results or errors of these checks, which all begin before the first one ends.

    The thread is blocked meanwhile: a task does not yield for a call that has already returned.
    """
    have_begun = threading.Event()
    hashing._thread.submit(have_begun.wait)
    results = asyncio.gather(*checks, return_exceptions=True)
    asyncio.get_running_loop().call_soon(have_begun.set)
    return await results
