"""The errors that clients of the registry know."""


class RegistryError(Exception):
    """A request is refused. The first three digits of ``code`` are the HTTP status."""

    def __init__(self, code: int, message: str, hint: str = "") -> None:
        super().__init__(message)
        self.code = code
        self.hint = hint

    @property
    def status(self) -> int:
        """The HTTP status."""
        return self.code // 100 if self.code > 999 else self.code
