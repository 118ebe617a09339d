"""An identity provider for tests. It signs tokens, and a TLS server on loopback has its public keys."""

import base64
import hashlib
import hmac
import json
import ssl
import threading
import time
from collections.abc import Mapping
from functools import cache
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer
from typing import Any, Self

import jwt
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from ottla.broker.tls.contexts import CertificateFiles

CURVES: Mapping[str, ec.EllipticCurve] = {"ES256": ec.SECP256R1(), "ES384": ec.SECP384R1(), "ES512": ec.SECP521R1()}
AUDIENCE = "ottla"


@cache
def private_key(name: str, algorithm: str = "ES256") -> Any:
    """Return a key that is the same for the whole run of the tests."""
    curve = CURVES.get(algorithm)
    return rsa.generate_private_key(65537, 2048) if curve is None else ec.generate_private_key(curve)


def public_jwk(name: str, algorithm: str = "ES256", **fields: Any) -> dict[str, Any]:
    """Return the public half, as the provider publishes it."""
    key = private_key(name, algorithm).public_key()
    made = jwt.get_algorithm_by_name(algorithm).to_jwk(key, as_dict=True)
    assert isinstance(made, dict)
    return {**made, "kid": name, "use": "sig", **fields}


def text(part: bytes) -> str:
    return base64.urlsafe_b64encode(part).decode().rstrip("=")


class Issuer:
    """``files`` has the certificate of its server, and the CA.

    ``keys`` are the published keys, ``status`` is that of its answers, and ``paths`` has the path of each request.
    """

    def __init__(self, files: CertificateFiles) -> None:
        self.ca = str(files.ca)
        self.keys = [public_jwk("one")]
        self.paths: list[str] = []
        self.status = 200
        self._server = ThreadingTCPServer(("127.0.0.1", 0), self._handler())  # an HTTPServer looks names up
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(files.certificate)
        self._server.socket = context.wrap_socket(self._server.socket, server_side=True)
        self.url = f"https://127.0.0.1:{self._server.server_address[1]}"
        self._thread = threading.Thread(target=self._server.serve_forever, args=(0.01,), daemon=True)

    def _handler(issuer) -> type[BaseHTTPRequestHandler]:
        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                issuer.paths.append(self.path)
                self.send_response(issuer.status)
                self.send_header("Location", "/elsewhere")
                self.end_headers()
                self.wfile.write(json.dumps({"keys": issuer.keys}).encode())

            def do_POST(self) -> None:
                """Give a client its token, as its id and secret in the Authorization header say (RFC 6749, 4.4)."""
                self.rfile.read(int(self.headers["Content-Length"]))
                user = base64.b64decode(self.headers["Authorization"].removeprefix("Basic ")).decode().partition(":")[0]
                response = json.dumps(
                    {"access_token": issuer.token(sub=user), "token_type": "Bearer", "expires_in": 600}
                )
                self.send_response(200)
                self.send_header("Content-Type", "application/json")
                self.send_header("Content-Length", str(len(response)))
                self.end_headers()
                self.wfile.write(response.encode())

            def log_message(self, *_: Any) -> None:
                pass

        return Handler

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._server.shutdown()
        self._server.server_close()

    @property
    def settings(self) -> dict[str, Any]:
        """Return the settings of a node that accepts the tokens."""
        return {"oauth_issuer": self.url, "oauth_audience": AUDIENCE, "oauth_jwks": f"{self.url}/keys"}

    def claims(self, **changed: Any) -> dict[str, Any]:
        """Return the claims of a valid token, with some changed. A claim of None is left out."""
        fast = {"iss": self.url, "aud": ["account", AUDIENCE], "sub": "alice", "exp": int(time.time()) + 600}
        return {name: value for name, value in {**fast, **changed}.items() if value is not None}

    def token(
        self, key: str = "one", algorithm: str = "ES256", header: Mapping[str, Any] | None = None, **claims: Any
    ) -> str:
        """Return a token that is signed with this key."""
        head = {"kid": key, **(header or {})}
        head = {name: value for name, value in head.items() if value is not None}
        return jwt.encode(self.claims(**claims), jwt.Key.load(private_key(key, algorithm), algorithm), algorithm, head)

    def unsigned(self, **claims: Any) -> str:
        """Return a token that claims to have no signature."""
        parts = ({"alg": "none", "kid": "one"}, self.claims(**claims))
        return ".".join([*(text(json.dumps(part).encode()) for part in parts), ""])

    def with_public_secret(self, **claims: Any) -> str:
        """Return a token whose signature is an HMAC, with the public key as the secret."""
        parts = ({"alg": "HS256", "kid": "one"}, self.claims(**claims))
        signed = ".".join(text(json.dumps(part).encode()) for part in parts)
        secret = private_key("one").public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
        return f"{signed}.{text(hmac.digest(secret, signed.encode(), hashlib.sha256))}"
