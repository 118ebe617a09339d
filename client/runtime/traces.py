"""Tells whether the program traces with OpenTelemetry, which the SDK never imports by itself.

Callers on the path of each record first test ``OTEL in modules``, which is all that a program without it pays.
"""

from collections.abc import Callable
from functools import partial
from sys import modules as modules
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from .spans import Processing

OTEL, PROVIDER = "opentelemetry.trace", "_TRACER_PROVIDER"
is_instrumented = False


def is_configured() -> bool:
    """Return whether the program has set OpenTelemetry's tracer provider, or has called ``instrument``."""
    # The public get_tracer_provider() reads the environment, which costs as much as a send. Many libraries import
    # OpenTelemetry in programs that never configure it.
    return is_instrumented or getattr(modules.get(OTEL), PROVIDER, None) is not None


def attempt_spans(group: str | None, step: str | None = None) -> "Callable[[Any], Processing] | None":
    """Return the function that begins the span of a handler's attempt, or None if the program does not trace."""
    if not is_configured():
        return None
    from .spans import Processing

    return partial(Processing, group=group, step=step)
