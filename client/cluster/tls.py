"""TLS for connections to nodes: the CAs that a client trusts, and explanations of failed verifications."""

import os
import ssl
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from ottla.common.reasons import ErrorInfo, Reason
from ottla.wire.tls import WORKER_URI, require_uris

from ..errors import ConfigError, OttlaError

MACHINE = "system"
"""In place of a file: the CAs that this machine trusts."""
_OTHER_CA = frozenset({2, 18, 19, 20, 21})
"""OpenSSL's codes for a certificate whose CA is not known."""
_EXPIRED, _NOT_YET = 10, 9
_OTHER_HOST = frozenset({62, 64})


def tls_context(
    ca: str | Path | None,
    cert: str | Path | None,
    key: str | Path | None,
    saved_ca: str | None = None,
    environment: Mapping[str, str] = os.environ,
    read_saved_ca: Callable[[], str | None] = lambda: None,
) -> ssl.SSLContext | None:
    """Return a client's TLS context from these arguments, or else the environment, or else the PEM ``saved_ca``.

    ``read_saved_ca`` reads the saved login's CA again after a failed verification, since it may have been replaced.
    Returns None if no CA is configured, so that connections do not use TLS. Raises ConfigError.
    """
    hint = "Give ca, too."
    if ca is None and cert is None and key is None:
        hint = "Name the file of the CA: OTTLA_CA"
        ca, cert, key = (environment.get(name) or None for name in ("OTTLA_CA", "OTTLA_CERT", "OTTLA_CERT_KEY"))
    if ca is None and saved_ca == MACHINE:
        ca = MACHINE
    if ca is None and saved_ca is None:
        if cert is not None or key is not None:
            raise ConfigError("a client certificate needs TLS, and no CA is named.", hint=hint)
        return None
    context = ssl.create_default_context() if ca == MACHINE else ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    require_uris(context, _is_no_worker, "it is that of a worker, not of a node")
    if ca != MACHINE:
        _trust(context, ca, saved_ca)
        _reload_for_unknown_ca(context, ca, lambda: read_saved_ca() or saved_ca)
    if cert is not None:
        _show(context, cert, key)
        _reload_changed_certificate(context, cert, key)
    elif key is not None:
        raise ConfigError("the key of a client certificate is given, but no certificate.", hint="Give cert, too.")
    return context


def _reload_for_unknown_ca(context: ssl.SSLContext, ca: str | Path | None, saved_ca: Callable[[], str | None]) -> None:
    """Make ``context`` reload its CAs after a failed verification, since a new cluster secret brings a new CA."""
    if ca is not None and os.path.isfile(ca):
        ca = Path(ca).absolute()  # the working directory may change
    elif ca is not None:
        return  # text does not change, and a pipe cannot be read twice

    class Reloading(context.sslobject_class):  # type: ignore[name-defined,misc]
        def do_handshake(self) -> None:
            try:
                super().do_handshake()
            except ssl.SSLCertVerificationError:
                with suppress(ConfigError):  # the file may be half written; the handshake's error is reported
                    _trust(self.context, ca, saved_ca() if ca is None else None)
                raise

    context.sslobject_class = Reloading


def _reload_changed_certificate(context: ssl.SSLContext, cert: str | Path, key: str | Path | None) -> None:
    """Make ``context`` reload the client certificate before a handshake if its files have changed and are valid."""
    files = [Path(each).absolute() for each in (cert, key or cert)]  # the working directory may change
    if not all(file.is_file() for file in files):
        return  # a pipe cannot be read twice
    wrap_bio, loaded = context.wrap_bio, None

    def with_newest(*arguments: Any, **options: Any) -> ssl.SSLObject:
        nonlocal loaded
        with suppress(ConfigError, OSError):  # the files may be half written
            if (contents := [file.read_bytes() for file in files]) != loaded:
                # A failure would leave the context with a certificate and no key, so another one is tried first.
                for target in (ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), context):
                    _show(target, files[0], files[1])
                loaded = contents
        return wrap_bio(*arguments, **options)

    context.wrap_bio = with_newest  # type: ignore[method-assign]


def _is_no_worker(uris: Sequence[str]) -> bool:
    return not any(uri.startswith(WORKER_URI) for uri in uris)


def _trust(context: ssl.SSLContext, ca: str | Path | None, saved_ca: str | None) -> None:
    try:
        if ca is None or str(ca).startswith("-----BEGIN"):
            context.load_verify_locations(cadata=saved_ca if ca is None else str(ca))
        else:
            context.load_verify_locations(ca)
    except ssl.SSLError as error:
        raise ConfigError(f"{str(ca or 'the saved login')[:100]} has no certificate of a CA.") from error
    except OSError as error:
        raise ConfigError(f"{ca} cannot be read: {error.strerror}.", hint="Get it with: ottla cert ca") from error


def _show(context: ssl.SSLContext, cert: str | Path, key: str | Path | None) -> None:
    try:
        context.load_cert_chain(cert, key, password=lambda: b"")
    except ssl.SSLError as error:
        raise ConfigError(
            f"{cert} has no certificate with its key{f': {error.reason}' if error.reason else ''}."
        ) from error
    except OSError as error:
        raise ConfigError(f"{cert}{f' or {key}' if key else ''} cannot be read: {error.strerror}.") from error


def scheme_of(context: ssl.SSLContext | None) -> str:
    """Return the URL scheme for a TLS context: "https", or "http" without one."""
    return "http" if context is None else "https"


def tls_failure(error: BaseException | None) -> OttlaError | None:
    """Explain a failed TLS handshake with a node, or return None if ``error`` is not a TLS error."""
    if not isinstance(error, ssl.SSLError):
        return None
    message, reason = _explained(error)
    return OttlaError(message, info=None if reason is None else ErrorInfo(reason))


def _explained(error: ssl.SSLError) -> tuple[str, Reason | None]:
    if isinstance(error, ssl.SSLCertVerificationError):
        if error.verify_code in _OTHER_CA:
            return "its certificate comes from another CA than the client trusts", Reason.UNTRUSTED_CA
        if error.verify_code in _OTHER_HOST:
            return "its certificate is for other names than this address", Reason.WRONG_HOST_NAME
        if error.verify_code == _EXPIRED:
            return "its certificate has expired", None
        if error.verify_code == _NOT_YET:
            return "its certificate is not valid yet; check the clocks", None
        return f"its certificate is refused: {error.verify_message}", None
    of_openssl = (error.reason or str(error)).lower().replace("_", " ")
    if "wrong version" in of_openssl or "http" in of_openssl or "record layer" in of_openssl:
        return "it answers no TLS, but only plain text", Reason.TLS_UNAVAILABLE
    if "certificate required" in of_openssl:
        return "it demands a client certificate", Reason.CERTIFICATE_REQUIRED
    return f"the TLS handshake failed: {of_openssl}", None
