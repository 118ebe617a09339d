"""The cluster's own certificate authority (CA), which every node derives from the cluster's secret.

Name, serial number and dates are fixed, and the signature has no random part (RFC 6979). So all nodes get the same
certificate, byte for byte, and no file is copied but the secret.

Only short-lived processes (issue.py and CLI commands) import this module: ``cryptography`` costs 0.3 s and 16 MB.
"""

import hashlib
import hmac
import ipaddress
import re
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, load_pem_public_key
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from .client_names import USER_URI
from .contexts import CA_SECRET_BYTES_MIN

LIFE = timedelta(days=90)
WORKER_LIFE = timedelta(days=1)
EARLIER = timedelta(days=400)
"""Certificates are valid from this time before they were issued, because the issuer's clock may be ahead, or the
peer's behind. Apple's systems refuse a server certificate that is valid for more than 825 days."""
_BEGINS, _ENDS = datetime(2024, 1, 1, tzinfo=UTC), datetime(2049, 12, 31, tzinfo=UTC)
_HOST = re.compile(r"[a-zA-Z0-9._*-]{1,253}", re.ASCII)
_ORDER = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551
"""The number of points of the curve P-256. Private keys are from 1 to this number minus 1."""


class ShortSecret(ValueError):
    """The cluster's secret is too short to derive a CA's key from it."""


class Authority(NamedTuple):
    """The CA's certificate and its private key, which is never stored."""

    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey

    @property
    def pem(self) -> bytes:
        """The CA's certificate in PEM format, without its key."""
        return self.certificate.public_bytes(Encoding.PEM)


def authority_of(secret: bytes) -> Authority:
    """Derive the CA from the cluster's secret. That is deliberately slow (scrypt, 0.1 s). Raises ShortSecret."""
    if len(secret) < CA_SECRET_BYTES_MIN:
        raise ShortSecret(f"the cluster's secret has {len(secret)} bytes; a CA needs {CA_SECRET_BYTES_MIN}")
    seed = hashlib.scrypt(secret, salt=b"ottla certificate authority 1", n=1 << 15, r=8, p=1, maxmem=64 << 20, dklen=32)
    number = int.from_bytes(hmac.digest(seed, b"private key", "sha512"), "big") % (_ORDER - 1) + 1
    key = ec.derive_private_key(number, ec.SECP256R1())
    identifier = x509.SubjectKeyIdentifier.from_public_key(key.public_key())
    name = _name(f"Ottla CA {identifier.digest.hex()[:12]}")
    usage = x509.KeyUsage(
        digital_signature=False,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=True,
        crl_sign=True,
        encipher_only=False,
        decipher_only=False,
    )
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(int.from_bytes(hmac.digest(seed, b"serial number", "sha256")[:16], "big") >> 1 | 1)
        .not_valid_before(_BEGINS)
        .not_valid_after(_ENDS)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(identifier, critical=False)
        .sign(key, SHA256(), ecdsa_deterministic=True)
    )
    return Authority(certificate, key)


def node_certificate(authority: Authority, subject: str, names: Iterable[str], uri: str, now: datetime) -> bytes:
    """Return a new key and its certificate for a server, as PEM. ``names`` are host names and IP addresses."""
    return _issue(authority, subject, ExtendedKeyUsageOID.SERVER_AUTH, _alternatives(names, uri), now, LIFE)


def worker_key(pem: str) -> ec.EllipticCurvePublicKey | None:
    """Return the public key in ``pem``, or None unless it is a valid key on the curve P-256."""
    try:
        key = load_pem_public_key(pem.encode())
    except ValueError, UnsupportedAlgorithm:
        return None
    return key if isinstance(key, ec.EllipticCurvePublicKey) and isinstance(key.curve, ec.SECP256R1) else None


def worker_certificate(
    authority: Authority, key: ec.EllipticCurvePublicKey, subject: str, names: Iterable[str], uri: str, now: datetime
) -> bytes:
    """Issue a TLS server certificate for a worker's public key, as PEM."""
    purpose = ExtendedKeyUsageOID.SERVER_AUTH
    return _certify(authority, key, subject, purpose, _alternatives(names, uri), now, WORKER_LIFE)


def _alternatives(names: Iterable[str], uri: str) -> x509.SubjectAlternativeName:
    alternatives: list[x509.GeneralName] = [x509.UniformResourceIdentifier(uri)]
    alternatives += [found for name in sorted(set(names)) if (found := _general_name(name)) is not None]
    return x509.SubjectAlternativeName(alternatives)


def client_certificate(authority: Authority, user: str, now: datetime, life: timedelta, user_id: int = 0) -> bytes:
    """Return a new key and its certificate for a client that logs in as ``user``, as PEM."""
    names = _alternatives((), f"{USER_URI}{user_id}") if user_id else None
    return _issue(authority, user, ExtendedKeyUsageOID.CLIENT_AUTH, names, now, life)


def _issue(
    authority: Authority,
    subject: str,
    purpose: x509.ObjectIdentifier,
    names: x509.SubjectAlternativeName | None,
    now: datetime,
    life: timedelta,
) -> bytes:
    key = ec.generate_private_key(ec.SECP256R1())
    secret = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    return secret + _certify(authority, key.public_key(), subject, purpose, names, now, life)


def _certify(
    authority: Authority,
    key: ec.EllipticCurvePublicKey,
    subject: str,
    purpose: x509.ObjectIdentifier,
    names: x509.SubjectAlternativeName | None,
    now: datetime,
    life: timedelta,
) -> bytes:
    issuer = x509.AuthorityKeyIdentifier.from_issuer_public_key(authority.key.public_key())
    builder = (
        x509.CertificateBuilder()
        .subject_name(_name(subject))
        .issuer_name(authority.certificate.subject)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - EARLIER)
        .not_valid_after(min(now + life, _ENDS))
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(x509.ExtendedKeyUsage([purpose]), critical=False)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
        .add_extension(issuer, critical=False)
    )
    if names is not None:
        builder = builder.add_extension(names, critical=False)
    return builder.sign(authority.key, SHA256()).public_bytes(Encoding.PEM)


def _name(common_name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])


def _general_name(name: str) -> x509.GeneralName | None:
    """Convert a host name or IP address to a subject alternative name, or return None if it is not valid as one."""
    try:
        return x509.IPAddress(ipaddress.ip_address(name))
    except ValueError:
        pass
    try:
        encoded = name if name.isascii() else name.encode("idna").decode()
    except ValueError:
        return None
    return x509.DNSName(encoded) if _HOST.fullmatch(encoded) else None
