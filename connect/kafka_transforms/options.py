"""The settings of one transform."""

import difflib
from collections.abc import Mapping

from ottla.client import ConfigError


class TransformOptions:
    """Settings by name. ``check_all_used`` names those that nobody has asked for."""

    def __init__(self, name: str, given: Mapping[str, str]) -> None:
        self.name = name
        self._given = given
        self._asked: set[str] = set()

    def text(self, name: str, default: str | None = None) -> str:
        """Return a setting. Raises ConfigError if it is missing and has no default."""
        self._asked.add(name)
        found = self._given.get(name, default)
        if found is None:
            raise ConfigError(f"{self.name} needs the setting {name}.")
        return found

    def texts(self, name: str, default: str | None = None) -> list[str]:
        """Return a setting that is a list, with commas between its items."""
        return [part.strip() for part in self.text(name, default).split(",") if part.strip()]

    def flag(self, name: str) -> bool:
        """Return a setting that is false unless it is given."""
        found = self.text(name, "false").lower()
        if found not in ("true", "false"):
            raise ConfigError(f"{self.name}.{name} is {found!r:.50}.", hint="Give true or false.")
        return found == "true"

    def check_all_used(self) -> None:
        """Raise ConfigError for an unknown setting."""
        for unknown in self._given.keys() - self._asked:
            near = difflib.get_close_matches(unknown, self._asked, 1)
            hint = f"Did you mean {near[0]}?" if near else f"It has {', '.join(sorted(self._asked))}."
            raise ConfigError(f"{self.name} has no setting {unknown}.", hint=hint)
