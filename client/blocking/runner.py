"""The worker loops behind a blocking consumer's ``run`` method. consume/runner.py describes the design."""

import asyncio
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial

from ..consume.reader import Decode
from ..consume.runner import ConsumerRunner
from ..consume.unfinished_records import Record, handled_delivery
from ..errors import ConfigError, OttlaError
from ..runtime.handlers import HandlerThreads, needs_await
from .threads import LoopThread

USE_ASYNCIO = "Write the handler with def, or use ottla.client."


def run(
    runner: ConsumerRunner, background: LoopThread, decode: Decode | None, handler: Callable[[Record], object]
) -> None:
    """Call ``handler`` with each record until the consumer stops, and raise the first error.

    With a concurrency of 1 the handler runs in this thread, otherwise in new threads that Ctrl-C does not wait for.
    """
    work = partial(_work, runner, background, decode)
    try:
        background.run(runner.begin)
        if runner.concurrency == 1:
            work(handler)
        else:
            background.run(partial(_in_threads, runner.concurrency, work, handler))
    except BaseException as error:
        runner.fail(None, error)
        raise
    finally:
        _soon(background, runner.end)
    if runner.error is not None:
        raise runner.error


async def _in_threads(count: int, work: Callable[..., None], handler: object) -> None:
    with closing(HandlerThreads()) as threads:
        await asyncio.wait([threads.call(work, handler) for _ in range(count)])


def _work(
    runner: ConsumerRunner, background: LoopThread, decode: Decode | None, handler: Callable[[Record], object]
) -> None:
    consumer = runner.consumer
    on_progress = partial(_soon, background, consumer._unfinished.note_progress)
    delivery = record = None
    before = handled_delivery.set(None)
    try:
        while (delivery := background.run(partial(runner.next_delivery, delivery))) is not None:
            handled_delivery.set(delivery)
            for record in delivery.each(decode, on_progress):
                if (result := handler(record)) is not None and needs_await(result):
                    raise ConfigError("the handler has returned a coroutine, which has not run.", hint=USE_ASYNCIO)
                record = None
                if consumer.is_stopped or runner.error is not None:
                    delivery.acknowledge()
                    break
    except BaseException as error:
        runner.fail(record, error)
        _soon(background, partial(runner.release, delivery))
        raise
    finally:
        handled_delivery.reset(before)


def _soon(background: LoopThread, function: Callable[[], object]) -> None:
    """Schedule ``function`` in the event loop without waiting, so that Ctrl-C cannot cancel it."""
    with suppress(OttlaError, RuntimeError):  # the client is closed
        background.call_soon(function)
