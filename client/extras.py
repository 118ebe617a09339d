"""The advice to install an extra, for the packages that know only the SDK."""

from ottla.protocol.extras import install_command, missing_extra

__all__ = ["install_command", "missing_extra"]
