"""One handler under each runner, as a program: ``runners.py RUNNER``. It is also Django's settings and tasks.

The environment names the topic and a directory, in which the program notes each call and each span. A record's value
says what its handler does.
"""

import asyncio
import json
import os
import signal
import sys
import time
from pathlib import Path

from opentelemetry import trace
from opentelemetry.sdk.trace import SpanProcessor, TracerProvider

import ottla.client as ottla
from ottla.client import sync
from ottla.client.runtime import stopping

NAME, NOTES = os.environ["CASE_NAME"], Path(os.environ["CASE_NOTES"])
TIMEOUT_S = float(os.environ["CASE_TIMEOUT_S"]) or None
ATTEMPTS, DELAYS = 2, ("1ms", "1ms")
SECRET_KEY, USE_TZ, INSTALLED_APPS = "-", True, ["ottla.client.django"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}}
TASKS = {
    "default": {"BACKEND": "ottla.client.django.tasks.OttlaBackend", "OPTIONS": {"prefix": f"{NAME}.", "outbox": False}}
}


def note(file, *fields):
    with open(NOTES / file, "a") as notes:
        notes.write(json.dumps(fields) + "\n")


class NotedSpans(SpanProcessor):
    def on_end(self, span):
        note("spans", span.name.split()[0], span.context.trace_id, span.attributes.get("error.type"))


if not isinstance(trace.get_tracer_provider(), TracerProvider):
    trace.set_tracer_provider(provider := TracerProvider())
    provider.add_span_processor(NotedSpans())


def steps(what):
    """Do a record's work, and yield how long it sleeps."""
    note("calls", what, trace.get_current_span().get_span_context().trace_id)
    call = sum(json.loads(line)[0] == what for line in (NOTES / "calls").read_text().splitlines())
    if what == "fails" or (what == "fails once" and call == 1):
        raise ConnectionError("the database is down")
    if what == "waits" and call <= ATTEMPTS + 1:
        raise ottla.Retry(delay_s=0.01, counts=False)
    if what == "rejected":
        raise ottla.Reject("no such customer")
    if what == "hangs once" and call == 1:
        yield TIMEOUT_S + 0.1
    if what == "terminates" and call == 1:
        os.kill(int(os.environ["CASE_WORKER"]), signal.SIGTERM)
        while not all(stop.is_requested for stop in stopping._stops):
            yield 0.01
        yield 0.2
    note("returned", what)


def plain(item):
    for seconds in steps(item if isinstance(item, str) else item.value.decode()):
        time.sleep(seconds)


async def coroutine(item):
    for seconds in steps(item if isinstance(item, str) else item.value.decode()):
        await asyncio.sleep(seconds)


def __getattr__(name):
    """Define Django's task only once its settings, which are this module, have been read."""
    if name != "work":
        raise AttributeError(name)
    from django.tasks import task

    def work(what):
        plain(what)

    work.__qualname__, work.__module__ = "work", "runners"
    return task(work)


def send(runner, values):
    if runner == "django":
        import django

        django.setup()
    with sync.connect() as client, client.producer(value=str) as producer:
        for value in values:
            with trace.get_tracer("shop").start_as_current_span("request") as span:
                note("sent", value, span.get_span_context().trace_id)
                __getattr__("work").enqueue(value) if runner == "django" else producer.send(NAME, value)


def options_of(kind):
    retries = {"attempts": ATTEMPTS, "retry_s": DELAYS, "dead_letters": "dlq.*"} if kind == "consumer" else {}
    return {"concurrency": 1, "timeout_s": TIMEOUT_S, **retries}


async def with_asyncio(kind, handler):
    async with ottla.connect() as client, getattr(client, kind)(NAME, group=NAME) as reader:
        await reader.run(handler, **options_of(kind))


def with_streams(form):
    from ottla.streams import App

    app = App(NAME, on_error="dead_letter")
    options = {"attempts": ATTEMPTS, "retry": DELAYS} | ({"timeout": TIMEOUT_S} if TIMEOUT_S else {})
    options |= {"threads": 1} if form == "plain" else {"concurrency": 1}
    records = app.stream(NAME, value=str)
    records.for_each(globals()[form], **options)
    records.key_by(len, key=int).count("counts")
    app.run()


def main(runner):
    os.environ["CASE_WORKER"] = str(os.getpid())
    kind, _, form = runner.partition("-")
    timeout = ["--timeout", f"{TIMEOUT_S:g}s"] if TIMEOUT_S else []
    if kind == "django":
        os.execv(sys.executable, [sys.executable, "-m", "django", "ottla_worker", "-c", "1", *timeout])
    elif kind == "command":
        command = ["queue", "work", NAME, "-g", NAME, *timeout, "runners:plain"]
        os.execv(sys.executable, [sys.executable, "-m", "ottla.cli.main", *command])
    elif kind == "streams":
        with_streams(form)
    elif form == "blocking":
        with sync.connect() as client, getattr(client, kind)(NAME, group=NAME) as reader:
            reader.run(plain, **options_of(kind))
    else:
        asyncio.run(with_asyncio(kind, globals()[form]))


if __name__ == "__main__":
    send(sys.argv[1], sys.argv[2:]) if sys.argv[2:] else main(sys.argv[1])
