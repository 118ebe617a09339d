"""Finds the process that listens on a TCP port of this machine."""

from ottla.common.system import PortOwner, listens, port_owner

__all__ = ["PortOwner", "listens", "port_owner"]
