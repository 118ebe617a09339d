"""The config of topics that names the groups which must have finished a record before it is deleted."""

from .config_rules import ConfigRule

RETENTION_GROUPS = "retention.groups"
GROUPS_MAX = 20


class GroupListConfig(ConfigRule):
    """Names of groups, separated by commas."""

    __slots__ = ()

    def why_illegal(self, value: str) -> str | None:
        """Return what the value should be, or None if it is valid."""
        names = value.split(",")
        if not value or (len(names) <= GROUPS_MAX and all(name.strip() for name in names)):
            return None
        return f"is a list of up to {GROUPS_MAX} groups, separated by commas"


def groups_of(value: str) -> tuple[str, ...]:
    """Return the groups that a value names."""
    return tuple(name.strip() for name in value.split(",") if name.strip())
