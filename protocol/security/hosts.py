"""The hosts of ACL entries: ``*``, an IP address, or a network in CIDR notation (KIP-1276). Pure functions.

Hosts are compared by value, not by spelling. An IPv4-mapped IPv6 address counts as its IPv4 address, since a socket of
both families reports IPv4 clients that way. Otherwise a network has only addresses of its own family.
"""

from functools import lru_cache
from ipaddress import IPv4Address, IPv6Address
from socket import AF_INET, AF_INET6, inet_pton
from typing import NamedTuple

ANY_HOST = "*"
_IPV4_BITS, _IPV6_BITS = 32, 128
_MAPPED_BITS, _MAPPED_PREFIX = 96, 0xFFFF


class Network(NamedTuple):
    """An IP network: the addresses whose first ``length`` bits are ``prefix``. ``bits`` is 32 (IPv4) or 128 (IPv6)."""

    bits: int
    length: int
    prefix: int

    def widened(self, length: int) -> "Network":
        """Return the enclosing network with a prefix of ``length`` bits, which must not exceed the present length."""
        return Network(self.bits, length, self.prefix >> (self.length - length))


@lru_cache(maxsize=16_384)  # more than there are ACL entries, which are indexed again after each change
def network_of(host: str) -> Network | None:
    """Return the network that an address or CIDR notation stands for, or None for any other text.

    As in Kafka, the bits after the prefix are ignored.
    """
    text, slash, digits = host.partition("/")
    if "%" in text or (slash and not (digits.isascii() and digits.isdigit() and len(digits) <= 3)):
        return None
    try:
        packed = inet_pton(AF_INET6 if ":" in text else AF_INET, text)  # several times as fast as ``ipaddress``
    except OSError, ValueError:
        return None
    address, bits = int.from_bytes(packed), 8 * len(packed)
    length = int(digits) if slash else bits
    if length > bits:
        return None
    if bits == _IPV6_BITS and length >= _MAPPED_BITS and address >> _IPV4_BITS == _MAPPED_PREFIX:
        bits, length = _IPV4_BITS, length - _MAPPED_BITS
    return Network(bits, length, address % (1 << bits) >> (bits - length))


def address_of(host: str) -> Network | None:
    """Parse one IP address as a Network, ignoring an IPv6 zone such as ``%eth0``. None for any other text."""
    return None if "/" in host else network_of(host.partition("%")[0])


def host_error(host: str) -> str | None:
    """Return why an ACL entry with this host would match no client, or None."""
    if host == ANY_HOST or network_of(host) is not None:
        return None
    return f"the host {host!a} is not an IP address, a network such as 10.0.0.0/8, or *"


def is_literal(host: str) -> bool:
    """Return whether an ACL host can be matched by string comparison: it is ``*``, or a canonical IP address."""
    address = address_of(host)
    if address is None:
        return host == ANY_HOST
    return host == str((IPv4Address if address.bits == _IPV4_BITS else IPv6Address)(address.prefix))


def overlap(first: str, second: str) -> bool:
    """Return whether two ACL hosts, each an address, a network or ``*``, have an address in common."""
    if ANY_HOST in (first, second):
        return host_error(first) is None and host_error(second) is None
    one, other = network_of(first), network_of(second)
    if one is None or other is None:
        return False
    length = min(one.length, other.length)
    return one.widened(length) == other.widened(length)
