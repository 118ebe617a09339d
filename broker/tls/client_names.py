"""Maps TLS client certificates to user names.

A certificate of the cluster's own CA names its user and that user's id. Others have a distinguished name (DN), which
rules map to a user's name. The rules have Kafka's grammar (ssl.principal.mapping.rules):

    RULE:PATTERN/REPLACEMENT/, or with L or U at the end for lower or upper case; DEFAULT is the whole DN

The first rule whose pattern matches the whole DN decides.
"""

import re
from collections.abc import Callable, Mapping
from functools import lru_cache
from typing import Any, NamedTuple

from ottla.common.errors import ConfigError
from ottla.raft.metadata.image import MetadataImage
from ottla.wire.tls import CertifiedUser

OFF, OPTIONAL, REQUIRED = "off", "optional", "required"
USER_URI = "urn:x-ottla-user:"
_SHORT = {
    "commonName": "CN",
    "organizationalUnitName": "OU",
    "organizationName": "O",
    "localityName": "L",
    "stateOrProvinceName": "ST",
    "countryName": "C",
    "streetAddress": "STREET",
    "domainComponent": "DC",
    "userId": "UID",
}
_RULE = re.compile(r"\s*(?:(DEFAULT)|RULE:((?:\\.|[^\\/])*)/((?:\\.|[^\\/])*)/([LU]?))\s*(?:,|$)")
_GROUP = re.compile(r"\$([0-9])")
_SPECIAL = re.compile(r'([,+"\\<>;=]|^[ #]| $)')


class PrincipalMappingRule(NamedTuple):
    """One rule of ``ssl.principal.mapping.rules``. An empty pattern stands for DEFAULT."""

    pattern: str
    replacement: str = ""
    case: str = ""


def parse_rules(text: str) -> tuple[PrincipalMappingRule, ...]:
    """Parse the value of ``ssl.principal.mapping.rules``. Raises ConfigError."""
    rules, position = [], 0
    while position < len(text.rstrip()):
        found = _RULE.match(text, position)
        if found is None:
            raise ConfigError(
                f"ssl.principal.mapping.rules is not valid from {text[position : position + 50]!r} on.",
                hint="For example RULE:^CN=(.*?),.*$/$1/L,DEFAULT",
            )
        rules.append(PrincipalMappingRule("") if found[1] else PrincipalMappingRule(found[2], found[3], found[4]))
        position = found.end()
    for rule in rules:
        if rule.pattern:
            _compiled(rule.pattern)
    return tuple(rules)


@lru_cache(maxsize=100)
def _compiled(pattern: str) -> Any:
    """Compile a pattern with RE2, whose linear-time matching is safe for untrusted names. Raises ConfigError."""
    import re2  # most clusters have no rules

    options = re2.Options()
    options.log_errors = False
    try:
        return re2.compile(pattern, options)
    except re2.error as error:
        raise ConfigError(
            f"ssl.principal.mapping.rules: {pattern!r} is not an RE2 regular expression: {error}."
        ) from error


def apply_rules(rules: tuple[PrincipalMappingRule, ...], name: str) -> str:
    """Return the user that a DN stands for, or "" if no rule matches."""
    for rule in rules:
        if not rule.pattern:
            return name
        found = _compiled(rule.pattern).fullmatch(name)
        if found is not None:
            user = _filled_in(rule.replacement, found)
            return user.lower() if rule.case == "L" else user.upper() if rule.case == "U" else user
    return ""


def _filled_in(replacement: str, found: Any) -> str:
    """Replace $1, $2 and so on by the groups of a match."""
    groups = (found.group(0), *(group or "" for group in found.groups()))
    return _GROUP.sub(lambda position: groups[int(position[1])] if int(position[1]) < len(groups) else "", replacement)


def distinguished_name(certificate: Mapping[str, Any]) -> str:
    """Return the subject as Kafka writes it: the most specific part first, as in RFC 2253."""
    parts = [
        "+".join(f"{_SHORT.get(kind, kind)}={_escaped(value)}" for kind, value in together)
        for together in certificate.get("subject", ())
    ]
    return ",".join(reversed(parts))


def _escaped(value: str) -> str:
    return _SPECIAL.sub(r"\\\1", value)


def common_name(certificate: Mapping[str, Any]) -> str:
    """Return the common name of the certificate's subject, or "" if it has none or several."""
    names = [value for together in certificate.get("subject", ()) for kind, value in together if kind == "commonName"]
    return str(names[0]) if len(names) == 1 else ""


def _own_user(certificate: Mapping[str, Any]) -> CertifiedUser:
    uris = (str(name) for kind, name in certificate.get("subjectAltName", ()) if kind == "URI")
    user_id = next((int(each.removeprefix(USER_URI)) for each in uris if each.startswith(USER_URI)), 0)
    return CertifiedUser(common_name(certificate), user_id)


class ClientCertificates(NamedTuple):
    """The policy for client certificates: OFF, OPTIONAL or REQUIRED per port, and the name mapping rules."""

    kafka: str = OFF
    http: str = OFF
    rules: tuple[PrincipalMappingRule, ...] = (PrincipalMappingRule(""),)

    def user_of(self, *, is_own_ca: bool) -> Callable[[Mapping[str, Any]], CertifiedUser]:
        if is_own_ca:
            return _own_user
        return lambda certificate: CertifiedUser(apply_rules(self.rules, distinguished_name(certificate)))


NO_CLIENT_AUTH = ClientCertificates()


def client_certificates(auth: str | None, rules: str) -> ClientCertificates:
    """Return whether the Kafka and HTTP ports ask for client certificates, and the rules that map these to users.

    By default only Kafka clients are asked for a certificate, since browsers would prompt their users.

    The TLS handshake of the HTTP port never requires a certificate, because other nodes and probes use that port. Its
    routes do, if ``is_required_over_http``. Raises ConfigError.
    """
    if auth not in (None, OFF, OPTIONAL, REQUIRED):
        raise ConfigError(f"tls.client.auth is {auth!r}, not one of {OFF}, {OPTIONAL}, {REQUIRED}.")
    return ClientCertificates(auth or OPTIONAL, OFF if auth in (None, OFF) else OPTIONAL, parse_rules(rules))


def is_required_over_http(auth: str | None, image: MetadataImage) -> bool:
    """Return whether HTTP clients that use TLS need a certificate. In mode ``open``, nobody logs in."""
    return auth == REQUIRED and image.security.mode != "open"
