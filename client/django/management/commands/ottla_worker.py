"""The command ``manage.py ottla_worker``, which runs Django's tasks from Ottla's queues."""

import signal
import threading
from argparse import ArgumentParser, ArgumentTypeError
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.core.management.base import BaseCommand, CommandError

from ottla.client.django.tasks import OttlaBackend
from ottla.client.django.tasks_api import task_backends
from ottla.client.django.worker import TaskWorker
from ottla.client.errors import OttlaError
from ottla.client.runtime.stopping import GRACE_S
from ottla.common.durations import seconds_of

CONCURRENCY = 4


def _count(text: str) -> int:
    if not text.isdecimal() or not int(text):
        raise ArgumentTypeError("give a whole number above 0")
    return int(text)


def _seconds(text: str) -> float:
    try:
        return seconds_of("it", float(text) if text.replace(".", "", 1).isdecimal() else text)
    except OttlaError:
        raise ArgumentTypeError("give a duration above 0, such as 90s or 5m") from None


class Command(BaseCommand):
    """Runs a worker for Django's tasks. Its options are modelled on those of `ottla queue work`."""

    help = "Runs the tasks of Ottla's backend, until SIGTERM or Ctrl-C."

    def add_arguments(self, parser: ArgumentParser) -> None:
        parser.add_argument("queues", nargs="*", help="The queues, the most urgent first. Default: all of QUEUES.")
        parser.add_argument("--backend", default="default", help="The backend's name in TASKS.")
        parser.add_argument(
            "-c", "--concurrency", type=_count, help=f"Run so many tasks at a time. Default: {CONCURRENCY}."
        )
        parser.add_argument("--processes", type=_count, help="Run tasks in this many child processes, not in threads.")
        parser.add_argument("--timeout", type=_seconds, help="Kill a task after this time, such as 5m. Uses processes.")
        parser.add_argument("-n", "--limit", type=int, help="Exit after this many tasks.")
        parser.add_argument("--grace", type=float, default=GRACE_S, help="Seconds for running tasks after SIGTERM.")

    def handle(self, *_: object, **options: Any) -> None:
        backend = task_backends[options["backend"]] if options["backend"] in task_backends.settings else None
        if not isinstance(backend, OttlaBackend):
            raise CommandError(
                f'TASKS["{options["backend"]}"]["BACKEND"] is not "{OttlaBackend.__module__}.OttlaBackend".'
            )
        names = options["queues"] or backend.queue_names
        if not names or (backend.queues and set(names) - backend.queues):
            raise CommandError(f"Name the queues to work on. QUEUES has: {', '.join(backend.queue_names) or 'none'}.")
        if options["processes"] and options["concurrency"] not in (None, 1, options["processes"]):
            raise CommandError("Each process runs one task at a time. Give either --processes or --concurrency.")
        self.stdout.write(f"Working on {', '.join(map(backend.topic_of, names))} at {backend.servers}.")
        self.stdout.flush()
        try:
            outcomes = TaskWorker(backend, names).run(
                concurrency=options["concurrency"] or CONCURRENCY,
                processes=options["processes"],
                timeout_s=options["timeout"],
                limit=options["limit"],
                grace_s=options["grace"],
                stop_on_sigterm=threading.current_thread() is threading.main_thread(),
            )
        except OttlaError as error:
            raise CommandError(f"{error.code}: {error}") from error
        except ImproperlyConfigured as error:
            raise CommandError(str(error)) from error
        except KeyboardInterrupt:
            raise CommandError("Interrupted. Running tasks will run again.", returncode=128 + signal.SIGINT) from None
        self.stdout.write(f"{outcomes.done} done, {outcomes.failed} failed.")
        if again := outcomes.interrupted + outcomes.unconfirmed:
            raise CommandError(f"Tasks that were interrupted or not acknowledged will run again: {again}.")
