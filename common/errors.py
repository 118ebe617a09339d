"""The base class of errors with a stable code, and the error for a wrong setting."""

from collections.abc import Mapping
from typing import Any

from .reasons import ErrorInfo, Reason, info_fields, reason_of


class OttlaError(Exception):
    """Base class of the errors of the SDK and the command line.

    ``code`` is stable, for scripts (``OTTLA-...``). ``retriable`` means that the same call may succeed later. ``hint``
    is the remedy, or "". Where the code alone does not say what has happened, ``reason`` and ``facts`` do.
    """

    code: str = "OTTLA-ERROR"
    retriable: bool = False
    info: ErrorInfo | None = None

    def __init__(
        self,
        message: str,
        *,
        code: str | None = None,
        retriable: bool | None = None,
        hint: str = "",
        info: ErrorInfo | None = None,
    ) -> None:
        super().__init__(message)
        if code is not None:
            self.code = code
        if retriable is not None:
            self.retriable = retriable
        if info is not None:
            self.info = info
        self.hint = hint

    @property
    def reason(self) -> Reason | None:
        """Why the error has happened, or None if there is no more to say than its code."""
        return reason_of(self.info)

    @property
    def facts(self) -> Mapping[str, Any]:
        """The names and numbers that belong to the reason."""
        return {} if self.info is None else self.info.facts

    def __str__(self) -> str:
        message = super().__str__()
        return f"{end_sentence(message)} {self.hint}" if self.hint else message

    def __reduce__(self) -> tuple[Any, ...]:
        # The default calls the class with the message, but many subclasses build theirs from other arguments.
        state = {name: _picklable(value) for name, value in vars(self).items()}
        return _restored, (type(self), self.args), state


def error_document(error: OttlaError) -> dict[str, Any]:
    """Return an error's fields as JSON has them, over HTTP and on the command line."""
    detail = str(error.args[0]) if error.args else error.code
    return {
        "code": error.code,
        "detail": detail,
        "hint": error.hint,
        "retriable": error.retriable,
        **info_fields(error.info),
    }


def _restored(kind: type[OttlaError], arguments: tuple[object, ...]) -> OttlaError:
    error = kind.__new__(kind)  # not that of Exception, which refuses a class that is also a TimeoutError
    error.args = arguments
    return error


def _picklable(value: object) -> object:
    """Return ``value``, but replace an exception that does not survive pickling by a RuntimeError."""
    if isinstance(value, BaseException):
        import pickle

        try:
            pickle.loads(pickle.dumps(value))
        except Exception:
            return RuntimeError(f"{type(value).__name__}: {value}")
    return value


class ConfigError(OttlaError):
    """A setting has a wrong name or value."""

    code = "OTTLA-CONFIG"


def end_sentence(text: str) -> str:
    """Return the text with a period at its end, unless it ends with a period, ``!`` or ``?``."""
    return text if text.endswith((".", "!", "?")) else f"{text}."
