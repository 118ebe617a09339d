"""Spans of OpenTelemetry for what the SDK does not trace by itself: the work in a loop, and commits.

client = instrument(ottla.connect("127.0.0.1:7080"))     # the span `commit`
with processing(record, group="billing"):                # the span `process orders`, in the trace of the sender
    ...

Sends and the attempts of ``run`` need neither of these.
"""

import functools
import inspect
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from .records import ConsumerRecord
from .runtime import traces
from .runtime.spans import Processing, committing

if TYPE_CHECKING:
    from opentelemetry.trace import Span

    from .queue.job import JobFields

type Item = ConsumerRecord[Any, Any] | JobFields[Any, Any]


def instrument[ClientT](client: ClientT) -> ClientT:
    """Add a span and metrics to ``commit`` of the consumers that this client creates from now on.

    This also turns on the metrics of sends and attempts in a program that has configured no tracer provider.
    """
    created: Any = client
    create = created.consumer

    @functools.wraps(create)
    def consumer(*arguments: Any, **options: Any) -> Any:
        found = create(*arguments, **options)
        if (group := options.get("group")) is not None:
            commit = found.commit

            async def wait(*arguments: Any, **options: Any) -> Any:
                return await committing(group).wait(commit(*arguments, **options))

            def call(*arguments: Any, **options: Any) -> Any:
                return committing(group).call(commit, *arguments, **options)

            found.commit = functools.wraps(commit)(wait if inspect.iscoroutinefunction(commit) else call)
        return found

    created.consumer = consumer
    traces.is_instrumented = True
    return client


@contextmanager
def processing(
    records: Item | Sequence[Item],
    *,
    group: str | None = None,
) -> "Iterator[Span]":
    """Run the block in a span for the work on one record or job, or on several.

    The span of one continues the trace of its sender. The span of several is linked to theirs. In a handler of ``run``,
    this is the span that the attempt already has.
    """
    if (attempt := Processing.covering(records)) is not None:
        yield attempt.span
        return
    with (work := Processing(records, group)).block():
        yield work.span
