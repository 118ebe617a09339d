"""Runs an example shop from its directory, and applies faults to it."""

import os
import random
import signal
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path

import psycopg

from tests.helpers.polling import wait_until
from tests.helpers.ports import free_ports

from .database import Database, Step
from .programs import TIMEOUT_S, WEB_WORKERS, Program, Relay, WebServer

EXAMPLES = Path(__file__).parents[2] / "examples"


class Shop:
    """``server`` is ``uvicorn``, or gunicorn's options. Each fault returns when the ended processes are replaced."""

    def __init__(self, server: str, connection: psycopg.Connection, servers: str, logs: Path, seed: int) -> None:
        self.is_django = server != "uvicorn"
        self.port = free_ports(1)[0]
        self.killed: set[int] = set()  # web workers
        self._choices = random.Random(seed)
        directory = EXAMPLES / ("django_shop" if self.is_django else "fastapi_shop")
        environment = {k: v for k, v in os.environ.items() if not k.startswith(("OTTLA_", "PG", "DJANGO_"))} | {
            "PGHOST": connection.info.host,
            "PGPORT": str(connection.info.port),
            "PGUSER": connection.info.user,
            "OTTLA_SERVERS": servers,
            "PYTHONDONTWRITEBYTECODE": "",  # compiling would take most of the time of each start
            "PYTHONPYCACHEPREFIX": str(logs.parent / "bytecode"),  # not in the examples
            # A worker on a busy machine needs more than the default of 5 s to start. But if one is killed during a
            # health check, uvicorn waits this long before it replaces it.
            "UVICORN_TIMEOUT_WORKER_HEALTHCHECK": str(int(TIMEOUT_S / 3)),
        }

        def program(name: str, command: str, *more: str, kind: type[Program] = Program) -> Program:
            return kind([*command.split(), *more], directory, environment, logs / f"{name}.log")

        self.relay = program("relay", "-m ottla.cli.main connect run relay.toml", kind=Relay)
        if self.is_django:
            self.database = Database(connection, "shop_order", "has_receipt")
            self._migration = program("migration", "manage.py migrate")
            web = f"-m gunicorn shop.wsgi --workers {WEB_WORKERS} --bind 127.0.0.1:{self.port} {server} --config"
            self.web = program("web", web, str(Path(__file__).with_name("gunicorn_hooks.py")), kind=WebServer)
            self.worker = program("worker", "manage.py ottla_worker")
            self.programs = [self.web, self.worker, self.relay]
        else:
            self.database = Database(connection, "orders", "shipped")
            self._migration = program("migration", "shop.py")
            web = f"-m uvicorn shop:app --workers {WEB_WORKERS} --port {self.port} --no-access-log"
            self.web = program("web", web, kind=WebServer)
            self.programs = [self.web, self.relay]

    def start(self) -> None:
        self._migration.start()
        self._migration.until_success()
        self.database.add_triggers()
        for program in self.programs:
            program.start()
        self.web.until_replaced(set())

    def close(self) -> None:
        for program in (self._migration, *self.programs):
            program.kill()

    def faults(self, count: int) -> list[Callable[[], None]]:
        """Return faults in rounds, each of which has every kind in a random order."""
        kinds = [self.reload_web, self.restart_web, self.kill_web_worker]
        kinds += [self.restart_relay, self.kill_relay_in_batch, self.kill_relay_after_commit]
        kinds += [self.restart_task_worker, self.kill_task_worker] if self.is_django else []
        assert count >= len(kinds)
        chosen: list[Callable[[], None]] = []
        while len(chosen) < count:
            chosen += self._choices.sample(kinds, len(kinds))
        return chosen[:count]

    def _web_handler_blocked(self) -> AbstractContextManager[None]:
        """Keep a record unfinished, if the web server's workers are the consumers."""
        return nullcontext() if self.is_django else self.database.blocking(Step.HANDLE_ORDER)

    def reload_web(self) -> None:
        old = self.web.workers()
        with self._web_handler_blocked():
            self.web.signal(signal.SIGHUP)
            self.web.until_replaced(old)

    def restart_web(self) -> None:
        with self._web_handler_blocked():
            self.web.stop()
        self.web.start()
        self.web.until_replaced(set())

    def kill_web_worker(self) -> None:
        pid = self._choices.choice(sorted(self.web.workers()))
        self.killed.add(pid)
        with self._web_handler_blocked(), self.database.blocking(Step.INSERT_ORDER):
            os.kill(pid, signal.SIGKILL)
        self.web.until_replaced({pid})

    def restart_task_worker(self) -> None:
        self._restart_at(Step.HANDLE_ORDER, self.worker)

    def kill_task_worker(self) -> None:
        self._kill_at(Step.HANDLE_ORDER, self.worker)

    def restart_relay(self) -> None:
        self._restart_at(Step.DELETE_BATCH, self.relay)

    def kill_relay_after_commit(self) -> None:
        self._kill_at(Step.DELETE_BATCH, self.relay)

    def kill_relay_in_batch(self) -> None:
        """Kill it at any point between a claim and the deletion."""
        wait_until(self.database.has_batch, "the relay has claimed a batch", interval_s=0.02)
        self.relay.kill()
        self.relay.start()

    def _restart_at(self, step: Step, program: Program) -> None:
        with self.database.blocking(step):
            program.signal(signal.SIGTERM)
        program.until_success()
        program.start()

    def _kill_at(self, step: Step, program: Program) -> None:
        with self.database.blocking(step):
            program.kill()
            self.database.abort(step)
        program.start()
